package repository

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"time"
)

// ownersFolder is the folder of the files that record which cluster owns the repository. The files are numbered, and
// the highest number is current. A file is never replaced, so only one of two concurrent claims succeeds.
const ownersFolder = "owners"

var ownerPattern = regexp.MustCompile(`^owners/[0-9]{8}$`)

// Ownership is the content of a file in the owners folder.
type Ownership struct {
	// ID is the cluster that owns the repository, or "" if none has claimed it.
	ID string `json:"id"`
	// RepositoryID is the repository's permanent random identifier, which Repository.ID returns.
	RepositoryID string    `json:"place"`
	Since        time.Time `json:"since"`

	// Replaces is the previous owner, if this one was its standby and has taken over.
	Replaces string `json:"replaces,omitempty"`
	// FrozenAt is the cut of the record in which the take-over saw the primary frozen, or 0 if the take-over accepted
	// data loss.
	FrozenAt int64 `json:"frozen_at,omitempty"`
	// LostAfter is the time (Unix ms) to which the take-over rolled back because of damaged files, or 0.
	LostAfter int64 `json:"lost_after,omitempty"`
	// SkippedArchiveEnd is true if the standby has taken over without reading the archive to its end.
	SkippedArchiveEnd bool `json:"unread,omitempty"`
	// Users tells the follower what the take-over has chosen. It is "" for the default.
	Users UsersChoice `json:"users,omitempty"`
	// Abandoned is true if the standby was given up before it opened.
	Abandoned bool `json:"abandoned,omitempty"`
	// TakenBack is true if this owner is a former primary that has reclaimed the repository from its successor.
	TakenBack bool `json:"taken_back,omitempty"`

	// ExportedTo is the address of the Redis to which the owner was exported during its current freeze.
	ExportedTo string `json:"exported_to,omitempty"`

	// number is the file's sequence number, which is also its name.
	number int
}

// UsersChoice says whether a successor gets the users of the old cluster.
type UsersChoice string

// The choices of a take-over. It sets UsersInstalled once it has seen that the standby lacks none of the rights.
const (
	InstallUsers   UsersChoice = "install"
	SkipUsers      UsersChoice = "skip"
	UsersInstalled UsersChoice = "installed"
)

// Installs reports whether a successor is to get the users at a location, which may be nil. By default it does only if the
// location is encrypted, because whoever can write to another one could forge a user.
func (c UsersChoice) Installs(r *Repository) bool {
	return c == InstallUsers || (c == "" && r != nil && r.IsEncrypted())
}

// Owner returns the ID of the cluster that owns the repository, or "" if none has claimed it.
func (r *Repository) Owner(ctx context.Context) (id string, err error) {
	o, err := r.Ownership(ctx)
	return o.ID, err
}

// ID returns the repository's permanent random identifier. It is "" until a cluster has claimed the repository.
func (r *Repository) ID(ctx context.Context) (string, error) {
	o, err := r.Ownership(ctx)
	return o.RepositoryID, err
}

// Ownership returns the current ownership. It is the zero value if no cluster has claimed the repository.
func (r *Repository) Ownership(ctx context.Context) (Ownership, error) {
	return r.FindOwnership(ctx, func(Ownership) bool { return true })
}

// FindOwnership returns the latest ownership that matches, or the zero value.
func (r *Repository) FindOwnership(ctx context.Context, matches func(Ownership) bool) (Ownership, error) {
	var files []string
	for f, err := range r.files.list(ctx, ownersFolder, "") {
		if err != nil {
			return Ownership{}, r.fileError(ownersFolder, err)
		}
		if ownerPattern.MatchString(f.path) {
			files = append(files, f.path)
		}
	}
	slices.Sort(files)
	for _, file := range slices.Backward(files) {
		if o, err := r.readOwnership(ctx, file); err != nil || matches(o) {
			return o, err
		}
	}
	return Ownership{}, nil
}

func (r *Repository) readOwnership(ctx context.Context, file string) (o Ownership, err error) {
	text, err := r.readText(ctx, file)
	if err == nil {
		err = decodeText(file, text, &o)
	}
	if err != nil {
		return Ownership{}, err
	}
	o.number, err = strconv.Atoi(path.Base(file))
	return o, err
}

// Claim gives the repository to the cluster with the given ID, if it still belongs to previousOwner. Otherwise it
// returns ErrInUse.
func (r *Repository) Claim(ctx context.Context, id, previousOwner string) error {
	current, err := r.Ownership(ctx)
	switch {
	case err != nil || current.ID == id:
		return err
	case current.ID != previousOwner:
		return r.claimedByOther()
	}
	return r.SwapOwnership(ctx, current, Ownership{ID: id})
}

// SwapOwnership is a compare-and-swap. It returns ErrInUse if any other swap has succeeded since the argument current
// was read, even one that changed no field.
func (r *Repository) SwapOwnership(ctx context.Context, current, next Ownership) error {
	next.RepositoryID = cmp.Or(current.RepositoryID, randomHex(8))
	next.Since = time.Now().UTC().Truncate(time.Second)
	file := path.Join(ownersFolder, fmt.Sprintf("%08d", current.number+1))
	text, err := encodeText(file, next)
	if err != nil {
		return err
	}
	data := r.keys.seal(file, text)
	switch err := r.put(ctx, file, data, false /* replace */); {
	case err == nil:
	case !errors.Is(err, ErrExists):
		return r.fileError(file, err)
	case !r.hasContent(ctx, file, data):
		// Another process has written the file. The content must be compared, because a request that is retried after
		// a lost response finds its own file.
		return r.claimedByOther()
	}
	return nil
}

func (r *Repository) claimedByOther() error {
	return fmt.Errorf("%s: %w: somebody else has claimed it just now", r.dest, ErrInUse)
}

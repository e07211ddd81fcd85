package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/rights"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// RecordedUsers describes the users of a cluster just after the point in time of a record (a backup, or an increment of an
// archive). Each record has its own, so that deleting older records cannot lose the newest users. A joined record, which
// replaces several small ones, has those of the last. Releases up to 0.7.0 would drop the field in a join, but an archive
// joins only the records that it has saved itself. If the newest record lacks the field, the users are unknown.
type RecordedUsers struct {
	// Unknown is true if the command was not allowed to list the users. No other field is set then.
	Unknown bool `json:"unknown,omitempty"`
	// Revision is the revision of the users. It is 0 if the cluster never had any.
	Revision uint64 `json:"revision,omitempty"`
	Enforced bool   `json:"enforced,omitempty"`
	// HasNodePassword is like rights.Source.HasNodePassword. It changes without the revision, and is up to usersReuseMax old.
	HasNodePassword bool `json:"has_node_password,omitempty"`
	// List is a JSON array of rights.User, or empty if there never were any. From feature level 9 on, an array with the
	// digests of deleted users may follow. Consecutive records share the stream. It has the hashes of passwords only if the
	// repository is encrypted.
	List repository.Stream `json:"list,omitzero"`
}

// usersReuseMax is how long the records of a series share a list of users that does not change. Sweep spares a piece for
// an hour even if no record refers to it, so a new record never refers to a deleted list.
const usersReuseMax = 30 * time.Minute

// usersRecorder stores the users for the records of a series.
type usersRecorder struct {
	// last is the result for the previous record, or nil. It was stored at storedAt, and was still valid when the shard map
	// had the revision mapRevision.
	last        *RecordedUsers
	storedAt    time.Time
	mapRevision uint64
}

// record returns the users as of the map m, or later. It calls the cluster only if the map has changed, which every
// change of the users causes.
func (u *usersRecorder) record(ctx context.Context, s *series, m *shardmap.Map) (*RecordedUsers, error) {
	isReusable := u.last != nil && time.Since(u.storedAt) < usersReuseMax
	if isReusable && m.Revision == u.mapRevision {
		return u.last, nil
	}
	config := &replicas{cluster: s.cluster, id: raft.ConfigGroup, shardMap: m, stalls: s.stalls}
	response, err := config.latestUsers(ctx, func(revision uint64) bool {
		return isReusable && !u.last.Unknown && revision == u.last.Revision
	})
	switch {
	case refusals.Of(err) == refusals.Denied:
		u.last, u.storedAt = &RecordedUsers{Unknown: true}, time.Now()
	case err != nil:
		return nil, fmt.Errorf("reading the users: %w", err)
	case response != nil:
		began := time.Now()
		list, err := storeUsers(ctx, s.repo, rights.UsersOf(response), response.GetFormerUsers())
		if err != nil {
			return nil, err
		}
		u.last = &RecordedUsers{Revision: response.GetRevision(), Enforced: response.GetEnforced(), HasNodePassword: response.GetHasNodePassword(), List: list}
		u.storedAt = began
	}
	u.mapRevision = m.Revision
	return u.last, nil
}

func storeUsers(ctx context.Context, repo *repository.Repository, users []rights.User, former []uint64) (repository.Stream, error) {
	if len(users)+len(former) == 0 {
		return repository.Stream{}, nil
	}
	if !repo.IsEncrypted() {
		// The hashes have no salt, so whoever can read the location could guess the passwords.
		for i, u := range users {
			users[i] = u.WithoutPasswords()
		}
	}
	stream := repo.NewUnsharedStream(ctx)
	err := json.NewEncoder(stream).Encode(users)
	if err == nil && len(former) > 0 {
		err = json.NewEncoder(stream).Encode(former)
	}
	list, closeErr := stream.Close()
	if closeErr != nil {
		err = closeErr
	}
	return list, err
}

// usersBytesMax limits a stored list of users. It leaves room for the encoding.
const usersBytesMax = 8 * limits.UsersBytesMax

// ErrUsersDenied explains a record whose users are unknown.
var ErrUsersDenied = errors.New("the user that makes the backups lacks the right +acl|list")

// ReadUsers returns the rights that a record has. A failure is part of the result.
func ReadUsers(ctx context.Context, repo *repository.Repository, r *Record) rights.Source {
	switch {
	case r.Users == nil:
		return rights.Source{Err: fmt.Errorf("the newest backup was made by flotilla %s, which stores none", r.Release), MayHaveUsers: true}
	case r.Users.Unknown:
		// Only the rules of a user can have refused the request.
		return rights.Source{Err: ErrUsersDenied, HasUnknownUsers: true, MayHaveEnforced: true}
	}
	source := rights.Source{Enforced: r.Users.Enforced, HasNodePassword: r.Users.HasNodePassword}
	if r.Users.List.Bytes == 0 {
		return source
	}
	stream := repo.Read(ctx, r.Users.List)
	defer stream.Close()
	list, err := io.ReadAll(io.LimitReader(stream, usersBytesMax))
	if err == nil {
		values := json.NewDecoder(bytes.NewReader(list))
		if err = values.Decode(&source.Users); err == nil && values.More() {
			err = values.Decode(&source.FormerUsers)
		}
	}
	if err != nil {
		return rights.Source{Enforced: r.Users.Enforced, Err: fmt.Errorf("their list cannot be read (%w)", err), HasUnknownUsers: true}
	}
	return source
}

// HasSameUsers reports whether two records share their list of users, and agree in all else about them.
func (r *Record) HasSameUsers(other *Record) bool {
	a, b := r.Users, other.Users
	if a == nil || b == nil {
		return a == b
	}
	return a.Unknown == b.Unknown && a.Revision == b.Revision && a.Enforced == b.Enforced && a.HasNodePassword == b.HasNodePassword &&
		slices.Equal(a.List.Pieces, b.List.Pieces)
}

// UsersRecords has the records whose rights belong to a restore of a cluster, whatever time is restored. So a revoked
// password stays revoked.
type UsersRecords struct {
	// Own is the cluster's newest record.
	Own *Record
	// Newest is that of the location's owner if it has replaced the cluster and has had users. Otherwise it is Own.
	Newest *Record
	// Damaged is the name of a damaged record that is later than Newest, or "".
	Damaged string
}

// FindUsers chooses among the records of a listing, which must include one of the cluster.
func FindUsers(l Listing, cluster, owner string) UsersRecords {
	own := RecordsOf(cluster, l.Records)
	u := UsersRecords{Own: own[len(own)-1], Newest: own[len(own)-1]}
	// After an error, it is not known which cluster is the successor.
	if current, _ := RecordsOfOwnerAt(l.Records, owner, math.MaxInt64); len(current) > 0 {
		if newest := current[len(current)-1]; newest.Users == nil || newest.Users.Unknown || newest.Users.Revision != 0 {
			u.Newest = newest
		}
	}
	u.Damaged = l.DamagedAfter(u.Newest)
	return u
}

// Read returns the rights that a restore installs. A failure is part of the result.
func (u UsersRecords) Read(ctx context.Context, repo *repository.Repository) rights.Source {
	source := ReadUsers(ctx, repo, u.Own)
	if u.Newest != u.Own {
		source = source.ReplacedBy(ReadUsers(ctx, repo, u.Newest), u.Newest.ClusterID)
	}
	if u.Damaged != "" {
		source = source.Outdated(fmt.Errorf("a newer record, %s, is damaged", u.Damaged))
		// The damaged record may be a night newer than the others, and have the first user.
		source.MayHaveUsers = true
	}
	return source
}

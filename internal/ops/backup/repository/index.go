package repository

import (
	"context"
	"path"
	"regexp"
	"strings"
)

// pieceState is what the holder of the lock knows about a piece.
type pieceState uint8

const (
	thereBefore pieceState = iota // stored before the lock was taken
	beingStored                   // by a stream
	inUse                         // stored, and a stream since then has it
)

// The folders of pieces, and the names that are ours. Sweep removes nothing else.
const (
	pieces = "pieces"
	lists  = "lists"
)

var (
	piecePattern      = regexp.MustCompile(`(pieces|lists)/[0-9a-f]{2}/[0-9a-f]{62}(-[0-9a-f]{16})?`)
	lockPattern       = regexp.MustCompile(`^locks/[^/]+/[0-9a-f]{32}$`)
	incompletePattern = regexp.MustCompile(`^incomplete/[0-9a-f]{32}$`)
)

// isPiece reports whether path, which may come from a damaged record, names a piece.
func isPiece(path string) bool { return piecePattern.FindString(path) == path && path != "" }

// nameOf returns the name of a piece, without the suffix that its path may have.
func nameOf(path string) string {
	_, digits, _ := strings.Cut(path, "/")
	return digits[:2] + digits[3:65]
}

// loadIndex reads which pieces there are. Empty files are what some file systems leave after a power
// cut.
func (r *Repository) loadIndex(ctx context.Context) (map[string]pieceState, error) {
	known := make(map[string]pieceState)
	for _, folder := range []string{pieces, lists} {
		for f, err := range r.files.list(ctx, folder, "") {
			if err != nil {
				return nil, r.failed(folder, err)
			}
			if f.bytes > 0 && isPiece(f.path) {
				known[f.path] = thereBefore
			}
		}
	}
	return known, nil
}

// claim returns the path for a piece that a stream has, and whether it is there already. Without the
// lock, and with own, the path ends in the stream's suffix, and no other process ever uses it.
func (r *Repository) claim(folder, name, suffix string, own bool) (path string, there bool) {
	path = folder + "/" + name[:2] + "/" + name[2:]
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.reuse || own {
		return path + "-" + suffix, false
	}
	state, found := r.known[path]
	there = found && state != beingStored
	if there {
		r.known[path] = inUse
	} else {
		r.known[path] = beingStored // maybe by two streams: both store it, since one may fail
	}
	return path, there
}

// confirm makes sure that a piece which was there before the lock was taken survives a power failure.
func (r *Repository) confirm(file string) error {
	folder := path.Dir(file)
	r.mu.Lock()
	done := r.confirmed[folder]
	r.mu.Unlock()
	if done {
		return nil
	}
	if err := r.files.confirm(folder); err != nil {
		return r.failed(file, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.confirmed[folder] = true
	return nil
}

// isStored notes that a claimed piece was stored.
func (r *Repository) isStored(path string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, claimed := r.known[path]; claimed {
		r.known[path] = inUse
	}
}

// isKept reports whether a stream has the piece since the lock was taken. Its record may not be saved.
func (r *Repository) isKept(path string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.known[path] > thereBefore
}

// stopReuse makes streams store everything anew, so that pieces can be removed.
func (r *Repository) stopReuse() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reuse = false
}

// setIndex begins the use of pieces that are there, or ends it if known is nil.
func (r *Repository) setIndex(known map[string]pieceState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.known, r.reuse, r.confirmed = known, known != nil, make(map[string]bool)
}

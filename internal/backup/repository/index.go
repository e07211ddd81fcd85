package repository

import (
	"context"
	"path"
	"regexp"
	"strings"
)

// pieceState is what the holder of the backup lock knows about a piece: a chunk of backup data, in a file named after its
// hash. With these states, a backup skips the pieces that are already stored, and Sweep spares those that it uses.
type pieceState uint8

const (
	// A preexisting piece was stored before the lock was taken, and has not been used since.
	preexisting pieceState = iota
	// beingStored means that a stream is writing the piece.
	beingStored
	// inUse means that the piece is stored, and belongs to a stream written under the current lock.
	inUse
)

// The folders of pieces, and the patterns of the file names that this package creates. Sweep removes no other files.
const (
	piecesFolder = "pieces"
	listsFolder  = "lists"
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

// loadIndex lists the existing pieces. It ignores empty files, which some file systems leave after a power failure.
func (r *Repository) loadIndex(ctx context.Context) (map[string]pieceState, error) {
	pieces := make(map[string]pieceState)
	for _, folder := range []string{piecesFolder, listsFolder} {
		for f, err := range r.files.list(ctx, folder, "") {
			if err != nil {
				return nil, r.fileError(folder, err)
			}
			if f.bytes > 0 && isPiece(f.path) {
				pieces[f.path] = preexisting
			}
		}
	}
	return pieces, nil
}

// claim returns the path for a piece of a stream, and whether that file already exists. If reuse is disabled or
// unshared is true, the path ends in the stream's suffix, so no other process ever uses it. Otherwise claim protects
// the piece from Sweep while the lock is held; see isKept.
func (r *Repository) claim(folder, name, suffix string, unshared bool) (path string, exists bool) {
	path = folder + "/" + name[:2] + "/" + name[2:]
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.mayReuse || unshared {
		return path + "-" + suffix, false
	}
	state, found := r.pieceStates[path]
	exists = found && state != beingStored
	if exists {
		r.pieceStates[path] = inUse
	} else {
		// If two streams claim the same piece, both store it, because either may fail.
		r.pieceStates[path] = beingStored
	}
	return path, exists
}

// makeDurable makes a preexisting piece durable.
func (r *Repository) makeDurable(file string) error {
	folder := path.Dir(file)
	r.mu.Lock()
	done := r.syncedFolders[folder]
	r.mu.Unlock()
	if done {
		return nil
	}
	if err := r.files.confirm(folder); err != nil {
		return r.fileError(file, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.syncedFolders[folder] = true
	return nil
}

// markStored notes that a claimed piece was stored.
func (r *Repository) markStored(path string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, claimed := r.pieceStates[path]; claimed {
		r.pieceStates[path] = inUse
	}
}

// isKept reports whether a stream has claimed the piece under the current lock. That stream's record may not have been
// saved yet.
func (r *Repository) isKept(path string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pieceStates[path] > preexisting
}

// stopReuse stops streams from reusing existing pieces, so that pieces can be removed safely.
func (r *Repository) stopReuse() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mayReuse = false
}

// setIndex enables the reuse of the given pieces, or disables it if the map is nil.
func (r *Repository) setIndex(pieces map[string]pieceState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pieceStates = pieces
	r.mayReuse = pieces != nil
	r.syncedFolders = make(map[string]bool)
}

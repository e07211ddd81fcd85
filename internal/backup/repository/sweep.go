package repository

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// sweepAfter is the minimum age at which Sweep removes incomplete files, and unused pieces whose path has a suffix.
// Those may have been stored without the lock, by a process that is about to save a record for them.
const sweepAfter = time.Hour

// sweepConcurrency is how many files are read or removed at once.
const sweepConcurrency = 8

// Sweep collects garbage: the pieces (chunks of backup data) that no record (a backup's metadata) refers to, and the
// leftovers of killed processes. It returns the number of bytes freed. It takes the backup lock unless this Repository
// already holds it. After Sweep, new backup data reuses no stored pieces until the lock is taken again.
func (r *Repository) Sweep(ctx context.Context) (freed int64, err error) {
	l := r.heldLock(backupPurpose)
	if l == nil {
		unlock, err := r.LockAs(ctx, backupPurpose, nil)
		if err != nil {
			return 0, err
		}
		defer unlock()
		l = r.heldLock(backupPurpose)
	}
	r.stopReuse()
	now, _, err := r.lockFiles(ctx, l)
	if err != nil {
		return 0, err
	}
	names, err := r.Names(ctx)
	if err != nil {
		return 0, err
	}
	used, err := r.usedPieces(ctx, names, func(ctx context.Context, name string) ([]byte, error) {
		text, err := r.readRecord(ctx, name)
		if errors.Is(err, ErrMissing) {
			// The record was deleted meanwhile.
			return nil, nil
		}
		return text, err
	})
	if err != nil {
		return 0, fmt.Errorf("nothing was removed, because it is not clear what is used: %w", err)
	}
	isGarbage := func(f file) bool {
		isOld := now.Sub(f.modified) > sweepAfter
		switch {
		case incompletePattern.MatchString(f.path):
			return isOld
		case !isPiece(f.path) || used[f.path] || r.isKept(f.path):
			return false
		}
		// Only the lock's holder stores pieces without a suffix, so those need no grace period.
		return isOld || !strings.Contains(f.path, "-")
	}
	for _, folder := range []string{piecesFolder, listsFolder, incompleteFolder} {
		n, err := r.removeAll(ctx, folder, isGarbage)
		freed += n
		if err != nil {
			return freed, err
		}
	}
	return freed, nil
}

// readFunc reads a record or a list.
type readFunc func(ctx context.Context, name string) ([]byte, error)

// usedPieces returns the pieces that the given records refer to, directly or through lists.
func (r *Repository) usedPieces(ctx context.Context, names []string, read readFunc) (map[string]bool, error) {
	inRecords, err := referencedPieces(ctx, names, read)
	if err != nil {
		return nil, err
	}
	var listPaths []string
	for path := range inRecords {
		if strings.HasPrefix(path, listsFolder) {
			listPaths = append(listPaths, path)
		}
	}
	inLists, err := referencedPieces(ctx, listPaths, r.loadPiece)
	maps.Copy(inRecords, inLists)
	return inRecords, err
}

// referencedPieces reads files concurrently, and returns all pieces that they refer to.
func referencedPieces(ctx context.Context, files []string, read readFunc) (map[string]bool, error) {
	found := make(map[string]bool)
	// mu guards found.
	var mu sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(sweepConcurrency)
	for _, file := range files {
		group.Go(func() error {
			text, err := read(ctx, file)
			mu.Lock()
			defer mu.Unlock()
			for _, path := range piecePattern.FindAll(text, -1) {
				found[string(path)] = true
			}
			return err
		})
	}
	return found, group.Wait()
}

// removeAll removes the garbage in a folder, several files at once.
func (r *Repository) removeAll(ctx context.Context, folder string, isGarbage func(file) bool) (int64, error) {
	var freed atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(sweepConcurrency)
	for f, err := range r.files.list(ctx, folder, "") {
		if err == nil {
			err = r.checkLocksHeld()
		}
		if err != nil {
			return freed.Load(), errors.Join(r.fileError(folder, err), group.Wait())
		}
		if !isGarbage(f) {
			continue
		}
		group.Go(func() error {
			if err := r.files.remove(ctx, f.path); err != nil {
				return r.fileError(f.path, err)
			}
			freed.Add(f.bytes)
			return nil
		})
	}
	err := group.Wait()
	return freed.Load(), err
}

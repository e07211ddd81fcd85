package repository

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// reportedMax is the maximum number of missing or damaged files that Verify names for one record.
const reportedMax = 10

// Verify reads all files of the given records. For each record it yields nil, or an error that names the missing and
// damaged files. Shared pieces are read only once. progress, if not nil, is called concurrently with the number of
// bytes read so far.
func (r *Repository) Verify(ctx context.Context, progress func(bytesRead int64), names ...string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		checked := make(map[string]error)
		var bytesRead atomic.Int64
		for _, name := range names {
			used, err := r.usedPieces(ctx, []string{name}, r.readRecord)
			if err == nil {
				err = r.verifyPieces(ctx, used, checked, func(piece []byte) {
					if total := bytesRead.Add(int64(len(piece))); progress != nil {
						progress(total)
					}
				})
			}
			if !yield(name, err) || ctx.Err() != nil {
				return
			}
		}
	}
}

// verifyPieces reads the pieces at the given paths, unless they have a result already, and adds their results. It calls
// onIntact with each piece that it has verified. It returns the errors of all the given paths.
func (r *Repository) verifyPieces(ctx context.Context, paths map[string]bool, results map[string]error, onIntact func(piece []byte)) error {
	// mu guards newResults.
	var mu sync.Mutex
	newResults := make(map[string]error)
	var group errgroup.Group
	group.SetLimit(sweepConcurrency)
	for path := range paths {
		if _, done := results[path]; done || ctx.Err() != nil {
			continue
		}
		group.Go(func() error {
			piece, err := r.loadPiece(ctx, path)
			if err == nil {
				onIntact(piece)
				r.recycle(piece)
			}
			mu.Lock()
			defer mu.Unlock()
			newResults[path] = err
			return nil
		})
	}
	_ = group.Wait()
	maps.Copy(results, newResults)
	return errors.Join(ctx.Err(), joinErrors(paths, results))
}

// joinErrors joins the errors of the given pieces, up to reportedMax.
func joinErrors(paths map[string]bool, results map[string]error) error {
	var errs []error
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		if err := results[path]; err != nil {
			errs = append(errs, err)
		}
	}
	if more := len(errs) - reportedMax; more > 0 {
		errs = append(errs[:reportedMax], fmt.Errorf("and %d more", more))
	}
	return errors.Join(errs...)
}

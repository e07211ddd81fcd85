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

// reportedMax is how many files Verify names for a record.
const reportedMax = 10

// Verify reads all files of the given records. For each record it yields nil, or an error that names the missing and
// damaged files. Shared pieces are read only once. progress, if not nil, is called concurrently with the number of
// bytes read so far.
func (r *Repository) Verify(ctx context.Context, progress func(read int64), names ...string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		checked := make(map[string]error)
		var read atomic.Int64
		for _, name := range names {
			used, err := r.usedPieces(ctx, []string{name}, r.record)
			if err == nil {
				err = r.check(ctx, used, checked, func(piece []byte) {
					if now := read.Add(int64(len(piece))); progress != nil {
						progress(now)
					}
				})
			}
			if !yield(name, err) || ctx.Err() != nil {
				return
			}
		}
	}
}

// check reads the pieces in used that are not yet in checked, and adds their results. It returns the errors of all
// pieces in used.
func (r *Repository) check(ctx context.Context, used map[string]bool, checked map[string]error, intact func(piece []byte)) error {
	// mu guards found.
	var mu sync.Mutex
	found := make(map[string]error)
	var group errgroup.Group
	group.SetLimit(sweepConcurrency)
	for path := range used {
		if _, done := checked[path]; done || ctx.Err() != nil {
			continue
		}
		group.Go(func() error {
			piece, err := r.loadPiece(ctx, path)
			if err == nil {
				intact(piece)
				r.recycle(piece)
			}
			mu.Lock()
			defer mu.Unlock()
			found[path] = err
			return nil
		})
	}
	_ = group.Wait()
	maps.Copy(checked, found)
	return errors.Join(ctx.Err(), problems(used, checked))
}

// problems joins the errors of the used pieces, up to reportedMax.
func problems(used map[string]bool, checked map[string]error) error {
	var errs []error
	for _, path := range slices.Sorted(maps.Keys(used)) {
		if err := checked[path]; err != nil {
			errs = append(errs, err)
		}
	}
	if more := len(errs) - reportedMax; more > 0 {
		errs = append(errs[:reportedMax], fmt.Errorf("and %d more", more))
	}
	return errors.Join(errs...)
}

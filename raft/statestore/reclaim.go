package statestore

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// Reclaim frees the disk space of deleted and replaced values. Pebble does so
// eventually, but only after many further writes, for which a full disk has no space.
//
// Reclaim compacts one replica after the other, some files at a time, and then rewrites blob files. It ends
// early when hasEnoughSpace returns true, or when the store closes. It skips a replica that is damaged, or whose
// compaction fails for lack of space. If a Reclaim is running already, a second call returns at once. If onlyDeleted
// is true, it compacts only if Pebble holds deletions that have not been compacted yet.
func (s *Store) Reclaim(onlyDeleted bool, hasEnoughSpace func() bool) error {
	e, ok := s.engine.(*pebbleEngine)
	if !ok {
		return nil // The model has nothing to reclaim.
	}
	ctx, finish := e.reclaims.begin()
	if ctx == nil {
		return nil
	}
	defer finish()
	// Flush first, because deletions in memory do not free any space.
	if err := e.flushUntil(ctx.Done()); err != nil || ctx.Err() != nil {
		return err
	}
	if e.levels.allowsBlobs.Load() {
		defer e.blobs.reclaim(func() bool { return hasEnoughSpace() || ctx.Err() != nil })
	}
	if onlyDeleted && e.db.Metrics().Keys.TombstoneCount == 0 {
		return nil
	}
	var replicas []raft.ReplicaKey
	if err := s.EachApplied(func(id raft.ReplicaKey, _ raft.Index) { replicas = append(replicas, id) }); err != nil {
		return err
	}
	for _, id := range replicas {
		if hasEnoughSpace() || ctx.Err() != nil {
			return nil
		}
		if e.damage.marks.has(id) {
			continue // Its compaction would fail.
		}
		lo := appendPrefix(nil, id)
		err := e.life.stop.Try(func() error { return e.db.Compact(ctx, lo, successor(lo), true /* parallelize */) })
		if IsDamage(err) && e.damage.SurvivesDamage() {
			continue // It shares a table with a damaged replica.
		}
		var fullErr *disk.FullError
		if err != nil && !errors.As(err, &fullErr) && ctx.Err() == nil && !errors.Is(err, pebble.ErrCancelledCompaction) {
			return fmt.Errorf("reclaim room of group %d: %w", id.Group, err)
		}
	}
	return nil
}

// reclaims makes sure that only one Reclaim runs at a time, and none after the
// store has closed.
type reclaims struct {
	mu     sync.Mutex // mu guards the fields below.
	closed bool
	// cancel cancels the running Reclaim.
	cancel context.CancelFunc
	// done is closed when the running Reclaim ends. It is nil if none is running.
	done chan struct{}
}

// begin returns nil if another Reclaim is running or the store is closed.
func (r *reclaims) begin() (ctx context.Context, end func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed || r.done != nil {
		return nil, nil
	}
	done := make(chan struct{})
	ctx, r.cancel = context.WithCancel(context.Background())
	r.done = done
	return ctx, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.cancel()
		r.done = nil
		close(done)
	}
}

// close cancels the running Reclaim and waits for it.
func (r *reclaims) close() {
	r.mu.Lock()
	r.closed = true
	done := r.done
	if done != nil {
		r.cancel()
	}
	r.mu.Unlock()
	if done != nil {
		<-done
	}
}

package node

import (
	"context"
	"log/slog"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

const (
	reclaimEvery = 2 * time.Second
	// The pause between two runs of reclaim is at least reclaimEvery, and at least
	// reclaimPauseFactor times as long as the last run took.
	reclaimPauseFactor = 4
)

// reclaim frees disk space whenever there is too little for new data, until ctx ends. It
// deletes the files that the log keeps for reuse, and compacts away deleted and overwritten
// values. Both operations may block on the disk, so closing the node does not wait for
// them. Each has its own goroutine, because the log may block until the compaction has
// freed space.
func (s *stores) reclaim(ctx context.Context, logger *slog.Logger) {
	go s.reclaimLog(ctx)
	s.reclaimStates(ctx, logger)
}

func (s *stores) reclaimLog(ctx context.Context) {
	full := false
	for tick.Sleep(ctx, reclaimEvery) == nil {
		if is := s.diskSpace.space.Level() != disk.Roomy; is != full {
			full = is
			if s.log.SpareRoom(full) != nil {
				return // The store logs the reason.
			}
		}
	}
}

func (s *stores) reclaimStates(ctx context.Context, logger *slog.Logger) {
	space := s.diskSpace.space
	roomy := func() bool { return space.Level() == disk.Roomy || ctx.Err() != nil }
	merged := false
	for wait := reclaimEvery; tick.Sleep(ctx, wait) == nil; {
		wait = reclaimEvery
		if roomy() {
			merged = false
			continue
		}
		began := time.Now()
		if space.Level() == disk.Out {
			s.diskSpace.spare.Release()
		}
		if err := s.states.Reclaim(merged, roomy); err != nil {
			logger.Warn("could not free the disk space of deleted data, will retry", "error", err)
		}
		s.diskSpace.spare.Fill()
		merged = true
		wait = max(wait, reclaimPauseFactor*time.Since(began))
	}
}

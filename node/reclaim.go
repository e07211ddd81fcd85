package node

import (
	"context"
	"log/slog"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Times between two runs of reclaim.
const (
	reclaimEvery = 2 * time.Second
	reclaimRest  = 4 // at least this many times as long as the last run took
)

// reclaim frees disk space until ctx ends, whenever the disk has no room for new data: it
// deletes files that the log keeps for reuse, and compacts away deleted and overwritten
// values. Both operations may block on the disk. So closing the node does not wait for
// them, and each has a goroutine of its own: the log may block until the compaction has
// made room.
func (s *stores) reclaim(ctx context.Context, logger *slog.Logger) {
	go s.reclaimLog(ctx)
	s.reclaimStates(ctx, logger)
}

func (s *stores) reclaimLog(ctx context.Context) {
	full := false
	for tick.Sleep(ctx, reclaimEvery) == nil {
		if is := s.room.space.Level() != disk.Roomy; is != full {
			full = is
			if s.log.SpareRoom(full) != nil {
				return // the store logs the reason
			}
		}
	}
}

func (s *stores) reclaimStates(ctx context.Context, logger *slog.Logger) {
	space := s.room.space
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
			s.room.spare.Release()
		}
		if err := s.states.Reclaim(merged, roomy); err != nil {
			logger.Warn("could not free the disk space of deleted data, will retry", "error", err)
		}
		s.room.spare.Fill()
		merged = true
		wait = max(wait, reclaimRest*time.Since(began))
	}
}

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
	wasFull := false
	for tick.Sleep(ctx, reclaimEvery) == nil {
		if isFull := s.diskSpace.space.Level() != disk.SpaceAmple; isFull != wasFull {
			wasFull = isFull
			if s.log.SpareRoom(wasFull) != nil {
				return // The store logs the reason.
			}
		}
	}
}

func (s *stores) reclaimStates(ctx context.Context, logger *slog.Logger) {
	space := s.diskSpace.space
	isRoomy := func() bool { return space.Level() == disk.SpaceAmple || ctx.Err() != nil }
	hasReclaimed := false
	for pause := reclaimEvery; tick.Sleep(ctx, pause) == nil; {
		pause = reclaimEvery
		if isRoomy() {
			hasReclaimed = false
			continue
		}
		began := time.Now()
		if space.Level() == disk.SpaceExhausted {
			s.diskSpace.reclaimBallast.Release()
		}
		if err := s.states.Reclaim(hasReclaimed, isRoomy); err != nil {
			logger.Warn("could not free the disk space of deleted data, will retry", "error", err)
		}
		s.diskSpace.reclaimBallast.Fill()
		hasReclaimed = true
		pause = max(pause, reclaimPauseFactor*time.Since(began))
	}
}

package diskspace

import (
	"context"
	"log/slog"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const (
	reclaimEvery = 2 * time.Second
	// The pause between two runs of Reclaim is at least reclaimEvery, and at least
	// reclaimPauseFactor times as long as the last run took.
	reclaimPauseFactor = 4
)

// Reclaim frees disk space whenever there is too little for new data, until ctx ends. It
// deletes the files that the log keeps for reuse, and compacts away deleted and overwritten
// values. Both operations may block on the disk, so closing the node does not wait for
// them. Each has its own goroutine, because the log may block until the compaction has
// freed space.
func (d *Disk) Reclaim(ctx context.Context, log *logstore.Store, states *statestore.Store, logger *slog.Logger) {
	go d.reclaimLog(ctx, log)
	d.reclaimStates(ctx, states, logger)
}

func (d *Disk) reclaimLog(ctx context.Context, log *logstore.Store) {
	wasFull := false
	for tick.Sleep(ctx, reclaimEvery) == nil {
		if isFull := d.space.Level() != disk.SpaceAmple; isFull != wasFull {
			wasFull = isFull
			if log.SpareRoom(wasFull) != nil {
				return // The store logs the reason.
			}
		}
	}
}

func (d *Disk) reclaimStates(ctx context.Context, states *statestore.Store, logger *slog.Logger) {
	space := d.space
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
			d.reclaimBallast.Release()
		}
		if err := states.Reclaim(hasReclaimed, isRoomy); err != nil {
			logger.Warn("could not free the disk space of deleted data, will retry", "error", err)
		}
		d.reclaimBallast.Fill()
		hasReclaimed = true
		pause = max(pause, reclaimPauseFactor*time.Since(began))
	}
}

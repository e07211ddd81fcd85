package standby

import (
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/backup"
)

// handleDamage warns of new damage in the standby, and makes the next send compare the slices of recovered groups.
func (f *Follower) handleDamage() {
	recovered, damaged := f.target.TakeDamageNews()
	for _, id := range damaged {
		f.Logf("WARNING: %v", backup.StandbyDamageError(id))
	}
	if len(recovered) == 0 {
		return
	}
	s := f.syncer
	for i := range s.sliceCount {
		for _, shard := range s.targetShards(i) {
			// The shards of a closed group do not move.
			if slices.Contains(recovered, s.GroupOf(shard)) {
				s.dirtySlices[i] = true
			}
		}
	}
	for _, id := range recovered {
		f.Logf("Group %d of the standby was recovered, so its shards are compared, and written again if they differ", id)
	}
}

// checkStandby gets fresh reports before a take-over ends. If that must lose nothing, it fails while a group is damaged.
func (f *Follower) checkStandby(ctx context.Context, lossless bool) error {
	if err := f.target.HoldClock(ctx, 0 /* clockLimit */, backup.UnknownLag); err != nil {
		return err
	}
	f.handleDamage()
	if lossless {
		return f.target.CheckUndamaged()
	}
	return nil
}

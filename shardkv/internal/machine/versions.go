package machine

import (
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// A key's version is the write count of its shard at the key's last write. Clients rely on increasing versions, in
// conditional writes and as the fencing tokens of locks. Writes can be lost in a recovery, which restarts a group that has
// lost its majority from an older state. The write count must then skip all versions that they may have had. A shard's
// generation rises with each change of owner, and a group's floor rises with each recovery.

// writesPerGeneration is more than a lost copy of a shard can have written beyond the copy that is left. A recreated
// shard skips it once for each generation.
const writesPerGeneration = 1 << 32

// versionBase returns the starting version for a shard that is restored or recreated now. The value grows by a million
// per second, which is faster than a shard can write. So it exceeds all versions that were assigned after earlier
// restores, even in other clusters. It is 0 below level 5, and stays within JavaScript's safe integers.
func (m *Machine) versionBase() uint64 {
	const (
		startOf2025   = 1_735_689_600_000
		versionsPerMs = 1000
		baseMax       = 1 << 52
	)
	if m.state.Level < protocol.Level5 || m.state.Time < startOf2025 {
		return 0
	}
	return uint64(min(m.state.Time-startOf2025, baseMax/versionsPerMs)) * versionsPerMs
}

// lostWrites records which recoveries the versions of a group's shards account for. It is zero below level 8.
type lostWrites struct {
	// floor is the floor of the group's membership when its shards last skipped versions.
	floor raft.ReplicaID
	// beforeMove is above the ID of each move that was ordered before the last recovery was settled. The lost entries may
	// have finished such a move, and have written to its shard.
	beforeMove MigrationID
}

// skipAfterRecovery makes all copies that have a write count skip versions, if the group was recovered since the last
// entry. A copy that was handed off counts too, because the lost entries may have taken it back.
func skipAfterRecovery(m *Machine) {
	if m.state.Level < protocol.Level8 || m.state.lostWrites.floor == m.floor {
		return
	}
	m.state.lostWrites.floor = m.floor
	for _, sh := range m.sortedShards {
		if sh.State.Serves() || sh.State == ShardHandedOff {
			skipLostVersions(m, sh)
		}
	}
}

// mayHaveLostMove reports whether a recovery may have lost the end of this move, at its target.
func (r *GroupRecord) mayHaveLostMove(id MigrationID, floor raft.ReplicaID) bool {
	return r.Unsettled(floor) || id < r.lostWrites.beforeMove
}

// skipLostVersions raises a shard's write count above the versions of lost writes, from level 8 on. Two recoveries can
// begin with the same count, so it also follows the clock.
func skipLostVersions(m *Machine, sh *Shard) {
	if m.state.Level >= protocol.Level8 {
		restartVersions(m, sh, max(sh.Writes+writesPerGeneration, m.versionBase()))
	}
}

// restartVersions sets a shard's write count, and begins its history there.
func restartVersions(m *Machine, sh *Shard, writes uint64) {
	sh.Writes = writes
	sh.historyBegin = writes
	// Readers must learn where the history begins now.
	m.movesChanged = true
	m.save(sh)
}

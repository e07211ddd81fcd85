package machine

import "github.com/flotilla-kv/flotilla/raft/statestore"

// settleShard applies what the shard table says after a group was recovered from an earlier
// state: who serves the shard, and since which generation.
//
// If another group serves it, an older copy is dropped. If this group serves it but has lost
// how the shard came back, the older copy is the best one left and is served. If there is no
// copy at all, an operator may begin the shard without keys.
func (m *Machine) settleShard(b *statestore.Batch, c *MoveEntry, sh *Shard) (*Answer, error) {
	copied := sh.Generation
	if sh.State == ShardImporting {
		copied = sh.imported.Generation + 1
	}
	switch {
	case sh.State != ShardAbsent && copied >= c.Generation:
	case sh.State == ShardImporting || sh.State != ShardAbsent && c.Peer != m.group:
		if err := m.dropLocks(b, sh); err != nil {
			return nil, err
		}
		m.dropShard(b, c, sh)
	case sh.State == ShardHandedOff && m.ahead():
		return refuseAhead(), nil
	case sh.State != ShardAbsent:
		served, frozen := sh.State.Serves(), sh.HandedTime
		m.endImport(b, sh) // the source's copy is gone, so there is nothing to compare with
		m.endExport(b, sh, ShardOwned)
		sh.Generation, sh.Migration = c.Generation, max(sh.Migration, c.ID)
		if !served {
			m.serve(sh, frozen)
		}
	case c.Done && c.Peer == m.group:
		m.remakeShard(c, sh)
	}
	return new(Answer), nil
}

// endImport deletes what was kept of the move that brought the copy.
func (m *Machine) endImport(b *statestore.Batch, sh *Shard) {
	if sh.imported != nil {
		b.Delete(importKey(sh.ID))
		b.DeleteRange(spaceOf(kindTombstone, sh))
		sh.imported = nil
	}
	sh.Unverified = false
}

func (m *Machine) dropShard(b *statestore.Batch, c *MoveEntry, sh *Shard) {
	m.endImport(b, sh)
	m.endExport(b, sh, ShardAbsent)
	m.deleteCopy(b, sh)
	sh.Generation, sh.Migration, sh.Peer = max(sh.Generation, c.Generation), max(sh.Migration, c.ID), c.Peer
}

// remadeWrites is the distance between the write counts of generations when a shard begins
// anew. It keeps versions above all those that the lost copies may have given, because clients
// rely on growing versions.
const remadeWrites = 1 << 32

// remakeShard begins a shard without keys.
func (m *Machine) remakeShard(c *MoveEntry, sh *Shard) {
	m.state.lastIncarnation++
	sh.State, sh.Generation, sh.Incarnation, sh.Migration = ShardOwned, c.Generation, m.state.lastIncarnation, max(sh.Migration, c.ID)
	sh.sessions = newSessions(new(tally))
	sh.Writes = m.versionBase() + c.Generation*remadeWrites
	sh.historyBegin = sh.Writes
	m.save(sh)
	m.serve(sh, 0)
}

package machine

import "github.com/flotilla-kv/flotilla/raft/statestore"

// settleShard reconciles this group's data of a shard (its copy) with the cluster's shard table, after a group was
// recovered from an earlier state. According to the table, group c.Peer serves the shard at generation c.Generation. A
// generation is a number that rises whenever the shard changes owner.
//
// A local copy of that generation or a later one stays as it is. An older copy is dropped if c.Peer is another group,
// or if the copy is still being imported. Otherwise the recovery has lost the move that brought the shard back, and the
// group serves the older copy, because no better one exists. If there is no copy at all, an operator may recreate the
// shard empty (c.Done).
func (m *Machine) settleShard(b *statestore.Batch, c *MoveEntry, sh *Shard) (*Answer, error) {
	copyGeneration := sh.Generation
	if sh.State == ShardImporting {
		copyGeneration = sh.importState.Generation + 1
	}
	switch {
	case sh.State != ShardAbsent && copyGeneration >= c.Generation:
	case sh.State == ShardImporting, sh.State != ShardAbsent && c.Peer != m.group:
		if err := m.dropLocks(b, sh); err != nil {
			return nil, err
		}
		m.dropShard(b, c, sh)
	case sh.State == ShardHandedOff && m.isTimeAhead():
		return refuseTimeAhead(), nil
	case sh.State != ShardAbsent:
		wasServed := sh.State.Serves()
		handOffTime := sh.HandOffTime
		// The source's copy is gone, so the import cannot be verified.
		m.endImport(b, sh)
		m.endExport(b, sh, ShardOwned)
		sh.Generation = c.Generation
		sh.Migration = max(sh.Migration, c.ID)
		skipLostVersions(m, sh)
		if !wasServed {
			m.beginServing(sh, handOffTime)
		}
	case c.Done && c.Peer == m.group:
		m.remakeShard(c, sh)
	}
	return new(Answer), nil
}

// endImport deletes the shard's import record and its tombstones.
func (m *Machine) endImport(b *statestore.Batch, sh *Shard) {
	if sh.importState != nil {
		b.Delete(importKey(sh.ID))
		b.DeleteRange(spaceOf(kindTombstone, sh))
		sh.importState = nil
	}
	sh.Unverified = false
	sh.Quarantined = false
}

func (m *Machine) dropShard(b *statestore.Batch, c *MoveEntry, sh *Shard) {
	m.endImport(b, sh)
	m.endExport(b, sh, ShardAbsent)
	m.deleteCopy(b, sh)
	sh.Generation = max(sh.Generation, c.Generation)
	sh.Migration = max(sh.Migration, c.ID)
	sh.Peer = c.Peer
}

// remakeShard recreates a lost shard without keys.
func (m *Machine) remakeShard(c *MoveEntry, sh *Shard) {
	m.state.lastIncarnation++
	sh.State = ShardOwned
	sh.Generation = c.Generation
	sh.Incarnation = m.state.lastIncarnation
	sh.Migration = max(sh.Migration, c.ID)
	sh.sessions = newSessions(new(tally))
	restartVersions(m, sh, m.versionBase()+c.Generation*writesPerGeneration)
	m.beginServing(sh, 0 /* handOffTime */)
}

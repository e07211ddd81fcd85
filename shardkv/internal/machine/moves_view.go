package machine

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Moves are the moves that the group takes part in, as committed. A Moves is immutable.
type Moves struct {
	Applied raft.Index     // the index through which entries were applied
	Exports []ExportStatus // ascending by shard
	Imports []ImportStatus // ascending by shard
}

// ExportStatus is a shard that is exporting or handed off.
type ExportStatus struct {
	Shard  shardmap.ShardID
	Record ShardRecord
	Export Export // a copy
}

// ImportStatus is a shard that is importing or not verified yet.
type ImportStatus struct {
	Shard  shardmap.ShardID
	Record ShardRecord
	Import Import // a copy; its slices never change
}

// mayMove returns the shards that may take part in a move. So only the entries of a move cost a look at all shards,
// and not the writes between them.
func (m *Machine) mayMove() []*Shard {
	if m.movesChanged {
		return m.order
	}
	return m.moving
}

// showMoves builds Moves from the present state.
func (m *Machine) showMoves(applied raft.Index) *Moves {
	now := &Moves{Applied: applied}
	var moving []*Shard
	for _, sh := range m.mayMove() {
		if sh.export != nil || sh.imported != nil {
			moving = append(moving, sh)
		}
		if sh.export != nil {
			now.Exports = append(now.Exports, ExportStatus{sh.ID, sh.ShardRecord, *sh.export})
		}
		if sh.imported != nil {
			now.Imports = append(now.Imports, ImportStatus{sh.ID, sh.ShardRecord, *sh.imported})
		}
	}
	m.movesChanged, m.moving = false, moving
	return now
}

// Exporting finds a shard's export.
func (v *Moves) Exporting(shard shardmap.ShardID) (ExportStatus, bool) {
	for _, x := range v.Exports {
		if x.Shard == shard {
			return x, true
		}
	}
	return ExportStatus{}, false
}

// Importing finds a shard's import.
func (v *Moves) Importing(shard shardmap.ShardID) (ImportStatus, bool) {
	for _, x := range v.Imports {
		if x.Shard == shard {
			return x, true
		}
	}
	return ImportStatus{}, false
}

// Step is an entry of this import.
func (x *ImportStatus) Step(kind MoveKind) *MoveEntry {
	return &MoveEntry{Kind: kind, Shard: x.Shard, ID: x.Record.Migration, Generation: x.Import.Generation, Attempt: x.Import.Attempt, Peer: x.Record.Peer}
}

// Source is the group that the shard comes from.
func (x *ImportStatus) Source() raft.GroupID { return x.Record.Peer }

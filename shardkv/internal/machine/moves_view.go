package machine

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Moves is an immutable snapshot of the committed state of the group's moves.
type Moves struct {
	// Applied is the log index of the snapshot.
	Applied raft.Index
	// Exports and Imports are sorted by shard.
	Exports []ExportStatus
	Imports []ImportStatus
}

// ExportStatus describes a shard that is exporting or handed off.
type ExportStatus struct {
	Shard  shardmap.ShardID
	Record ShardRecord
	Export Export
}

// ImportStatus describes a shard that the group imports, until the move is done.
type ImportStatus struct {
	Shard  shardmap.ShardID
	Record ShardRecord
	// Import is a shallow copy. That is safe, because the machine never modifies the contents of its slices.
	Import Import
}

// possiblyMovingShards returns the shards that may be moving. It returns all shards only if movesChanged is set, so
// ordinary writes do not pay for a pass over all shards.
func (m *Machine) possiblyMovingShards() []*Shard {
	if m.movesChanged {
		return m.sortedShards
	}
	return m.movingShards
}

// buildMoves returns a snapshot of the current moves, and updates m.movingShards.
func (m *Machine) buildMoves(applied raft.Index) *Moves {
	moves := &Moves{Applied: applied}
	var moving []*Shard
	for _, sh := range m.possiblyMovingShards() {
		if sh.export != nil || sh.importState != nil {
			moving = append(moving, sh)
		}
		if sh.export != nil {
			moves.Exports = append(moves.Exports, ExportStatus{sh.ID, sh.ShardRecord, *sh.export})
		}
		if sh.importState != nil {
			moves.Imports = append(moves.Imports, ImportStatus{sh.ID, sh.ShardRecord, *sh.importState})
		}
	}
	m.movesChanged = false
	m.movingShards = moving
	return moves
}

// FindExport finds a shard's export.
func (v *Moves) FindExport(shard shardmap.ShardID) (ExportStatus, bool) {
	for _, x := range v.Exports {
		if x.Shard == shard {
			return x, true
		}
	}
	return ExportStatus{}, false
}

// FindImport finds a shard's import.
func (v *Moves) FindImport(shard shardmap.ShardID) (ImportStatus, bool) {
	for _, x := range v.Imports {
		if x.Shard == shard {
			return x, true
		}
	}
	return ImportStatus{}, false
}

// NewEntry returns a log entry of the given kind for this import.
func (x *ImportStatus) NewEntry(kind MoveKind) *MoveEntry {
	return &MoveEntry{Kind: kind, Shard: x.Shard, ID: x.Record.Migration, Generation: x.Import.Generation, Attempt: x.Import.Attempt, Peer: x.Record.Peer}
}

// Source is the group that the shard comes from.
func (x *ImportStatus) Source() raft.GroupID { return x.Record.Peer }

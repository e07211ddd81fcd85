package moves

import (
	"maps"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/copyrate"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// After a move, both groups have a cooldown before they begin another. It is cooldownFactor times the part of the
// move's duration above cooldownThreshold. So a busy machine keeps most of its time for requests, and an idle one
// finishes many moves quickly.
const (
	cooldownFactor    = 20
	cooldownThreshold = 10 * time.Millisecond
	cooldownMax       = time.Second
)

// ImportID identifies an import on a node.
type ImportID struct {
	Group raft.GroupID
	Shard shardmap.ShardID
	Move  machine.MigrationID
}

// Importers holds the importers of all groups that a node leads, and the cooldowns of the node's groups.
type Importers struct {
	byID          map[ImportID]*Importer
	cooldownUntil map[raft.GroupID]time.Time
	pace          copyrate.Limiter
}

// NewImporters returns an empty set of importers.
func NewImporters() *Importers {
	return &Importers{byID: make(map[ImportID]*Importer), cooldownUntil: make(map[raft.GroupID]time.Time)}
}

// Importer returns the importer for id. A new importer starts when its group's cooldown is over. comparedPages is the
// number of compared pages after which it commits its progress; 0 means the default.
func (m *Importers) Importer(id ImportID, comparedPages int) *Importer {
	v := m.byID[id]
	if v == nil {
		v = &Importer{sharedPace: &m.pace, retryAt: m.cooldownUntil[id.Group]}
		v.comparison.pagesMax = comparedPages
		m.byID[id] = v
	}
	return v
}

// RetainOnly removes all importers except those that are still needed here.
func (m *Importers) RetainOnly(needed map[ImportID]bool, now time.Time) {
	for id, v := range m.byID {
		if !needed[id] {
			m.StartCooldown(id.Group, v.firstPageAt, now)
			delete(m.byID, id)
		}
	}
	maps.DeleteFunc(m.cooldownUntil, func(_ raft.GroupID, until time.Time) bool { return !until.After(now) })
}

// MarkSourceLost notes that the source of a move was recovered from an earlier state.
func (m *Importers) MarkSourceLost(id ImportID) {
	if v := m.byID[id]; v != nil {
		v.sourceLost = true
	}
}

// StartCooldown starts a group's cooldown after a move. If startedAt is zero, the move did not begin on this node, and
// there is no cooldown.
func (m *Importers) StartCooldown(id raft.GroupID, startedAt, now time.Time) {
	if excess := now.Sub(startedAt) - cooldownThreshold; excess > 0 && !startedAt.IsZero() {
		if until := now.Add(min(cooldownFactor*excess, cooldownMax)); until.After(m.cooldownUntil[id]) {
			m.cooldownUntil[id] = until
		}
	}
}

// IsCoolingDown reports whether a group is still in its cooldown.
func (m *Importers) IsCoolingDown(id raft.GroupID, now time.Time) bool {
	return m.cooldownUntil[id].After(now)
}

package moves

import (
	"maps"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// After a move both groups rest before they begin another. The rest is a multiple of the time that
// the move took beyond restAfter. So a busy machine has most of its time for requests, and
// an idle one finishes many moves quickly.
const (
	restTimes = 20
	restAfter = 10 * time.Millisecond
	restMax   = time.Second
)

// ImportID identifies an import on a node.
type ImportID struct {
	Group raft.GroupID
	Shard shardmap.ShardID
	Move  machine.MigrationID
}

// Importers are those of the groups that a node leads, and how long the node's groups rest between
// moves.
type Importers struct {
	byID      map[ImportID]*Importer
	restUntil map[raft.GroupID]time.Time
	pace      pace
}

// NewImporters returns Importers without any.
func NewImporters() *Importers {
	return &Importers{byID: make(map[ImportID]*Importer), restUntil: make(map[raft.GroupID]time.Time)}
}

// Importer returns an import's importer, which begins when the group's rest is over. comparedPages
// is after how many compared pages it commits its progress, 0 for the usual number.
func (m *Importers) Importer(id ImportID, comparedPages int) *Importer {
	v := m.byID[id]
	if v == nil {
		v = &Importer{shared: &m.pace, retryAt: m.restUntil[id.Group]}
		v.comparison.pagesMax = comparedPages
		m.byID[id] = v
	}
	return v
}

// Keep removes all importers except those that are still needed here.
func (m *Importers) Keep(needed map[ImportID]bool, now time.Time) {
	for id, v := range m.byID {
		if !needed[id] {
			m.RestAfterMove(id.Group, v.began, now)
			delete(m.byID, id)
		}
	}
	maps.DeleteFunc(m.restUntil, func(_ raft.GroupID, until time.Time) bool { return !until.After(now) })
}

// SourceLost notes that the source of a move was recovered from an earlier state.
func (m *Importers) SourceLost(id ImportID) {
	if v := m.byID[id]; v != nil {
		v.sourceLost = true
	}
}

// RestAfterMove begins a group's rest after a move that began at a given time. If that is zero,
// the move did not begin here, and there is no rest.
func (m *Importers) RestAfterMove(id raft.GroupID, began, now time.Time) {
	if over := now.Sub(began) - restAfter; over > 0 && !began.IsZero() {
		if until := now.Add(min(restTimes*over, restMax)); until.After(m.restUntil[id]) {
			m.restUntil[id] = until
		}
	}
}

// Rests reports whether a group still rests before it begins another move.
func (m *Importers) Rests(id raft.GroupID, now time.Time) bool { return m.restUntil[id].After(now) }

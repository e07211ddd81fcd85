package moves

import (
	"maps"

	"github.com/flotilla-kv/flotilla/internal/flow/copyrate"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// ImportID identifies an import on a node.
type ImportID struct {
	Group raft.GroupID
	Shard shardmap.ShardID
	Move  machine.MigrationID
}

// Importers holds the importers of all groups that a node leads.
type Importers struct {
	byID map[ImportID]*Importer
	pace copyrate.Limiter
	// windowBytes is the size of all chunks that are proposed and not applied yet.
	windowBytes int
	// majorities outlive the importers, because a new one would measure the queue that earlier ones cause.
	majorities map[raft.GroupID]*majorityLink
}

// NewImporters returns an empty set of importers.
func NewImporters() *Importers {
	return &Importers{byID: make(map[ImportID]*Importer), majorities: make(map[raft.GroupID]*majorityLink)}
}

// Importer returns the importer for id. comparedPages is the number of compared pages after which it commits its
// progress; 0 means the default.
func (m *Importers) Importer(id ImportID, comparedPages int) *Importer {
	v := m.byID[id]
	if v == nil {
		v = &Importer{node: m}
		v.comparison.pagesMax = comparedPages
		v.inflight.nodeBytes = &m.windowBytes
		v.links.toMajority = m.majorityOf(id.Group)
		m.byID[id] = v
	}
	return v
}

// majoritiesMax limits Importers.majorities, which keeps groups that have left the node. At the limit it is emptied.
const majoritiesMax = 4096

func (m *Importers) majorityOf(group raft.GroupID) *majorityLink {
	if len(m.majorities) >= majoritiesMax {
		clear(m.majorities)
	}
	if m.majorities[group] == nil {
		m.majorities[group] = new(majorityLink)
	}
	return m.majorities[group]
}

// copyCount returns how many imports share the node's rate and memory. It is at least 1, even if m is nil.
func (m *Importers) copyCount() (count int) {
	if m != nil {
		for _, v := range m.byID {
			if isIdle := v.report.waitingFor != "" && len(v.fetch.pages) == 0; !isIdle && !v.phase.isServed() {
				count++
			}
		}
	}
	return max(1, count)
}

// RetainOnly removes all importers except those that are still needed here.
func (m *Importers) RetainOnly(needed map[ImportID]bool) {
	maps.DeleteFunc(m.byID, func(id ImportID, _ *Importer) bool { return !needed[id] })
}

// MarkSourceLost notes that the source of a move was recovered from an earlier state.
func (m *Importers) MarkSourceLost(id ImportID) {
	if v := m.byID[id]; v != nil {
		v.sourceLost = true
	}
}

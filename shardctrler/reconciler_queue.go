package shardctrler

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file derives the inputs of the planner's queue, which decides which transfers of shards and replicas (copies) run:
// how far each move has come, and how long a node that is down has been silent.

// endingMoves returns the moves that are catching up or handing off, sorted. The argument polled has the responses to
// the reconciler's own requests, which are newer than the reports. It may be nil.
func endingMoves(s *topology.State, reports []*flotillav1.NodeReport, polled map[topology.OperationID]*sendState) (ending []topology.OperationID) {
	phases := make(map[topology.OperationID]string)
	for _, report := range reports {
		for _, m := range report.GetMoves() {
			phases[topology.OperationID(m.GetId())] = m.GetPhase()
		}
	}
	for _, m := range s.MovesUnderWay() {
		phase := phases[m.ID]
		if a := polled[m.ID]; a != nil && a.progress.hasReport {
			phase = a.progress.phase
		}
		if phase == phaseCatchingUp || phase == phaseHandingOff {
			ending = append(ending, m.ID)
		}
	}
	return ending
}

// observedImports returns how much the running moves have copied.
func observedImports(s *topology.State, reports []*flotillav1.NodeReport) (imports []topology.ObservedImport) {
	received, total := make(map[topology.OperationID]int64), make(map[topology.OperationID]int64)
	for _, report := range reports {
		for _, m := range report.GetMoves() {
			id := topology.OperationID(m.GetId())
			received[id] = max(received[id], m.GetBytesDone())
			total[id] = max(total[id], m.GetBytesTotal())
		}
	}
	for _, m := range s.MovesUnderWay() {
		if received[m.ID] > 0 {
			imports = append(imports, topology.ObservedImport{Move: m.ID, ReceivedBytes: received[m.ID], TotalBytes: total[m.ID]})
		}
	}
	return imports
}

// assumedLastHeard returns when a silent node is assumed to have responded last, at the start of a term.
//
// A new leader usually gives each node the benefit of the doubt, because the whole cluster may have just started. A node
// that is down stays down, however, and if its replicas are being replaced, its silence continues from the record.
// Otherwise the repairs would turn into balancing, which a pause or any other copy could hold up.
//
// The long wait after a large outage continues too, or elections could put the repair off for ever. But the new leader
// waits at least for the time replace-after, so a wrong clock or a cluster that was switched off cannot skip all of it.
func assumedLastHeard(s *topology.State, n topology.Node, now time.Time) time.Time {
	if n.State != shardmap.NodeDown {
		return now
	}
	isBeingReplaced := slices.ContainsFunc(s.Groups, func(g topology.Group) bool {
		return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Node == n.ID && !m.Learner }) &&
			slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Learner })
	})
	silence := topology.DownAfter
	if isBeingReplaced {
		// Both times come from the log, so the clock of this node does not matter. The node was marked as down up to a
		// turn late.
		silence += turnEvery + time.Duration(max(0, s.Time-n.Since))*time.Millisecond
	}
	if s.TooManyDown() {
		recorded := topology.DownAfter + now.Sub(time.UnixMilli(n.Since))
		silence = max(silence, min(recorded, s.Policy.OutageWait()-topology.ReplaceAfter(s.Policy)))
	}
	return now.Add(-silence)
}

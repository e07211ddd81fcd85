package shardctrler

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// probationCommands returns the commands that record the new failures of nodes, and end the probations whose time is up.
func probationCommands(in TurnInput) []topology.Command {
	commands := in.State.ExpiredProbations(in.Now)
	for _, report := range in.Reports {
		var reported []topology.Failure
		for _, f := range report.GetFailures() {
			reported = append(reported, topology.Failure{Number: f.GetNumber(), Age: time.Duration(f.GetAgeMs()) * time.Millisecond,
				Cause: f.GetCause(), Severe: f.GetSevere()})
		}
		node := raft.NodeID(report.GetNodeId())
		if newFailures := in.State.NewFailures(node, reported); len(newFailures) > 0 {
			commands = append(commands, topology.ReportFailures{Node: node, Failures: newFailures})
		}
	}
	return commands
}

// A node's absence counts as a failure only if its current process started at least absenceMargin before the node fell
// silent. Silence is noticed with a delay, so without the margin, the silence during a restart could be blamed on the
// new process.
const absenceMargin = 10 * time.Second

// absenceCommands returns the commands that record the return of nodes that were down although their process kept
// running. A node that has restarted reports its own crash.
func (r *Reconciler) absenceCommands(in TurnInput) (commands []topology.Command) {
	for _, n := range in.State.Nodes {
		silentSince, absent := r.silentSince[n.ID]
		if !absent && n.State != shardmap.NodeDown {
			continue
		}
		i := slices.IndexFunc(in.Reports, func(r *flotillav1.NodeReport) bool { return raft.NodeID(r.GetNodeId()) == n.ID })
		switch {
		case i < 0 && !absent:
			// The node has no report now, so the next one that arrives will have been made after its return.
			r.silentSince[n.ID] = r.heardAt[n.ID]
		case i >= 0 && n.State != shardmap.NodeDown:
			delete(r.silentSince, n.ID)
			uptime := time.Duration(in.Reports[i].GetUptimeMs()) * time.Millisecond
			if uptime > in.Now.Sub(silentSince)+absenceMargin {
				commands = append(commands, topology.ReportAbsence{Node: n.ID})
			}
		}
	}
	return commands
}

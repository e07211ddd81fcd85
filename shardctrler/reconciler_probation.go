package shardctrler

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// probationCommands returns the commands that record the new failures of nodes, and end the probations whose time is up.
func probationCommands(in TurnInput) []topology.Command {
	if !in.State.Has(protocol.Level5) {
		return nil
	}
	commands := in.State.ExpiredProbations(in.Now)
	for _, report := range in.Reports {
		var reported []topology.Failure
		for _, f := range report.GetFailures() {
			reported = append(reported, topology.Failure{Number: f.GetNumber(), Age: time.Duration(f.GetAgeMs()) * time.Millisecond, Cause: f.GetCause()})
		}
		node := raft.NodeID(report.GetNodeId())
		if fresh := in.State.NewFailures(node, reported); len(fresh) > 0 {
			commands = append(commands, topology.ReportFailures{Node: node, Failures: fresh})
		}
	}
	return commands
}

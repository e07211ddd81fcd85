package shardctrler

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// This file takes the round trips of the nodes to the planner, and its verdicts to the log.

func observedLinks(reports []*flotillav1.NodeReport) *planner.Links {
	micros := func(us uint32) time.Duration { return time.Duration(us) * time.Microsecond }
	links := planner.NewLinks()
	for _, report := range reports {
		node := raft.NodeID(report.GetNodeId())
		links.SetWork(node, planner.Work{BytesPerSecond: report.GetLinks().GetBytesPerS(), Cores: float64(report.GetVitals().GetBusyCores())})
		for _, r := range report.GetLinks().GetRoundTrips() {
			links.Add(node, raft.NodeID(r.GetPeer()), topology.RoundTrip{Base: micros(r.GetBaseUs()), Peak: micros(r.GetPeakUs()), Usual: micros(r.GetUsualUs())})
		}
	}
	return links
}

// linkCache keeps the links of the latest reports, because turns can be far more frequent than reports.
type linkCache struct {
	reports []*flotillav1.NodeReport
	links   *planner.Links
}

func (c *linkCache) get(reports []*flotillav1.NodeReport) *planner.Links {
	if c.links == nil || !slices.Equal(c.reports, reports) {
		c.reports, c.links = slices.Clone(reports), observedLinks(reports)
	}
	return c.links
}

// speedCommands returns the commands that record new verdicts on the speed of nodes, and completes the observation.
func (r *Reconciler) speedCommands(in TurnInput, o *topology.Observed) (commands []topology.Command) {
	for _, verdict := range r.speeds.Review(in.Now, in.State, r.links.get(in.Reports), o) {
		commands = append(commands, verdict)
	}
	return commands
}

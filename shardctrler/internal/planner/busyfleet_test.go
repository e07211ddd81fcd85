package planner

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// busyFleet is a fleet in which time passes, clients use processors, and moves take time. It keeps the durations that the
// reconciler would, at any feature level.
type busyFleet struct {
	*fleet
	now, tick time.Duration
	// reads and writes are the cores that clients ask of each shard. Writes take theirs on every replica.
	reads, writes []float64
	// otherWork is the cores that a node uses for anything else.
	otherWork map[raft.NodeID]float64

	last      topology.Observed
	lastMoved time.Duration
	ledSince  map[raft.GroupID]time.Duration
	copied    map[topology.OperationID]int64
	// stuck has the shards whose moves copy nothing.
	stuck []shardmap.ShardID
	tally
}

// tally is what has happened in a busyFleet.
type tally struct {
	moves, transfers int
	movedBytes       int64
	// nodeOverload and groupOverload add up the times in which clients ask for over 90 % of a node, or of a group's core.
	nodeOverload, groupOverload time.Duration
	// slowLeading is how long a node with slow links has led groups.
	slowLeading time.Duration
}

// modelMoveRate is the speed of each running move, in bytes a second. Moves take no processor time in this model.
const modelMoveRate = 16 * mb

func newBusyFleet(t testing.TB, initCmd topology.Init, bytes int64, nodes []machine) *busyFleet {
	return &busyFleet{
		fleet: newFleet(t, initCmd, bytes, nodes), now: time.Hour, tick: 10 * time.Second,
		reads: make([]float64, initCmd.Shards), writes: make([]float64, initCmd.Shards), otherWork: make(map[raft.NodeID]float64),
		ledSince: make(map[raft.GroupID]time.Duration), copied: make(map[topology.OperationID]int64),
	}
}

// demand returns the utilization that clients ask of the nodes and groups, indexed by their IDs.
func (f *busyFleet) demand() (nodes, groups []float64) {
	nodes, groups = make([]float64, f.state.LastNode+1), make([]float64, f.state.LastGroup+1)
	writes := make([]float64, len(groups))
	for shard, a := range f.state.Shards {
		groups[a.Group] += f.reads[shard] + f.writes[shard]
		writes[a.Group] += f.writes[shard]
	}
	for _, g := range f.state.DataGroups() {
		nodes[f.leader(g.ID)] += (groups[g.ID] - writes[g.ID]) / max(1, groups[g.ID])
		for _, m := range g.Members {
			nodes[m.Node] += writes[g.ID] / max(1, groups[g.ID])
		}
	}
	for _, n := range f.observed.Nodes {
		nodes[n.ID] = (nodes[n.ID] + f.otherWork[n.ID]) / float64(n.Cores)
	}
	return nodes, groups
}

// serve lets the clients work for a tick. A saturated node or group serves, and so reports, less than they ask for.
func (f *busyFleet) serve() {
	nodes, groups := f.demand()
	for i, n := range f.observed.Nodes {
		f.observed.Nodes[i].MovesMax = MovesPerNodeMax
		f.observed.Nodes[i].BusyMillicores = uint64(1000 * min(1, nodes[n.ID]) * float64(n.Cores))
		if nodes[n.ID] > 0.9 {
			f.nodeOverload += f.tick
		}
	}
	for _, utilization := range groups {
		if utilization > 0.9 {
			f.groupOverload += f.tick
		}
	}
	f.loads = f.loads[:0]
	for i, a := range f.state.Shards {
		perCore := topology.Core / cost.OperationMicros / max(1, groups[a.Group]) / max(1, nodes[f.leaders[a.Group]])
		f.loads = append(f.loads, topology.ShardLoad{Shard: shardmap.ShardID(i), Reads: uint64(f.reads[i] * perCore), Writes: uint64(f.writes[i] * perCore)})
	}
}

func (f *busyFleet) observeAfter(elapsed time.Duration) topology.Observed {
	if len(f.state.MovingShards()) > 0 {
		f.lastMoved = f.now
	}
	o := f.observe()
	o.Quiet = f.now - f.lastMoved
	for i := range o.Groups {
		g := &o.Groups[i]
		earlier, known := f.last.Group(g.ID)
		if known && earlier.Leader != g.Leader {
			f.ledSince[g.ID] = f.now
			f.transfers++
		}
		g.Measured = f.now - f.ledSince[g.ID]
	}
	f.distort(&o)
	topology.TrackLoads(f.state, &o, f.last, elapsed)
	f.last = o
	return o
}

// run lets some time pass. After each tick, the planner works until it has nothing more to order. Meanwhile the nodes' busy
// times are outdated, as real ones are.
func (f *busyFleet) run(d time.Duration) {
	f.t.Helper()
	for end := f.now + d; f.now < end; {
		f.now += f.tick
		f.advanceMoves()
		f.serve()
		for round, elapsed := 0, f.tick; f.plan(f.observeAfter(elapsed)); round, elapsed = round+1, 0 {
			if round == 100 {
				f.t.Fatalf("planning does not converge: %+v", f.state.Events[len(f.state.Events)-10:])
			}
		}
	}
}

// plan commits a plan and carries out its operations. It reports whether there were any.
func (f *busyFleet) plan(o topology.Observed) bool {
	f.t.Helper()
	planned := Plan(f.state, o)
	if len(planned) == 0 {
		return false
	}
	f.commit(o, planned)
	f.report(f.completeOperations())
	return true
}

func (f *busyFleet) advanceMoves() {
	var ended []topology.Command
	for _, m := range f.state.MovesUnderWay() {
		f.lastMoved = f.now
		if f.state.Holds.HasMove(m.ID) || slices.Contains(f.stuck, m.Shard) {
			continue
		}
		f.copied[m.ID] += modelMoveRate * int64(f.tick/time.Second)
		if f.copied[m.ID] >= f.shardBytes[m.Shard] {
			delete(f.copied, m.ID)
			f.moves++
			f.movedBytes += f.shardBytes[m.Shard]
			ended = append(ended, topology.ReportMove{Move: m.ID, State: topology.MoveDone, Bytes: -1})
		}
	}
	f.report(ended)
}

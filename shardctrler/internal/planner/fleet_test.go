package planner

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	mb = 1 << 20
	gb = 1 << 30
)

// machine is the hardware of a node.
type machine struct {
	zone  string
	cores uint64
	disk  uint64
}

// machines returns n equal machines, assigned to the zones round-robin. Each letter of zones names one zone.
func machines(n int, zones string, cores, disk uint64) (all []machine) {
	for i := range n {
		all = append(all, machine{string(zones[i%len(zones)]), cores, disk})
	}
	return all
}

// fleet is a cluster with data, disks and cores, in which every operation completes at once. It checks that each
// plan is accepted by the state machine, can be replayed, and fills no disk beyond the limit.
type fleet struct {
	*dryRun
	t testing.TB
	// distort changes the observation before the planner sees it.
	distort func(*topology.Observed)
	// notes are the notes of the last plan.
	notes Notes
	// plannedCount counts the planned operations.
	plannedCount int
}

// newFleet returns a settled cluster of the given machines. The argument bytes is the size of one copy of its data.
func newFleet(t testing.TB, initCmd topology.Init, bytes int64, nodes []machine) *fleet {
	initCmd.ClusterID, initCmd.Level, initCmd.First = "fleet", cmp.Or(initCmd.Level, protocol.Highest), topologytest.RegistrationOf("n1")
	initCmd.First.Zone = nodes[0].zone
	f := &fleet{t: t, dryRun: newDryRun(new(topology.State), topology.Observed{}), distort: func(*topology.Observed) {}}
	f.shardBytes = make([]int64, initCmd.Shards)
	f.mustOrder(initCmd)
	f.start(nodes[0])
	f.join(nodes[1:]...)
	f.settle()
	f.resize(bytes)
	f.settle()
	f.copiedBytes = 0
	return f
}

// afterBringUp returns a cluster of four nodes with four groups and 512 shards.
func afterBringUp(t testing.TB) *topologytest.Cluster {
	t.Helper()
	return topologytest.NewServingCluster().BringUp(t, Plan)
}

func fixedGroups(groups uint64) topology.Init {
	return topology.Init{Shards: 1024, Replicas: 3, Groups: groups}
}

func (f *fleet) mustOrder(c topology.Command) {
	f.t.Helper()
	if err := f.order(c); err != nil {
		f.t.Fatalf("the command %+v was refused: %v", c, err)
	}
}

// order applies an operator's command, unless the disks lack room for it.
func (f *fleet) order(c topology.Command) error {
	if err := CheckRoom(f.state, f.observe(), c); err != nil {
		return err
	}
	return f.apply(c)
}

// report applies the commands, if there are any, and fails the test if they are refused.
func (f *fleet) report(commands []topology.Command) {
	if len(commands) == 0 {
		return
	}
	if err := f.apply(commands...); err != nil {
		f.t.Fatal(err)
	}
}

// start adds the observation of the node that has registered last.
func (f *fleet) start(m machine) {
	f.observed.Nodes = append(f.observed.Nodes, topology.ObservedNode{ID: f.state.LastNode, Alive: true, Ready: true, Cores: m.cores,
		Disk: topology.Disk{Free: m.disk, Total: m.disk, Reserve: min(512*mb, m.disk/4)}})
}

// join registers and starts a node for each machine.
func (f *fleet) join(nodes ...machine) {
	for _, m := range nodes {
		r := topologytest.RegistrationOf(fmt.Sprint("n", f.state.LastNode+1))
		r.Zone = m.zone
		f.mustOrder(topology.Register{Registration: r, Highest: f.state.Level})
		f.start(m)
	}
}

// resize spreads the given number of bytes evenly over the shards.
func (f *fleet) resize(bytes int64) {
	for i := range f.shardBytes {
		f.shardBytes[i] = bytes / int64(len(f.shardBytes))
	}
}

func (f *fleet) dataBytes() (bytes int64) {
	for _, b := range f.shardBytes {
		bytes += b
	}
	return bytes
}

// silence makes the selected nodes silent for d. If d is 0, they are alive again.
func (f *fleet) silence(d time.Duration, selected func(topology.Node) bool) {
	for i := range f.observed.Nodes {
		observed := &f.observed.Nodes[i]
		if n, _ := f.state.Node(observed.ID); selected(n) {
			observed.Alive, observed.Ready, observed.Silent = d == 0, d == 0, d
		}
	}
}

func inZone(zone string) func(topology.Node) bool {
	return func(n topology.Node) bool { return n.Zone == zone }
}

// setLoads gives every shard the base load, plus its entry in the map hot.
func (f *fleet) setLoads(baseLoad uint64, hot map[shardmap.ShardID]uint64) {
	f.loads = nil
	for i := range shardmap.ShardID(len(f.shardBytes)) {
		f.loads = append(f.loads, topology.ShardLoad{Shard: i, Reads: baseLoad + hot[i]})
	}
}

// plannerInput returns the observation for the next plan.
func (f *fleet) plannerInput() topology.Observed {
	o := f.observe()
	f.distort(&o)
	return o
}

// step makes one plan and carries it out. It reports whether there was anything to do.
func (f *fleet) step() bool {
	f.t.Helper()
	o := f.plannerInput()
	var planned []topology.Operation
	planned, f.notes = PlanWithNotes(f.state, o)
	if len(planned) == 0 && len(f.state.Operations) == 0 && len(f.state.MovingShards()) == 0 {
		return false
	}
	f.plannedCount += len(planned)
	before := f.storedBytes()
	f.commit(o, planned)
	f.checkSecondCopies(before)
	if err := f.carryOut(); err != nil {
		f.t.Fatal(err)
	}
	for id, bytes := range f.storedBytes() {
		if disk := observedNodeOf(&f.observed, id).Disk.Total; bytes > before[id] && float64(bytes) > fillMax*float64(disk)+1 {
			f.t.Fatalf("node %d is filled from %d to %d of %d bytes", id, before[id], bytes, disk)
		}
	}
	return true
}

// commit commits a plan, and checks that it is accepted and can be replayed.
func (f *fleet) commit(o topology.Observed, planned []topology.Operation) {
	f.t.Helper()
	commit := topology.Commit{Operations: planned}
	// Skip the replay in large clusters, because it takes as long as the plan.
	shouldReplay := len(f.state.Nodes) <= 20
	if shouldReplay {
		commit = topology.CommitPlan(f.state, o, planned)
	}
	f.index++
	next, answers := topology.Apply(f.state, f.index, f.state.Time, []topology.Command{commit})
	for i, err := range answers[0].(topology.Committed).Refused {
		if err != nil {
			f.t.Fatalf("%s (%s) is refused: %v", OperationText(planned[i]), planned[i].Reason, err)
		}
	}
	if shouldReplay && len(planned) > 0 {
		if difference, err := Replay(&next.Decisions[len(next.Decisions)-1]); difference != "" || err != nil {
			f.t.Fatalf("the replay differs: %s, %v", difference, err)
		}
	}
	f.state = next
}

// checkSecondCopies checks that the started moves fit on the disks beside their old copies.
func (f *fleet) checkSecondCopies(stored map[raft.NodeID]int64) {
	f.t.Helper()
	arriving := make(map[raft.NodeID]int64)
	for _, m := range f.state.MovingShards() {
		to, _ := f.state.Group(m.To)
		for _, member := range to.Members {
			arriving[member.Node] += f.shardBytes[m.Shard]
		}
	}
	for id, bytes := range arriving {
		disk, storedBytes := float64(observedNodeOf(&f.observed, id).Disk.Total), float64(stored[id])
		if float64(bytes) > max(fillMax*disk-storedBytes, lendablePart*(disk-storedBytes))+1 {
			f.t.Fatalf("node %d has %.0f of %.0f bytes, and gets %d more", id, storedBytes, disk, bytes)
		}
	}
}

// settle makes plans and carries them out until nothing is left to do.
func (f *fleet) settle() {
	f.t.Helper()
	for round := 0; f.step(); round++ {
		if round == 1000 {
			f.t.Fatalf("planning does not converge: %+v", f.state.Events[len(f.state.Events)-10:])
		}
	}
}

// settleAndCountCopies runs the planner until it has nothing left to do, and returns how many times the data was copied
// since the last call.
func (f *fleet) settleAndCountCopies() float64 {
	f.t.Helper()
	f.settle()
	copied := f.copiedBytes
	f.copiedBytes = 0
	return float64(copied) / float64(f.dataBytes())
}

// ledBytes returns the size of the groups that each node should lead.
func (f *fleet) ledBytes() map[raft.NodeID]int64 {
	groups, led := f.groupBytes(), make(map[raft.NodeID]int64)
	for _, g := range f.state.DataGroups() {
		led[g.Preferred] += groups[g.ID]
	}
	return led
}

// largestDeviation returns how far the bytes of a node differ from the mean at most, as a fraction of the mean. It
// considers only the nodes that are up.
func (f *fleet) largestDeviation(bytes map[raft.NodeID]int64) (deviation float64) {
	upNodes := slices.DeleteFunc(slices.Clone(f.state.Nodes), func(n topology.Node) bool { return n.State != shardmap.NodeUp })
	mean := 0.0
	for _, n := range upNodes {
		mean += float64(bytes[n.ID]) / float64(len(upNodes))
	}
	for _, n := range upNodes {
		deviation = max(deviation, math.Abs(float64(bytes[n.ID])/mean-1))
	}
	return deviation
}

// unevenMax is the fraction by which the bytes that a node stores or leads may differ from the mean.
const unevenMax = 0.15

// checkEven checks that all nodes store and lead the same amount, within unevenMax. It allows more if three zones differ
// much in size, because the smallest zone still has a copy of everything.
func (f *fleet) checkEven(when string) {
	f.t.Helper()
	f.checkEvenWithin(unevenMax, when)
}

// checkEvenWithin is like checkEven, with another limit for the stored bytes.
func (f *fleet) checkEvenWithin(limit float64, when string) {
	f.t.Helper()
	stored, led := f.largestDeviation(f.storedBytes()), f.largestDeviation(f.ledBytes())
	live := newPlanner(f.state, f.observe()).liveCandidates
	if zones := slices.Collect(maps.Values(countByZone(live))); len(zones) == 3 {
		limit = max(limit, float64(len(live))/float64(3*slices.Min(zones))-1+0.09)
	}
	if stored > limit || led > unevenMax {
		f.t.Errorf("%s: with %d groups, stored bytes differ by %.0f %% from the mean, and led bytes by %.0f %%",
			when, len(f.state.DataGroups()), 100*stored, 100*led)
	}
	f.checkZones(when)
}

// checkZones checks that each group has all its replicas, and keeps a majority after the loss of any zone.
func (f *fleet) checkZones(when string) {
	f.t.Helper()
	for _, g := range f.state.Groups {
		zones := make(map[string]int)
		for _, m := range g.Members {
			n, _ := f.state.Node(m.Node)
			zones[n.Zone]++
			if 2*zones[n.Zone] >= len(g.Members) || m.Learner || n.State != shardmap.NodeUp {
				f.t.Fatalf("%s: group %d has the members %s, with %d in zone %s; want only voters that are up, and a minority in each zone",
					when, g.ID, topology.MembersText(g.Members), zones[n.Zone], n.Zone)
			}
		}
		if g.ID != raft.ConfigGroup && len(g.Members) != int(f.state.Policy.Replicas) {
			f.t.Fatalf("%s: group %d has the members %s, which is not the configured number of replicas", when, g.ID, topology.MembersText(g.Members))
		}
	}
}

// shrinkTo drains and removes the nodes with an ID above lastID.
func (f *fleet) shrinkTo(lastID raft.NodeID) {
	f.t.Helper()
	leaving := slices.DeleteFunc(slices.Clone(f.state.Nodes), func(n topology.Node) bool { return n.ID <= lastID || n.State == shardmap.NodeRemoved })
	for _, n := range leaving {
		f.mustOrder(topology.DrainNode{Node: n.ID})
	}
	f.settle()
	for _, n := range leaving {
		f.mustOrder(topology.RemoveNode{Node: n.ID})
	}
	f.settle()
}

package planner

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// worldNodesMax limits the nodes that a history starts.
const worldNodesMax = 30

// oneOf draws one of the values, or returns the zero value if there is none.
func oneOf[T any](rng *rand.Rand, values ...T) (value T) {
	if len(values) > 0 {
		value = values[rng.IntN(len(values))]
	}
	return value
}

// someOf draws one of the values in half of the cases, and otherwise up to all of them. It keeps their order.
func someOf[T any](rng *rand.Rand, values []T) (some []T) {
	if len(values) == 0 {
		return nil
	}
	picked := rng.Perm(len(values))[:oneOf(rng, 1, 1+rng.IntN(len(values)))]
	slices.Sort(picked)
	for _, i := range picked {
		some = append(some, values[i])
	}
	return some
}

// drawWorld returns a cluster of any shape that the product accepts. Nearly all have been brought up.
func drawWorld(fail func(string, ...any), seed uint64) *wideWorld {
	rng := rand.New(rand.NewPCG(seed, 1))
	replicas := oneOf(rng, 3, 1+rng.IntN(topology.ReplicasMax), 1+rng.IntN(topology.ReplicasMax))
	shards := oneOf[uint64](rng, 1<<rng.IntN(4), 16, 32, 32, 64)
	if rng.IntN(40) == 0 {
		// More shards move than the planner records at once.
		shards = 2 * topology.MovesMax
	}
	spec := worldSpec{copiesMax: oneOf[uint64](rng, 0, 0, 0, 4), isIdle: rng.IntN(2) == 0, storesInputs: rng.IntN(8) == 0, init: topology.Init{
		Level: oneOf[uint32](rng, protocol.Serving, protocol.Level9), Shards: shards, Hash: oneOf(rng, shardmap.XXHash, shardmap.Slots),
		Replicas: uint64(replicas), Groups: 1 + rng.Uint64N(min(shards, oneOf[uint64](rng, 4, 8, 8, 24))), AutoGroups: rng.IntN(2) == 0,
	}}
	// A letter is a zone, and a space stands for none.
	zones := oneOf(rng, " ", "a", "ab", "abc", "abc", "aabbc", "aaaabc", "abcde", "abc ", "a  ")
	disks := oneOf(rng, []uint64{100 * gb}, []uint64{100 * gb, 100 * gb, 400 * gb}, []uint64{20 * gb, 100 * gb, 110 * gb, 1000 * gb})
	for i := range min(worldNodesMax, max(1, replicas+oneOf(rng, -1, 0, 0, 1, 2, 3, rng.IntN(8), rng.IntN(worldNodesMax)))) {
		zone := string(zones[i%len(zones)])
		spec.nodes = append(spec.nodes, machine{topology.Choose(zone == " ", "", zone), oneOf[uint64](rng, 4, 4, 4, 16), oneOf(rng, disks...)})
	}
	w := newWideWorld(fail, seed, spec)
	w.note("%+v on %v", spec.init, spec.nodes)
	if rng.IntN(16) > 0 {
		w.bringUp()
		w.fillDisks()
	}
	return w
}

// fillDisks lets clients write or delete data, until the fullest disk is filled to some degree.
func (w *wideWorld) fillDisks() {
	large := oneOf[int64](w.rng, 1, 1, 8)
	for i := range w.shardBytes {
		w.shardBytes[i] = mb * oneOf(w.rng, 1, 1, 1, 1, 1, 1, 1, large)
	}
	fullest, degree := 0.0, oneOf(w.rng, 0.001, 0.05, 0.2, 0.4, 0.6, 0.8, 0.9)
	for id, bytes := range w.usedBytes() {
		fullest = max(fullest, float64(bytes)/float64(w.hardware(id).Disk.Free))
	}
	for i, bytes := range w.shardBytes {
		if fullest > 0 {
			w.shardBytes[i] = int64(float64(bytes) * degree / fullest)
		}
	}
	w.note("the fullest disk is filled to %g", degree)
}

// drawOtherPrograms lets other programs take a part of a disk's free space, or all but the reserve.
func (w *wideWorld) drawOtherPrograms() {
	id := oneOf(w.rng, w.allNodes()...)
	disk := &w.hardware(id).Disk
	used := min(disk.Total, uint64(w.usedBytes()[id])+disk.Reserve)
	disk.Free = used + (disk.Total-used)*oneOf[uint64](w.rng, 0, 1, 4, 10)/10
	w.note("other programs leave node %d %d of %d MiB", id, disk.Free/mb, disk.Total/mb)
}

// drawEvent lets something happen, and then the cluster run for a while. Both depend only on the seed and the world.
func (w *wideWorld) drawEvent(seed uint64) {
	w.rng = rand.New(rand.NewPCG(seed, 2))
	if w.rng.IntN(4) == 0 && w.canDecide() {
		w.propose()
	}
	switch roll := w.rng.IntN(10); {
	case roll < 5:
		w.drawOrder()
	case roll < 7:
		w.drawSecondThought()
	default:
		oneOf(w.rng, w.drawJoin, w.drawJoin, w.drawJoin, w.drawCrash, w.drawCrash, w.drawLostZone, w.drawLostDisk, w.drawReturn, w.drawReturn,
			w.drawNewZone, w.drawProbation, w.fillDisks, w.drawOtherPrograms, w.drawLoads)()
	}
	w.commitProposed()
	switch roll := w.rng.IntN(10); {
	case roll < 2:
	case roll < 7:
		w.losesReports = w.rng.IntN(4) == 0
		for range 1 + w.rng.IntN(8) {
			w.step(worldStep)
		}
		w.losesReports = false
	case roll < 9:
		w.step(worldStep)
		w.step(worldStep)
		w.step(oneOf(w.rng, time.Minute, 6*time.Minute, 2*time.Hour))
	case w.rng.IntN(2) == 0:
		w.runWhileBusy()
	default:
		w.rest()
		w.checkRest()
	}
}

func (w *wideWorld) allNodes() []raft.NodeID {
	return w.nodesWhere(func(topology.Node) bool { return true })
}

func (w *wideWorld) drawZone() string { return w.node(oneOf(w.rng, w.allNodes()...)).Zone }

// drawJoin starts new nodes, at most as many as a successor for each.
func (w *wideWorld) drawJoin() {
	var added []machine
	for range min(len(someOf(w.rng, w.allNodes())), worldNodesMax-len(w.allNodes())) {
		m := oneOf(w.rng, w.nodes...)
		m.zone = oneOf(w.rng, m.zone, m.zone, m.zone, m.zone, m.zone, m.zone, "f", "")
		added = append(added, m)
	}
	w.note("%v join", added)
	w.join(added...)
}

func (w *wideWorld) drawCrash() {
	nodes := w.allNodes()
	w.crash(someOf(w.rng, nodes[w.rng.IntN(len(nodes)):]))
}

func (w *wideWorld) drawLostZone() {
	if zone := w.drawZone(); zone != "" {
		w.crash(w.nodesWhere(func(n topology.Node) bool { return n.Zone == zone }))
	}
}

// crash stops nodes. If that stops the config group, all nodes return after a while, because nothing else could happen.
func (w *wideWorld) crash(nodes []raft.NodeID) {
	w.note("the nodes %v stop", nodes)
	for _, id := range nodes {
		w.stop(id)
	}
	if w.canDecide() {
		return
	}
	w.step(time.Minute)
	for _, id := range w.allNodes() {
		if !w.canDecide() && w.restart(id) {
			w.note("node %d returns", id)
		}
	}
}

// drawLostDisk destroys a disk, unless a group could then not even be recovered. Mostly the node starts again under its name.
func (w *wideWorld) drawLostDisk() {
	n := w.node(oneOf(w.rng, w.allNodes()...))
	w.commitProposed()
	survives := func(id raft.NodeID) bool {
		return id != n.ID && !w.lostDisks[id] && w.node(id).State != shardmap.NodeRemoved
	}
	for _, g := range w.state.Groups {
		pending, _ := w.state.PendingFor(g.ID)
		recovery, _ := pending.Body.(topology.Recover)
		hasSurvivor := slices.ContainsFunc(votersOf(g.Members), func(m shardmap.Member) bool { return survives(m.Node) })
		canBeRecovered := g.Born && g.ID != raft.ConfigGroup && hasSurvivor
		if (!hasMajorityOf(g.Members, survives) && !canBeRecovered) || recovery.Node == n.ID || w.lostDisks[n.ID] {
			return
		}
	}
	w.note("node %d loses its disk", n.ID)
	w.lostDisks[n.ID] = true
	w.crash([]raft.NodeID{n.ID})
	if w.rng.IntN(4) > 0 {
		w.note("%s starts with an empty disk", n.Name)
		w.startNode(n.Name, machine{n.Zone, w.hardware(n.ID).Cores, w.hardware(n.ID).Disk.Total})
	}
}

func (w *wideWorld) drawReturn() {
	for _, id := range someOf(w.rng, w.nodesWhere(func(n topology.Node) bool { return !w.alive(n.ID) })) {
		if w.restart(id) {
			w.note("node %d returns", id)
		}
	}
}

// drawNewZone restarts nodes with another zone.
func (w *wideWorld) drawNewZone() {
	for _, id := range someOf(w.rng, w.nodesWhere(func(n topology.Node) bool { return w.alive(n.ID) })) {
		r := w.node(id).Registration
		r.Zone = oneOf(w.rng, "a", "b", "c")
		w.note("node %d gets the zone %s", id, r.Zone)
		w.mustApply(topology.Register{ClusterID: w.state.ClusterID, Node: id, Registration: r, Highest: w.state.Level})
	}
}

func (w *wideWorld) drawProbation() {
	id := oneOf(w.rng, w.nodesWhere(func(n topology.Node) bool { return w.alive(n.ID) })...)
	w.note("node %d is put on probation", id)
	w.mustApply(topology.ReportFailures{Node: id, Failures: []topology.Failure{{Number: uint64(w.index), Cause: "a crash", Severe: true}}})
}

// drawLoads makes a few shards hot.
func (w *wideWorld) drawLoads() {
	w.loads = nil
	for i := range w.shardBytes {
		w.loads = append(w.loads, topology.ShardLoad{Shard: shardmap.ShardID(i), Reads: 100})
	}
	for range w.rng.IntN(6) {
		w.loads[w.rng.IntN(len(w.loads))].Reads = w.rng.Uint64N(200_000)
	}
	w.note("the loads change")
}

package planner

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// wideWorld is a cluster of any shape in which time passes, copies take several steps, and nodes, zones and disks fail.
// It plays the reconciler and the groups.
//
//	world_copies_test.go     how groups carry out operations and copies
//	world_events_test.go     draws clusters and failures
//	world_orders_test.go     draws orders, and takes them back
//	world_goals_test.go      what must hold at each step, and in the end
//	world_obstacles_test.go  whether the planner's reasons for an unreached goal are true
type wideWorld struct {
	// The field observed of the dryRun has the hardware of each node, with an empty data directory.
	*dryRun
	// fail reports a violation, and does not return.
	fail func(format string, args ...any)
	rng  *rand.Rand
	worldSpec

	now time.Duration
	// downSince has the nodes that do not run. Those in lostDisks never will again.
	downSince map[raft.NodeID]time.Duration
	lostDisks map[raft.NodeID]bool
	// applicants are the nodes that try to register.
	applicants []applicant
	copies     worldCopies
	memory     plannerMemory
	// losesReports is true while the reports of some groups do not arrive.
	losesReports bool
	ordered      orderedGoals
	// given has the accepted orders.
	given []givenOrder
	// journal describes the events so far.
	journal []string
	// applied counts the accepted commands by kindOf.
	applied map[string]int
}

// worldSpec describes a new cluster.
type worldSpec struct {
	init  topology.Init
	nodes []machine
	// dataBytes is the size of one copy of all data.
	dataBytes int64
	copiesMax uint64
	// isIdle is true if no client writes, so that a replica that is down does not fall behind.
	isIdle bool
	// storesInputs is true if decisions are stored with their inputs, which takes longer than planning.
	storesInputs bool
}

type applicant struct {
	topology.Registration
	machine machine
}

// plannerMemory is what the reconciler keeps between its turns.
type plannerMemory struct {
	last                            topology.Observed
	lastAt, lastMoved, nodesChanged time.Duration
	config                          shardmap.ConfigNum
	nodes                           []raft.NodeID
	// proposed is a plan that is not in the log yet, so that an order can overtake it.
	proposed   *topology.Commit
	plannedFor *topology.State
}

// worldStep is shorter than topology.DownAfter, so that the planner also sees nodes that are silent but not yet down.
const worldStep = 3 * time.Second

// newWideWorld returns a cluster whose nodes have registered. It has no groups until it runs.
func newWideWorld(fail func(string, ...any), seed uint64, spec worldSpec) *wideWorld {
	w := &wideWorld{
		dryRun: newDryRun(new(topology.State), topology.Observed{}), fail: fail, rng: rand.New(rand.NewPCG(seed, 0)), worldSpec: spec, now: time.Hour,
		downSince: make(map[raft.NodeID]time.Duration), lostDisks: make(map[raft.NodeID]bool), copies: newWorldCopies(),
		ordered: orderedGoals{make(map[shardmap.ShardID]raft.GroupID), make(map[raft.GroupID]bool)}, applied: make(map[string]int),
	}
	w.shardBytes = make([]int64, spec.init.Shards)
	initCmd := spec.init
	initCmd.ClusterID, initCmd.First = "world", topologytest.RegistrationOf("n1")
	initCmd.First.Zone = spec.nodes[0].zone
	w.mustApply(initCmd)
	w.addHardware(spec.nodes[0])
	w.join(spec.nodes[1:]...)
	return w
}

// bringUp lets the cluster create its groups, and fills them with its data.
func (w *wideWorld) bringUp() {
	w.runWhileBusy()
	for i := range w.shardBytes {
		w.shardBytes[i] = w.dataBytes / int64(len(w.shardBytes))
	}
}

func (w *wideWorld) clock() int64 { return w.now.Milliseconds() }

func (w *wideWorld) note(format string, args ...any) {
	w.journal = append(w.journal, fmt.Sprintf("%12v  ", w.now)+fmt.Sprintf(format, args...))
}

// apply applies a command, and returns its result.
func (w *wideWorld) apply(c topology.Command) any {
	w.index++
	next, answers := topology.Apply(w.state, w.index, w.clock(), []topology.Command{c})
	w.state = next
	if _, refused := answers[0].(error); !refused {
		w.applied[kindOf(c)]++
	}
	for _, g := range w.state.Groups {
		if w.members[g.ID] == nil {
			w.members[g.ID] = slices.Clone(g.Members)
		}
	}
	return answers[0]
}

func (w *wideWorld) mustApply(c topology.Command) {
	if err, refused := w.apply(c).(error); refused {
		w.fail("%T%+[1]v was refused: %v", c, err)
	}
}

// canDecide reports whether the config group has a majority.
func (w *wideWorld) canDecide() bool { return w.leader(raft.ConfigGroup) != 0 }

// join starts a new node on each machine.
func (w *wideWorld) join(machines ...machine) {
	for _, m := range machines {
		w.startNode(fmt.Sprint("n", len(w.observed.Nodes)+len(w.applicants)+1), m)
	}
}

// startNode starts a node with an empty disk.
func (w *wideWorld) startNode(name string, m machine) {
	r := topologytest.RegistrationOf(name)
	r.RandomID, r.Zone = fmt.Sprint("random-", len(w.observed.Nodes)+len(w.applicants)+1), m.zone
	w.applicants = append(w.applicants, applicant{r, m})
	w.registerApplicants()
}

func (w *wideWorld) registerApplicants() {
	w.applicants = slices.DeleteFunc(w.applicants, func(a applicant) bool {
		if !w.canDecide() {
			return false
		}
		_, registered := w.apply(topology.Register{Registration: a.Registration, Highest: w.state.Level}).(topology.Registered)
		if registered {
			w.addHardware(a.machine)
		}
		return registered
	})
}

func (w *wideWorld) addHardware(m machine) {
	w.observed.Nodes = append(w.observed.Nodes, topology.ObservedNode{ID: w.state.LastNode, Alive: true, Ready: true, Cores: m.cores, MovesMax: 4,
		Disk: topology.Disk{Free: m.disk, Total: m.disk, Reserve: min(512*mb, m.disk/4)}})
}

func (w *wideWorld) hardware(id raft.NodeID) *topology.ObservedNode { return &w.observed.Nodes[id-1] }

func (w *wideWorld) node(id raft.NodeID) topology.Node {
	n, _ := w.state.Node(id)
	return n
}

func (w *wideWorld) stop(id raft.NodeID) {
	if n := w.hardware(id); n.Alive {
		n.Alive, n.Ready = false, false
		w.downSince[id] = w.now
	}
}

// restart reports whether the node was down and can run again.
func (w *wideWorld) restart(id raft.NodeID) bool {
	n := w.hardware(id)
	if n.Alive || w.lostDisks[id] || w.node(id).State == shardmap.NodeRemoved {
		return false
	}
	n.Alive, n.Ready = true, true
	delete(w.downSince, id)
	return true
}

// observe returns what the reconciler would see now.
func (w *wideWorld) observe() topology.Observed {
	m, o := &w.memory, w.dryRun.observe()
	for i := range o.Nodes {
		if n := &o.Nodes[i]; !n.Alive {
			n.Silent = w.now - w.downSince[n.ID]
		}
	}
	w.addCopiesTo(&o)
	o.Groups = slices.DeleteFunc(o.Groups, func(g topology.ObservedGroup) bool {
		return w.losesReports && g.ID != raft.ConfigGroup && w.rng.IntN(4) == 0
	})
	o.CopiesMax = w.copiesMax
	if num := w.state.Config().Num; num != m.config || slices.ContainsFunc(w.state.Moves, func(m topology.Move) bool { return m.Active() }) {
		m.config, m.lastMoved = num, w.now
	}
	if nodes := w.nodesWhere(func(n topology.Node) bool { return !n.Drain }); !slices.Equal(nodes, m.nodes) {
		m.nodes, m.nodesChanged = nodes, w.now
	}
	o.Quiet, o.Steady = w.now-m.lastMoved, w.now-m.nodesChanged
	o.ZonesArriving = w.state.ZonesArriving(time.UnixMilli(w.clock()))
	topology.TrackLoads(w.state, &o, m.last, w.now-cmp.Or(m.lastAt, w.now))
	m.last, m.lastAt = o, w.now
	return o
}

// nodesWhere returns the selected nodes among those that are not removed.
func (w *wideWorld) nodesWhere(selected func(topology.Node) bool) (ids []raft.NodeID) {
	for _, n := range w.state.Nodes {
		if n.State != shardmap.NodeRemoved && selected(n) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// step lets time pass, and then the groups and the planner act once. It reports whether anything has happened.
func (w *wideWorld) step(elapsed time.Duration) (isBusy bool) {
	w.commitProposed()
	w.now += elapsed
	if !w.canDecide() {
		return false
	}
	lastEvent := w.state.LastEvent
	w.registerApplicants()
	w.expire()
	isBusy = w.carryOut()
	if w.canDecide() && w.propose() {
		isBusy = true
		w.commitProposed()
	}
	return isBusy || w.state.LastEvent != lastEvent
}

// expire ends the holds, maintenances and probations whose time is up.
func (w *wideWorld) expire() {
	if at := w.state.NextExpiry(); at != 0 && at <= w.clock() {
		w.mustApply(topology.ExpireHolds{Now: w.clock()})
	}
	for _, r := range w.state.Failures {
		if r.OnProbation() && r.ProbationEnd() <= w.clock() {
			w.mustApply(topology.EndProbation{Node: r.Node, Number: r.Number})
		}
	}
}

// propose makes a plan, and reports whether it has any operations.
func (w *wideWorld) propose() bool {
	o := w.observe()
	planned := Plan(w.state, o)
	if len(planned) == 0 {
		return false
	}
	for _, op := range planned {
		if change, isChange := op.Body.(topology.ChangeMembership); isChange {
			w.checkKeepsCopies(change, op.Reason)
		}
	}
	commit := topology.Commit{Operations: planned, Applied: w.state.Applied}
	if w.storesInputs {
		commit = topology.CommitPlan(w.state, o, planned)
	}
	w.memory.proposed, w.memory.plannedFor = &commit, w.state
	return true
}

// commitProposed commits the last plan. The state that it was made for must accept all its operations. If another entry has
// overtaken it, the log may refuse some, but not as invalid.
func (w *wideWorld) commitProposed() {
	commit, plannedFor := w.memory.proposed, w.memory.plannedFor
	w.memory.proposed = nil
	if commit == nil || !w.canDecide() {
		return
	}
	isOvertaken := plannedFor != w.state
	// The log calls new groups invalid if the number of replicas has just changed. The reconciler allows for that.
	hasSameReplicas := plannedFor.Policy.Replicas == w.state.Policy.Replicas
	answer := w.apply(*commit)
	for i, err := range answer.(topology.Committed).Refused {
		if _, isInvalid := errors.AsType[*topology.InvalidError](err); isInvalid && hasSameReplicas {
			w.fail("the log refuses %s (%s) as invalid: %v", OperationText(commit.Operations[i]), commit.Operations[i].Reason, err)
		}
	}
	if isOvertaken {
		_, answers := topology.Apply(plannedFor, w.index, plannedFor.Time, []topology.Command{*commit})
		answer = answers[0]
	}
	for i, err := range answer.(topology.Committed).Refused {
		if err != nil {
			w.fail("the log refuses %s (%s), although the plan is fresh: %v", OperationText(commit.Operations[i]), commit.Operations[i].Reason, err)
		}
	}
}

// worldStepsMax is several times what the largest world needs to move all its data.
const worldStepsMax = 1000

// runWhileBusy takes steps until one has no effect, and reports whether any had.
func (w *wideWorld) runWhileBusy() bool {
	for steps := range worldStepsMax * w.copies.stepsMin {
		if !w.step(worldStep) {
			return steps > 0
		}
	}
	w.fail("the cluster does not come to rest in %d steps", worldStepsMax*w.copies.stepsMin)
	return false
}

// restPauses are the times for which nothing must happen in a cluster at rest. The last exceeds all timers of the planner.
var restPauses = [...]time.Duration{15 * time.Second, 2 * time.Minute, 20 * time.Minute, 13 * time.Hour}

// rest runs the cluster until nothing happens any more, even as time passes.
func (w *wideWorld) rest() {
	const wakeningsMax = 100
	for range wakeningsMax {
		w.runWhileBusy()
		if !slices.ContainsFunc(restPauses[:], w.step) {
			return
		}
	}
	w.fail("the cluster becomes busy again %d times", wakeningsMax)
}

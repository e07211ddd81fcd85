package planner

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// slowFleet is a fleet in which no copy ends until the test says so.
type slowFleet struct {
	*fleet
	caughtUp map[raft.ReplicaKey]bool
	ending   []topology.OperationID
	imports  []topology.ObservedImport
	// received is how much each learner has written to its disk.
	received   map[raft.ReplicaKey]int64
	copiesMax  uint64
	catchingUp raft.ReplicaKey
	// movesMax is what the pace of each node allows.
	movesMax uint64
}

func newSlowFleet(t *testing.T, nodes int, replicas, groups uint64) *slowFleet {
	initCmd := topology.Init{Shards: 1024, Replicas: replicas, Groups: groups}
	return &slowFleet{fleet: newFleet(t, initCmd, 10*gb, machines(nodes, "a", 4, 100*gb)), caughtUp: make(map[raft.ReplicaKey]bool)}
}

func (f *slowFleet) input() topology.Observed {
	o := f.plannerInput()
	o.CopiesMax, o.Ending, o.Imports = f.copiesMax, f.ending, f.imports
	for i := range o.Nodes {
		o.Nodes[i].MovesMax = f.movesMax
	}
	for _, g := range o.Groups {
		for i, m := range g.Members {
			if m.Learner && g.ID != raft.ConfigGroup && !f.caughtUp[raft.ReplicaKey{Group: g.ID, Replica: m.Replica}] {
				g.Members[i].Lag = -1
				g.Members[i].WrittenBytes = f.received[raft.ReplicaKey{Group: g.ID, Replica: m.Replica}]
				o.Nodes[m.Node-1].Disk.Free -= uint64(g.Members[i].WrittenBytes)
				g.Members[i].CatchingUp = f.catchingUp == raft.ReplicaKey{Group: g.ID, Replica: m.Replica}
			}
		}
	}
	return o
}

// rest commits plans and carries out their operations until the planner waits for the copies. It returns the queue.
func (f *slowFleet) rest() []Copy {
	f.t.Helper()
	for round := range 200 {
		o := f.input()
		planned := Plan(f.state, o)
		if len(planned) == 0 {
			return f.checkedQueue(o)
		}
		f.index++
		next, answers := topology.Apply(f.state, f.index, f.state.Time, []topology.Command{topology.CommitPlan(f.state, o, planned)})
		if err := cmp.Or(answers[0].(topology.Committed).Refused...); err != nil {
			f.t.Fatalf("round %d: an operation of %+v is refused: %v", round, planned, err)
		}
		if difference, err := Replay(&next.Decisions[len(next.Decisions)-1]); difference != "" || err != nil {
			f.t.Fatalf("the replay differs: %s, %v", difference, err)
		}
		f.state = next
		f.carryOutOperations()
	}
	f.t.Fatalf("planning does not rest: %+v", f.state.Events[len(f.state.Events)-10:])
	return nil
}

func (f *slowFleet) carryOutOperations() {
	for _, o := range slices.Clone(f.state.Operations) {
		var outcome topology.Command = topology.Finish{Operation: o.ID, Done: true}
		switch b := o.Body.(type) {
		case topology.ChangeMembership:
			f.dryRun.members[b.Group] = slices.Clone(b.Members)
			outcome = topology.Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members}
		case topology.TransferLeader:
			f.leaders[b.Group] = b.To
		}
		f.mustOrder(outcome)
	}
}

// checkedQueue returns the queue of a planner at rest, in which exactly those copies run that the queue says.
func (f *slowFleet) checkedQueue(o topology.Observed) []Copy {
	f.t.Helper()
	queue := Queue(f.state, o)
	for i, c := range queue {
		if c.Wait == Runs && (!c.Started || c.Held) {
			f.t.Fatalf("%+v should run, but nothing starts it", c)
		}
		if c.Started && c.Wait.holds() && !c.Held {
			f.t.Fatalf("%+v should wait, but nothing holds it", c)
		}
		if (c.Wait == Runs) != (c.WaitText() == "") || (i > 0 && c.Urgency < queue[i-1].Urgency) {
			f.t.Fatalf("%+v is out of order, or waits for %q", c, c.WaitText())
		}
	}
	return queue
}

func (f *slowFleet) lose(ids ...raft.NodeID) {
	f.silence(time.Hour, func(n topology.Node) bool { return slices.Contains(ids, n.ID) })
}

// finish lets copies end.
func (f *slowFleet) finish(copies ...Copy) {
	for _, c := range copies {
		switch m, _ := f.state.Move(c.Move); {
		case c.Kind == ReplicaCopy:
			f.caughtUp[raft.ReplicaKey{Group: c.Group, Replica: c.Replica}] = true
		case m.Cancel:
			f.mustOrder(topology.ReportMove{Move: c.Move, State: topology.MoveCancelled, Bytes: -1})
		default:
			f.mustOrder(topology.ReportMove{Move: c.Move, State: topology.MoveDone, Bytes: -1})
		}
	}
}

// finishAll lets the running copies end until none is left, and calls check with each queue on the way.
func (f *slowFleet) finishAll(check func(queue []Copy)) {
	f.t.Helper()
	for queue := f.rest(); len(queue) > 0; queue = f.rest() {
		check(queue)
		running := copiesWhere(queue, runs)
		if len(running) == 0 {
			f.t.Fatalf("nothing runs in the queue %+v", queue)
		}
		f.finish(running...)
	}
}

func (f *slowFleet) addGroups(n int) {
	c, err := AddGroupsCommand(f.state, f.input(), n, 0)
	if err != nil {
		f.t.Fatal(err)
	}
	f.mustOrder(c)
}

// orderBeside orders a shard that is not due to move to take the same route as the copy c.
func (f *slowFleet) orderBeside(c Copy) shardmap.ShardID {
	shards := f.state.ShardsOf(c.From)
	shard := shards[slices.IndexFunc(shards, func(s shardmap.ShardID) bool { return f.state.Owners()[s] == c.From })]
	f.mustOrder(topology.OrderMove{Shard: shard, To: c.Group})
	return shard
}

// fill makes the disk of a node report no free space.
func (f *slowFleet) fill(id raft.NodeID) { f.observed.Nodes[id-1].Disk.Free = 0 }

func runs(c Copy) bool   { return c.Wait == Runs }
func isHeld(c Copy) bool { return c.Held }
func isFor(u Urgency) func(Copy) bool {
	return func(c Copy) bool { return c.Urgency == u }
}

func copiesWhere(queue []Copy, conditions ...func(Copy) bool) []Copy {
	return slices.DeleteFunc(slices.Clone(queue), func(c Copy) bool {
		return slices.ContainsFunc(conditions, func(holds func(Copy) bool) bool { return !holds(c) })
	})
}

// nodesOfCopy returns the nodes that a running copy uses.
func (f *slowFleet) nodesOfCopy(c Copy) []raft.NodeID {
	if c.Kind == ReplicaCopy {
		return []raft.NodeID{f.leader(c.Group), c.Node}
	}
	return slices.Concat(nodesOf(f.members(c.From)), nodesOf(f.members(c.Group)))
}

// checkRepairsFirst checks that no repair waits for less urgent work, or shares a node with it.
func (f *slowFleet) checkRepairsFirst(queue []Copy) {
	f.t.Helper()
	incoming := make(map[raft.NodeID]int)
	for _, repair := range copiesWhere(queue, isFor(UrgencyRepair), runs) {
		incoming[repair.Node]++
		for _, c := range copiesWhere(queue, runs) {
			if nodes := f.nodesOfCopy(c); c.Urgency != UrgencyRepair && !c.Ending && len(subtractNodes(nodes, f.nodesOfCopy(repair))) < len(nodes) {
				f.t.Fatalf("%+v shares a node with the repair %+v", c, repair)
			}
		}
	}
	for _, c := range copiesWhere(queue, isFor(UrgencyRepair)) {
		if incoming[c.Node] > incomingMax || (c.Wait.holds() && incoming[c.WaitNode] < incomingMax) {
			f.t.Fatalf("the repair %+v waits for %q, and the nodes receive %v repairs", c, c.WaitText(), incoming)
		}
	}
}

func TestRepairsDisplaceADrain(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 24 /* groups */)
	f.mustOrder(topology.DrainNode{Node: 6})
	if drains := copiesWhere(f.rest(), isFor(UrgencyDrain), runs); len(drains) < 4 {
		t.Fatalf("only %+v run", drains)
	}
	f.lose(5)
	queue := f.rest()
	if repairs := copiesWhere(queue, isFor(UrgencyRepair)); len(repairs) != f.groupsOn(5) || repairs[0].CopiesLeft != 2 {
		t.Errorf("node 5 had %d replicas, and the repairs are %+v", f.groupsOn(5), repairs)
	}
	if len(copiesWhere(queue, isFor(UrgencyDrain), isHeld)) == 0 {
		t.Errorf("no copy of the drain is held in %+v", queue)
	}
	f.finishAll(f.checkRepairsFirst)
	if left := f.groupsOn(5) + f.groupsOn(6); left > 0 {
		t.Errorf("%d replicas are left on the lost and the drained node", left)
	}
}

// groupsOn counts the data groups that have a replica on a node.
func (f *slowFleet) groupsOn(node raft.NodeID) int {
	return len(slices.DeleteFunc(slices.Clone(f.state.DataGroups()), func(g topology.Group) bool { return !g.HasMember(node) }))
}

func TestRepairsDisplaceShardMoves(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 6 /* groups */)
	f.addGroups(1)
	f.rest()
	f.lose(6)
	queue := f.rest()
	f.checkRepairsFirst(queue)
	if len(copiesWhere(queue, isHeld)) == 0 {
		t.Errorf("no move is held in %+v", queue[:10])
	}
}

func TestTheFewestCopiesAreRepairedFirst(t *testing.T) {
	f := newSlowFleet(t, 7 /* nodes */, 5 /* replicas */, 28 /* groups */)
	f.lose(7)
	f.rest()
	f.lose(6)
	f.finishAll(func(queue []Copy) {
		for _, waiting := range copiesWhere(queue, isFor(UrgencyRepair), func(c Copy) bool { return !runs(c) }) {
			for _, c := range copiesWhere(queue, runs) {
				if c.Node == waiting.WaitNode && c.CopiesLeft > waiting.CopiesLeft {
					t.Fatalf("%+v waits for %+v", waiting, c)
				}
			}
		}
	})
}

// A group needs no second learner for a repair if it has one for a drain, even if that one is held.
func TestARepairTakesOverTheHeldCopyOfItsGroup(t *testing.T) {
	f := newSlowFleet(t, 5 /* nodes */, 3 /* replicas */, 1 /* groups */)
	voters := nodesOf(f.members(2))
	f.mustOrder(topology.DrainNode{Node: voters[0]})
	f.rest()
	f.mustOrder(topology.PauseMoves{})
	drain := f.rest()[0]
	f.lose(voters[1])
	queue := f.rest()
	if len(queue) != 2 || !drain.Held || queue[0].Urgency != UrgencyRepair || queue[0].Replica != drain.Replica || !runs(queue[0]) || queue[1].Wait != WaitsForResume {
		t.Fatalf("the drain was %+v, and the queue is %+v", drain, queue)
	}
	f.finish(queue[0])
	f.rest()
	if got, want := nodesOf(f.members(2)), slices.Sorted(slices.Values([]raft.NodeID{voters[0], voters[2], drain.Node})); !slices.Equal(got, want) {
		t.Errorf("the group is on %v, want %v", got, want)
	}
}

func TestARepairEndsBesideAHeldCopyOfItsGroup(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 1 /* groups */)
	voters := nodesOf(f.members(2))
	f.mustOrder(topology.DrainNode{Node: voters[0]})
	f.mustOrder(topology.DrainNode{Node: voters[1]})
	f.rest()
	f.mustOrder(topology.PauseMoves{})
	f.lose(voters[1])
	before := f.rest()
	f.finish(before[0])
	after := f.rest()
	if len(after) != 1 || after[0].Replica != before[1].Replica || !after[0].Held || slices.Contains(nodesOf(f.members(2)), voters[1]) {
		t.Errorf("the queue was %+v and is %+v, and the members are %s", before, after, topology.MembersText(f.members(2)))
	}
}

func TestARepairEndsBesideARunningCopyOfItsGroup(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 1 /* groups */)
	voters := nodesOf(f.members(2))
	f.mustOrder(topology.DrainNode{Node: voters[0]})
	f.mustOrder(topology.DrainNode{Node: voters[1]})
	f.rest()
	f.lose(voters[1])
	f.finish(f.rest()[0])
	// The queue releases the drain when the repair has caught up. That can happen before the repair becomes a voter.
	f.mustOrder(topology.Commit{Operations: []topology.Operation{{Body: topology.HoldCopies{Replicas: f.state.Holds.Replicas}}}})
	if f.rest(); slices.Contains(nodesOf(f.members(2)), voters[1]) {
		t.Errorf("the members are %s, want the lost one to be replaced", topology.MembersText(f.members(2)))
	}
}

func TestAnOrderDisplacesBalancing(t *testing.T) {
	f := newSlowFleet(t, 3 /* nodes */, 3 /* replicas */, 1 /* groups */)
	f.addGroups(1)
	running := copiesWhere(f.rest(), runs)
	if len(running) != topology.MovesPerGroup || len(f.state.MovingShards()) != topology.MovesMax {
		t.Fatalf("%d of %d moves run", len(running), len(f.state.MovingShards()))
	}
	shard := f.orderBeside(running[0])
	queue := f.rest()
	held := copiesWhere(queue, isHeld)
	if queue[0].Shard != shard || !runs(queue[0]) || len(held) != 1 || held[0].Move != running[1].Move || held[0].Wait != WaitsForGroupLimit {
		t.Fatalf("after the order for shard %d, the queue begins with %+v", shard, queue[:4])
	}
	f.finish(queue[0])
	if again := copiesWhere(f.rest(), runs); !slices.Equal(again, running) {
		t.Errorf("after the order, %+v run, want %+v again", again, running)
	}
}

func TestAnOrderedReplicaDisplacesADrain(t *testing.T) {
	f := newSlowFleet(t, 4 /* nodes */, 3 /* replicas */, 8 /* groups */)
	f.join(machine{"a", 4, 100 * gb})
	f.mustOrder(topology.DrainNode{Node: 4})
	onNewNode := func(c Copy) bool { return c.Node == 5 }
	if drains := copiesWhere(f.rest(), onNewNode, runs); len(drains) != incomingMax {
		t.Fatalf("the new node receives %+v", drains)
	}
	g := f.state.Groups[slices.IndexFunc(f.state.Groups, func(g topology.Group) bool { return g.ID != raft.ConfigGroup && !g.HasMember(4) })]
	f.mustOrder(topology.MoveReplica{Group: g.ID, From: g.Members[0].Node, To: 5})
	queue := copiesWhere(f.rest(), onNewNode)
	if len(queue) != 3 || queue[0].Group != g.ID || queue[0].Urgency != UrgencyOrder || !runs(queue[0]) || !runs(queue[1]) || !queue[2].Held {
		t.Fatalf("after the order for group %d, the new node has the copies %+v", g.ID, queue)
	}
	f.mustOrder(topology.PauseMoves{})
	if order := f.rest()[0]; !order.Held {
		t.Errorf("during the pause, the order is %+v", order)
	}
}

func TestNothingHoldsAMoveThatIsEnding(t *testing.T) {
	f := newSlowFleet(t, 4 /* nodes */, 3 /* replicas */, 1 /* groups */)
	f.addGroups(1)
	running := copiesWhere(f.rest(), runs, func(c Copy) bool { return c.Kind == ShardCopy })
	f.ending = []topology.OperationID{running[0].Move}
	f.mustOrder(topology.ReportMove{Move: running[1].Move, State: topology.MoveServed, Bytes: -1})
	f.orderBeside(running[0])
	if order := f.rest()[0]; order.Wait != WaitsForGroupLimit {
		t.Errorf("the order is %+v, want it to wait for the two moves", order)
	}
	f.lose(nodesOf(f.members(2))[2])
	if f.rest(); len(f.state.Holds.Moves) > 0 {
		t.Errorf("a repair holds the moves %v", f.state.Holds.Moves)
	}
	f.mustOrder(topology.PauseMoves{})
	if f.rest(); !slices.Equal(f.state.Holds.Moves, []topology.OperationID{running[1].Move}) {
		t.Errorf("a pause holds the moves %v, want only the one that is being verified", f.state.Holds.Moves)
	}
}

func TestAFullDiskHoldsUpNoOtherMove(t *testing.T) {
	f := newSlowFleet(t, 3 /* nodes */, 1 /* replicas */, 3 /* groups */)
	shards := f.state.ShardsOf(2)
	for _, shard := range shards[:topology.MovesPerGroup+1] {
		f.mustOrder(topology.OrderMove{Shard: shard, To: 3})
	}
	stuck := copiesWhere(f.rest(), runs)
	f.fill(f.members(3)[0].Node)
	for _, c := range stuck {
		f.mustOrder(topology.StallMove{Move: c.Move, Stalled: true})
	}
	f.mustOrder(topology.Commit{Operations: []topology.Operation{{Body: topology.Reassign{Config: f.state.Config().Num, Shards: []topology.Reassigned{{Shard: shards[9], To: 4}}}}}})
	for _, c := range f.rest() {
		if want := map[raft.GroupID]Wait{3: WaitsForDisk, 4: Runs}[c.Group]; c.Kind == ShardCopy && c.Wait != want {
			t.Errorf("%+v waits for %q", c, c.WaitText())
		}
	}
}

func TestARepairLeavesAFullDisk(t *testing.T) {
	f := newSlowFleet(t, 5 /* nodes */, 3 /* replicas */, 1 /* groups */)
	f.lose(nodesOf(f.members(2))[2])
	first := f.rest()[0]
	f.fill(first.Node)
	if second := f.rest()[0]; second.Node == first.Node || !runs(second) {
		t.Errorf("the repair was %+v, and is %+v", first, second)
	}
}

func TestARepairTakesTheRoomOfADrain(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 2 /* groups */)
	// Only the new node has room, and only for one of the groups.
	f.join(machine{"a", 4, 8 * gb})
	f.mustOrder(topology.DrainNode{Node: nodesOf(f.members(2))[0]})
	for id := range raft.NodeID(6) {
		f.observed.Nodes[id].Disk.Free = 2 * gb
	}
	if drain := f.rest()[0]; drain.Group != 2 || drain.Node != 7 {
		t.Fatalf("the drain is %+v", drain)
	}
	f.lose(nodesOf(f.members(3))[0])
	if queue := f.rest(); queue[0].Group != 3 || queue[0].Node != 7 || !runs(queue[0]) || queue[1].Wait != WaitsForDisk || queue[1].Started {
		t.Errorf("the queue is %+v", queue)
	}
}

func TestARepairTakesTheRoomThatADrainHasFilled(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 2 /* groups */)
	f.join(machine{"a", 4, 8 * gb})
	f.mustOrder(topology.DrainNode{Node: nodesOf(f.members(2))[0]})
	for id := range raft.NodeID(6) {
		f.observed.Nodes[id].Disk.Free = 2 * gb
	}
	drain := f.rest()[0]
	f.received = map[raft.ReplicaKey]int64{{Group: drain.Group, Replica: drain.Replica}: 4 * gb}
	f.mustOrder(topology.PauseMoves{})
	f.lose(nodesOf(f.members(3))[0])
	// If the repair does not fit even without the drain's learner, that learner stays.
	f.observed.Nodes[6].Disk.Free -= 3 * gb
	if queue := f.rest(); queue[0].Wait != WaitsForDisk || queue[1].Replica != drain.Replica {
		t.Fatalf("with too small a disk, the queue is %+v", queue)
	}
	f.observed.Nodes[6].Disk.Free += 3 * gb
	if queue := f.rest(); queue[0].Group != 3 || queue[0].Node != 7 || !runs(queue[0]) || queue[1].Started {
		t.Errorf("the queue is %+v", queue)
	}
}

func TestARepairTakesTheRoomOfAMove(t *testing.T) {
	for name, test := range map[string]struct {
		// missing is how many bytes the repair lacks on the only node that could take it, if no shard moved there.
		missing int64
		// received is how much the move has fetched, of total bytes before compression.
		received, total int64
		// isCancelled is true if an operator cancels the move while it yields.
		yields, isCancelled bool
	}{
		"the repair fits without the move": {yields: true},
		"it fits without what was copied":  {missing: 1 << 20, received: 1 << 30, total: 1 << 30, yields: true},
		"what was copied is compressed":    {missing: 1 << 20, received: 1 << 20, total: 1 << 50},
		"it never fits":                    {missing: 1 << 20},
		"the move is also cancelled":       {yields: true, isCancelled: true},
	} {
		f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 2 /* groups */)
		shard, target := f.state.ShardsOf(2)[0], nodesOf(f.members(3))[0]
		f.mustOrder(topology.OrderMove{Shard: shard, To: 3})
		move := f.rest()[0]
		f.imports = []topology.ObservedImport{{Move: move.Move, ReceivedBytes: test.received, TotalBytes: test.total}}
		for id := range raft.NodeID(6) {
			f.observed.Nodes[id].Disk.Free = 2 * gb
		}
		disk := &f.observed.Nodes[target-1].Disk
		for l := layoutOf(f.state, f.input()); l.nodeUse(target).spareBytes < l.bytesOf(2)-test.missing; l = layoutOf(f.state, f.input()) {
			disk.Free += uint64(l.bytesOf(2) - test.missing - l.nodeUse(target).spareBytes)
		}
		f.lose(nodesOf(f.members(2))[0])
		f.rest()
		if m, _ := f.state.Move(move.Move); m.Cancel != test.yields {
			t.Fatalf("%s: the move is %+v", name, m)
		}
		if !test.yields {
			continue
		}
		if test.isCancelled {
			f.mustOrder(topology.CancelMove{Move: move.Move})
		}
		f.finish(move)
		disk.Free += 2 * uint64(test.received)
		queue := f.rest()
		if repair := queue[0]; repair.Urgency != UrgencyRepair || repair.Node != target || !runs(repair) {
			t.Errorf("%s: the repair is %+v", name, repair)
		}
		isOrder := func(c Copy) bool { return c.Shard == shard && c.Urgency == UrgencyOrder && !runs(c) }
		if slices.ContainsFunc(queue, isOrder) == test.isCancelled {
			t.Errorf("%s: the queue is %+v", name, queue)
		}
	}
}

func TestMoreReplicasWeakenNoZone(t *testing.T) {
	initCmd := topology.Init{Shards: 1024, Replicas: 3, Groups: 1}
	f := &slowFleet{fleet: newFleet(t, initCmd, gb, machinesInZones("abcabc")), caughtUp: make(map[raft.ReplicaKey]bool), copiesMax: 1}
	f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 5})
	first := f.rest()[0]
	// The pause keeps the second learner from being added.
	f.mustOrder(topology.PauseMoves{})
	f.finish(first)
	f.rest()
	voters := func() int {
		return len(slices.DeleteFunc(slices.Clone(f.members(2)), func(m shardmap.Member) bool { return m.Learner }))
	}
	if voters() != 3 {
		t.Fatalf("during the pause the members are %s", topology.MembersText(f.members(2)))
	}
	f.mustOrder(topology.CancelAllMoves{})
	if f.rest(); len(f.members(2)) != 3 {
		t.Fatalf("after a cancellation the members are %s", topology.MembersText(f.members(2)))
	}
	f.mustOrder(topology.ResumeMoves{})
	f.finishAll(func([]Copy) {})
	if voters() != 5 {
		t.Errorf("in the end the members are %s", topology.MembersText(f.members(2)))
	}
}

func TestARepairWaitsForNoOtherLearner(t *testing.T) {
	for name, fail := range map[string]func(*slowFleet, shardmap.Member){
		"lost":    func(f *slowFleet, m shardmap.Member) { f.lose(m.Node) },
		"damaged": func(f *slowFleet, m shardmap.Member) { f.damage(2, topology.ReplaceAfterDefault, m) },
	} {
		for ready := range 2 {
			f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 1 /* groups */)
			voters := f.members(2)
			f.mustOrder(topology.DrainNodes{Nodes: nodesOf(voters[:2])})
			before := f.rest()
			f.finish(before[ready])
			f.rest()
			fail(f, voters[0])
			after := f.rest()
			if len(after) != 1 || after[0].Replica != before[1-ready].Replica || slices.Contains(f.members(2), voters[0]) {
				t.Errorf("%s voter: the queue was %+v and is %+v, and the members are %s", name, before, after, topology.MembersText(f.members(2)))
			}
		}
	}
}

func TestAnOrderedReplicaBecomesTheRepairOfADamagedOne(t *testing.T) {
	f := newSlowFleet(t, 5 /* nodes */, 3 /* replicas */, 1 /* groups */)
	from, free := f.members(2)[0], subtractNodes([]raft.NodeID{1, 2, 3, 4, 5}, nodesOf(f.members(2)))
	f.mustOrder(topology.MoveReplica{Group: 2, From: from.Node, To: free[0]})
	order := f.rest()[0]
	f.mustOrder(topology.PauseMoves{})
	f.rest()
	f.damage(2, topology.ReplaceAfterDefault, from)
	if c := f.rest()[0]; c.Urgency != UrgencyRepair || c.CopiesLeft != 2 || c.Replica != order.Replica || !runs(c) {
		t.Fatalf("the order was %+v, and is %+v", order, c)
	}
	f.fill(free[0])
	if c := f.rest()[0]; c.Urgency != UrgencyRepair || c.Node != free[1] || !runs(c) {
		t.Errorf("with a full disk on node %d, the repair is %+v", free[0], c)
	}
}

// orderShards orders the shards to move to a group.
func (f *slowFleet) orderShards(shards []shardmap.ShardID, to raft.GroupID) {
	var order topology.MoveShards
	for _, shard := range shards {
		order.Shards = append(order.Shards, topology.Reassigned{Shard: shard, To: to})
	}
	f.mustOrder(order)
}

// stall marks the running moves as stalled.
func (f *slowFleet) stall() {
	for _, c := range copiesWhere(f.rest(), runs) {
		f.mustOrder(topology.StallMove{Move: c.Move, Stalled: true})
	}
}

func TestALongOrderHoldsUpNoOtherGroups(t *testing.T) {
	for _, isStalled := range []bool{false, true} {
		f := newSlowFleet(t, 3 /* nodes */, 3 /* replicas */, 4 /* groups */)
		f.mustOrder(topology.Set{Name: topology.SettingBalancing})
		f.orderShards(f.state.ShardsOf(2)[:200], 3)
		if f.rest(); isStalled {
			f.stall()
		}
		f.orderShards(f.state.ShardsOf(4)[:10], 5)
		later := copiesWhere(f.rest(), func(c Copy) bool { return c.Group == 5 && c.Move != 0 })
		if len(copiesWhere(later, runs)) != topology.MovesPerGroup || (isStalled && len(later) != 10) {
			t.Errorf("stalled: %v; the later order has the moves %+v", isStalled, later)
		}
	}
}

func TestAnOrderDisplacesStalledBalancing(t *testing.T) {
	f := newSlowFleet(t, 3 /* nodes */, 3 /* replicas */, 2 /* groups */)
	f.addGroups(1)
	f.stall()
	from := f.rest()[0].From
	staying := slices.DeleteFunc(f.state.ShardsOf(from), func(s shardmap.ShardID) bool { return f.state.Owners()[s] != from })
	f.orderShards(staying[:2], 2+3-from)
	if queue := f.rest(); len(copiesWhere(queue, isFor(UrgencyOrder), runs)) != 2 {
		t.Errorf("the queue begins with %+v", queue[:4])
	}
}

func TestReplicasThatAreOrderedAfterACancellationAreCopied(t *testing.T) {
	f := newSlowFleet(t, 5 /* nodes */, 3 /* replicas */, 1 /* groups */)
	// The second time, the order repeats the setting's value.
	for range 2 {
		f.mustOrder(topology.CancelAllMoves{})
		if running := copiesWhere(f.rest(), runs); len(running) > 0 {
			t.Fatalf("after the cancellation, %+v run", running)
		}
		f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 5})
		if queue := f.rest(); len(copiesWhere(queue, isFor(UrgencyOrder), runs)) != 2 {
			t.Fatalf("after the order, the queue is %+v", queue)
		}
	}
}

func TestTheNumberOfCopiesIsAnInput(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 12 /* groups */)
	f.mustOrder(topology.DrainNode{Node: 6})
	f.addGroups(4)
	for _, f.copiesMax = range []uint64{3, 9, 1} {
		running := copiesWhere(f.rest(), runs)
		if len(running) != int(f.copiesMax) || running[0].Urgency != UrgencyDrain {
			t.Errorf("with a limit of %d, %+v run", f.copiesMax, running)
		}
	}
	f.lose(5)
	queue := f.rest()
	f.checkRepairsFirst(queue)
	if running := copiesWhere(queue, runs); len(running) < 2 || len(copiesWhere(running, isFor(UrgencyRepair))) < len(running) {
		t.Errorf("%+v run, want several repairs and nothing else", running)
	}
}

func TestAPauseHoldsAllButRepairs(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 6 /* groups */)
	f.mustOrder(topology.DrainNode{Node: 6})
	f.addGroups(1)
	before := copiesWhere(f.rest(), runs)
	f.mustOrder(topology.PauseMoves{})
	f.join(machines(2, "a", 4, 100*gb)...)
	if queue := f.rest(); len(copiesWhere(queue, runs)) > 0 || len(copiesWhere(queue, func(c Copy) bool { return c.Started })) != len(before) {
		t.Fatalf("during the pause, the queue begins with %+v", queue[:10])
	}
	f.mustOrder(topology.ResumeMoves{})
	if after := copiesWhere(f.rest(), runs); len(copiesWhere(before, func(c Copy) bool { return !slices.Contains(after, c) })) > 0 {
		t.Fatalf("%+v ran before the pause, and %+v after it", before, after)
	}
	f.mustOrder(topology.PauseMoves{})
	f.lose(5)
	if running := copiesWhere(f.rest(), runs); len(running) == 0 || len(copiesWhere(running, isFor(UrgencyRepair))) < len(running) {
		t.Errorf("%+v run, want repairs and nothing else", running)
	}
}

func TestALearnerThatIsCatchingUpRunsDuringAPause(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 6 /* groups */)
	f.mustOrder(topology.DrainNode{Node: 6})
	learner := copiesWhere(f.rest(), runs)[0]
	f.mustOrder(topology.PauseMoves{})
	f.rest()
	f.catchingUp = raft.ReplicaKey{Group: learner.Group, Replica: learner.Replica}
	if running := copiesWhere(f.rest(), runs); len(running) != 1 || running[0].Group != learner.Group {
		t.Fatalf("%+v run, want only the learner of group %d", running, learner.Group)
	}
	f.catchingUp = raft.ReplicaKey{}
	if running := copiesWhere(f.rest(), runs); len(running) > 0 {
		t.Errorf("%+v run, although the learner needs a snapshot again", running)
	}
}

func TestCancelledCopiesStayCancelled(t *testing.T) {
	f := newSlowFleet(t, 4 /* nodes */, 3 /* replicas */, 8 /* groups */)
	f.join(machines(2, "a", 4, 100*gb)...)
	f.rest()
	f.mustOrder(topology.DrainNode{Node: 4})
	f.mustOrder(topology.Set{Name: topology.SettingGroups, Number: 1})
	f.rest()
	f.mustOrder(topology.CancelAllMoves{})
	for _, m := range f.state.MovingShards() {
		f.mustOrder(topology.ReportMove{Move: m.ID, State: topology.MoveCancelled, Bytes: -1})
	}
	config, queue := f.state.Config().Num, f.rest()
	isCancelled := func(c Copy) bool { return c.Wait == WaitsForCancellation && !c.Started }
	if len(queue) == 0 || len(copiesWhere(queue, isCancelled)) < len(queue) || f.state.MembershipsChanging() || f.state.Config().Num != config {
		t.Fatalf("after the cancellation, the queue is %+v", queue)
	}
	f.mustOrder(topology.OrderMove{Shard: f.state.ShardsOf(2)[0], To: 3})
	f.mustOrder(topology.DrainNode{Node: 4})
	if queue = f.rest(); !runs(queue[0]) || len(copiesWhere(queue, isFor(UrgencyDrain), runs)) == 0 {
		t.Errorf("after new orders, the queue is %+v", queue)
	}
}

// A new leader of the config group has no reports at first. It must not release or start anything because of that.
func TestMissingReportsChangeNoCopy(t *testing.T) {
	f := newSlowFleet(t, 6 /* nodes */, 3 /* replicas */, 24 /* groups */)
	f.mustOrder(topology.DrainNode{Node: 6})
	f.addGroups(1)
	f.rest()
	f.lose(5)
	f.rest()
	o := f.input()
	o.Groups = o.Groups[:1]
	if planned := Plan(f.state, o); len(planned) > 0 {
		t.Errorf("without reports, the plan is %+v", planned)
	}
}

func TestTheQueueInAnyHistory(t *testing.T) { queueInHistories(t, 0, 5) }

// In this history, a node gets a learner while several of its other replicas are about to leave.
func TestALearnerIsNotAddedAndRemovedForever(t *testing.T) { queueInHistories(t, 58, 1) }

// queueInHistories checks that after any events the planner comes to rest with the repairs first, and that all copies
// end once nothing holds them back.
func queueInHistories(t *testing.T, firstSeed, histories uint64) {
	for seed := firstSeed; seed < firstSeed+histories; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			initCmd := topology.Init{Shards: 64, Replicas: 3, Groups: 8, AutoGroups: seed%2 == 0}
			zones := []string{"a", "ab", "abc"}[seed%3]
			f := &slowFleet{fleet: newFleet(t, initCmd, 10*gb, machines(6, zones, 4, 100*gb)), caughtUp: make(map[raft.ReplicaKey]bool)}
			lost := raft.NodeID(1 + rng.IntN(6))
			for i, lossAt := 0, rng.IntN(20); i < 30; i++ {
				if i == lossAt {
					f.lose(lost)
				}
				f.drawEvent(rng, zones)
				f.checkRepairsFirst(f.rest())
			}
			f.join(machines(3, zones, 4, 100*gb)...)
			f.mustOrder(topology.ResumeMoves{})
			f.mustOrder(topology.RemoveNode{Node: lost})
			f.finishAll(f.checkRepairsFirst)
			for _, n := range f.state.Nodes {
				if n.State != shardmap.NodeUp && f.groupsOn(n.ID) > 0 {
					t.Errorf("node %d is %v, and still has replicas", n.ID, n.State)
				}
			}
		})
	}
}

// drawEvent lets some copies end, or gives an order, which may be refused.
func (f *slowFleet) drawEvent(rng *rand.Rand, zones string) {
	node := func() raft.NodeID { return raft.NodeID(1 + rng.IntN(len(f.state.Nodes))) }
	g := f.state.Groups[1+rng.IntN(len(f.state.Groups)-1)]
	orders := []topology.Command{
		topology.DrainNode{Node: node()}, topology.DrainNode{Node: node(), Back: true}, topology.PauseMoves{}, topology.ResumeMoves{}, topology.ResumeMoves{}, topology.CancelAllMoves{},
		topology.OrderMove{Shard: shardmap.ShardID(rng.IntN(len(f.state.Shards))), To: g.ID},
		topology.MoveReplica{Group: g.ID, From: g.Members[0].Node, To: node()},
	}
	switch roll := rng.IntN(len(orders) + 6); {
	case roll < len(orders):
		_ = f.order(orders[roll])
	case roll == len(orders):
		f.join(machine{string(zones[rng.IntN(len(zones))]), 4, 100 * gb})
	case roll == len(orders)+1:
		f.copiesMax = uint64(rng.IntN(6))
	default:
		f.finish(copiesWhere(f.rest(), runs, func(Copy) bool { return rng.IntN(2) == 0 })...)
	}
}

package planner

import (
	"cmp"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Queue returns all copies of shards and replicas that run or wait, the most urgent first. Each has the state that the
// next plan gives it. Queue depends on its arguments only.
//
// The queue omits two kinds of copies. The replicas of the config group never wait, because they are small and
// everything depends on them. A replica that moves only for balancing enters the queue when it starts, because the
// planner chooses it only then; [Predict] predicts those.
func Queue(s *topology.State, o topology.Observed) []Copy {
	if !s.Initialised() {
		return nil
	}
	return queueOf(s, o).copies
}

// queueOf returns the queue of the next plan.
func queueOf(s *topology.State, o topology.Observed) *copyQueue {
	p := newPlanner(s, o)
	if p.regroup() {
		// The new config is not committed yet, so the queue is still that of the current one.
		p = newPlanner(s, o)
		p.regrouping = true
	}
	p.planCopies()
	return p.queue
}

// Copy is an element of the queue: the move of a shard, or a new replica of a group.
type Copy struct {
	Kind    CopyKind
	Urgency Urgency
	// CopiesLeft is the number of working voters of the group, if the copy is a repair.
	CopiesLeft int
	// Bytes is the size of the shard or the group, or 0 if that is unknown.
	Bytes int64
	// Group receives the shard, or gets the replica.
	Group raft.GroupID

	// Shard, From and Move are set for a ShardCopy. Move is 0 until the move is recorded.
	Shard shardmap.ShardID
	From  raft.GroupID
	Move  topology.OperationID

	// Replica and Node are set for a ReplicaCopy. Replica is 0 until the learner is recorded, and Node is 0 until the
	// planner has chosen it.
	Replica raft.ReplicaID
	Node    raft.NodeID

	// Started is true if the nodes know of the copy, so that they may have a part of its data.
	Started bool
	// Held is true if the state has a mark that holds the copy. The mark follows the field Wait with the next plan.
	Held bool
	// Ending is true for a move that is past its first copy or is being cancelled, and for a learner that has caught up.
	// Nothing holds such a copy. During a pause, a move that is being verified does not count as ending.
	Ending bool
	// CatchingUp is true for a learner that gets log entries instead of a snapshot. Nothing can hold it, but it counts
	// toward the limits.
	CatchingUp bool

	// Wait is the reason why the copy does not run. It is Runs if the copy runs, or is about to.
	Wait Wait
	// WaitNode and WaitGroup are the node and the group that the reason concerns. Either may be 0.
	WaitNode  raft.NodeID
	WaitGroup raft.GroupID
}

// CopyKind says what is copied.
type CopyKind byte

// The kinds of copies.
const (
	ReplicaCopy CopyKind = iota
	ShardCopy
)

// Urgency says what a copy is for. A lower value is more urgent.
type Urgency byte

const (
	// UrgencyRepair is that of a replica that replaces a lost or damaged one.
	UrgencyRepair Urgency = iota
	// UrgencyOrder is that of a copy that an operator has asked for.
	UrgencyOrder
	// UrgencyDrain is that of a copy that empties a drained node, or a group that an operator removes.
	UrgencyDrain
	// UrgencyRelief is that of any other move that takes work off a node or a group that is or was hot.
	UrgencyRelief
	// UrgencyBalancing is that of all other copies.
	UrgencyBalancing
)

func (u Urgency) String() string {
	return [...]string{"repair", "order", "drain", "relief", "balancing"}[u]
}

// Wait is the reason why a copy does not run.
type Wait byte

const (
	// Runs means that the copy does not wait.
	Runs Wait = iota

	// WaitsForResume means that an operator has paused the copies.
	WaitsForResume
	// WaitsForCancellation means that an operator has cancelled the copy, and the cancellation still stands.
	WaitsForCancellation

	// WaitsForRepair means that a repair uses WaitNode.
	WaitsForRepair
	// WaitsForNodeLimit means that WaitNode takes part in as many copies as it may.
	WaitsForNodeLimit
	// WaitsForGroupLimit means that WaitGroup takes part in as many moves as it may.
	WaitsForGroupLimit
	// WaitsForClusterLimit means that the cluster runs as many copies as it may.
	WaitsForClusterLimit

	// WaitsForDisk means that WaitNode has no room, or if that is 0, that no node has.
	WaitsForDisk
	// WaitsForNode means that WaitNode does not respond, or if that is 0, that no node can take the replica.
	WaitsForNode
	// WaitsForMaintenance means that WaitNode is in maintenance.
	WaitsForMaintenance
	// WaitsForMajority means that WaitGroup cannot have a leader.
	WaitsForMajority
	// WaitsForChange means that WaitGroup is being created, or must first change its members.
	WaitsForChange
	// WaitsForRecovery means that WaitGroup is in doubt after a recovery, or has no whole replica.
	WaitsForRecovery
	// WaitsForStalledMove means that another move of WaitGroup makes no progress.
	WaitsForStalledMove

	// Only an Outlook has the following reasons; see Setbacks.

	// WaitsForPlanner means that the copy should begin, but does not.
	WaitsForPlanner
	// WaitsForProgress means that the copy has begun, but has stalled.
	WaitsForProgress
)

// IsByOperator reports whether a pause or a cancellation is the reason.
func (w Wait) IsByOperator() bool { return w == WaitsForResume || w == WaitsForCancellation }

// IsForTurn reports whether the copy waits only for copies that are before it in the queue.
func (w Wait) IsForTurn() bool { return w >= WaitsForRepair && w <= WaitsForClusterLimit }

// holds reports whether a started copy gets a mark for this reason. With any other reason it stands still by itself.
// It then continues at once when it can, and counts as stalled if that takes too long.
func (w Wait) holds() bool { return w.IsByOperator() || w.IsForTurn() }

// WaitText completes the words "waits for". It is empty if the copy runs.
func (c Copy) WaitText() string { return WaitOf(c).String() }

// WaitOf is like Copy.WaitText, for a text that people read.
func WaitOf(c Copy) phrase.Text {
	switch c.Wait {
	case WaitsForResume:
		return phrase.New("the end of the pause")
	case WaitsForCancellation:
		return phrase.New("the end of the cancellation")
	case WaitsForRepair:
		return phrase.New("a repair that uses node %d", phrase.Node(c.WaitNode))
	case WaitsForNodeLimit:
		if c.Kind == ShardCopy {
			return phrase.New("its turn: the groups of node %d have as many moves in this direction as its pace allows", phrase.Node(c.WaitNode))
		}
		return phrase.New("its turn: node %d receives %d replicas", phrase.Node(c.WaitNode), incomingMax)
	case WaitsForGroupLimit:
		return phrase.New("its turn: group %d has %d moves in this direction", c.WaitGroup, topology.MovesPerGroup)
	case WaitsForClusterLimit:
		return phrase.New("its turn: the cluster runs as many copies as it may")
	case WaitsForDisk:
		return topology.Choose(c.WaitNode == 0, phrase.New("free disk space on any node"), phrase.New("free disk space on node %d", phrase.Node(c.WaitNode)))
	case WaitsForNode:
		return topology.Choose(c.WaitNode == 0, phrase.New("a node that can take the replica"), phrase.New("node %d to respond", phrase.Node(c.WaitNode)))
	case WaitsForMaintenance:
		return phrase.New("the end of the maintenance of node %d", phrase.Node(c.WaitNode))
	case WaitsForMajority:
		return phrase.New("a majority of group %d", c.WaitGroup)
	case WaitsForChange:
		return phrase.New("a change of the members of group %d", c.WaitGroup)
	case WaitsForRecovery:
		return phrase.New("the recovery or repair of group %d", c.WaitGroup)
	case WaitsForStalledMove:
		return phrase.New("another move of group %d, which makes no progress", c.WaitGroup)
	case WaitsForPlanner:
		return phrase.New("the planner, which fails to start it (see `flotilla status`)")
	case WaitsForProgress:
		return phrase.New("the end of a stall (see `flotilla status`)")
	}
	return phrase.New("")
}

// blocker is what keeps a copy from running. The zero value means that nothing does.
type blocker struct {
	wait  Wait
	node  raft.NodeID
	group raft.GroupID
}

func (c *Copy) waitFor(o blocker) { c.Wait, c.WaitNode, c.WaitGroup = o.wait, o.node, o.group }

// compareCopies is the order of the queue. Among equally urgent copies, those that have come further go first, so that
// they never displace each other.
func compareCopies(a, b *Copy) int {
	if order := cmp.Or(cmp.Compare(a.Urgency, b.Urgency), cmp.Compare(a.CopiesLeft, b.CopiesLeft)); order != 0 {
		return order
	}
	return cmp.Or(cmp.Compare(b.stage(), a.stage()), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Move, b.Move),
		cmp.Compare(a.Shard, b.Shard), cmp.Compare(a.Group, b.Group), cmp.Compare(a.Replica, b.Replica))
}

// stage ranks how far a copy has come.
func (c *Copy) stage() int {
	switch {
	case c.Ending, c.CatchingUp:
		return 4
	case c.isRunning():
		return 3
	case c.Started:
		return 2
	case c.Move != 0:
		return 1
	}
	return 0
}

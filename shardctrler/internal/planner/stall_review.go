package planner

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// stallReview finds out for StallWatch why goals make no progress, so that operators are warned only of real stalls. A goal
// is something that the cluster has yet to do, such as moving a shard or replacing a replica. Waiting in the queue of
// transfers (copies) excuses a goal, but only while the transfers before it advance.
type stallReview struct {
	StallInput
	watch *StallWatch
	view  *clusterView
	// copies has the queue by goal. It omits learners that have caught up, because these wait for the others.
	copies map[GoalKey][]Copy
	// nodeAdvancedAt records when a group of each node last advanced. Node 0 stands for the whole cluster.
	nodeAdvancedAt map[raft.NodeID]time.Time
}

func newStallReview(in StallInput, w *StallWatch) *stallReview {
	r := &stallReview{StallInput: in, watch: w, view: &newPlanner(in.State, in.Observed).clusterView, copies: make(map[GoalKey][]Copy),
		nodeAdvancedAt: make(map[raft.NodeID]time.Time)}
	for _, c := range slices.Concat(r.view.blockedConfigOrder(), Queue(in.State, in.Observed)) {
		if c.Kind == ShardCopy || !c.Ending {
			r.copies[GoalOf(c)] = append(r.copies[GoalOf(c)], c)
		}
	}
	for id, at := range w.advancedAt {
		r.nodeAdvancedAt[0] = latest(r.nodeAdvancedAt[0], at)
		for _, m := range r.membersOf(id) {
			r.nodeAdvancedAt[m.Node] = latest(r.nodeAdvancedAt[m.Node], at)
		}
	}
	return r
}

func latest(a, b time.Time) time.Time { return topology.Choose(a.After(b), a, b) }

func (r *stallReview) membersOf(id raft.GroupID) []shardmap.Member {
	g, _ := r.State.Group(id)
	return g.Members
}

// excusedAt returns the last time at which a goal was held by an operator, or waited for something that advanced. It
// returns zero if there is none. Goals must come in the order of their kinds.
func (r *stallReview) excusedAt(goal Goal) (at time.Time) {
	copies := r.copies[goal.GoalKey]
	switch {
	case r.awaitsSnapshot(goal):
		at = r.watch.comparedAt
	case slices.ContainsFunc(copies, func(c Copy) bool { return c.Wait == Runs }):
	case len(copies) > 0:
		for _, c := range copies {
			at = latest(at, r.blockerAdvancedAt(c))
		}
	case goal.Kind == GoalReplicas && r.mayWaitForMaintenance(goal.Group):
		at = r.Now
	case goal.Kind == GoalRecovery:
		// A group stays in doubt until its moves have ended.
		at = r.watch.advancedAt[goal.Group]
	case r.view.pendingChanges >= changesMax:
		at = r.nodeAdvancedAt[0]
	}
	return at
}

// blockerAdvancedAt is like excusedAt, for a copy that waits.
func (r *stallReview) blockerAdvancedAt(c Copy) time.Time {
	switch c.Wait {
	case WaitsForResume, WaitsForCancellation, WaitsForMaintenance:
		return r.Now
	case WaitsForRepair, WaitsForNodeLimit, WaitsForClusterLimit, WaitsForDisk:
		// Other copies may free the disk.
		return r.nodeAdvancedAt[c.WaitNode]
	case WaitsForGroupLimit:
		return r.watch.advancedAt[c.WaitGroup]
	case WaitsForChange, WaitsForRecovery:
		at := r.watch.advancedAt[c.WaitGroup]
		if c.Kind == ReplicaCopy {
			return topology.Choose(r.view.pendingChanges >= changesMax, r.nodeAdvancedAt[0], at)
		}
		// The goals of the group may wait for their turn themselves.
		for kind := range GoalShard {
			if g := r.watch.goals[GoalKey{kind, uint64(c.WaitGroup)}]; g != nil && !g.hasEnded {
				at = latest(at, r.Now.Add(-g.history.Idle))
			}
		}
		return at
	}
	return time.Time{}
}

// mayWaitForMaintenance reports whether a maintenance can keep a group from changing its voters. The config group also
// waits for nodes that are not its members.
func (r *stallReview) mayWaitForMaintenance(id raft.GroupID) bool {
	g, _ := r.State.Group(id)
	return slices.ContainsFunc(r.State.Maintenances, func(m topology.Maintenance) bool {
		return id == raft.ConfigGroup || g.HasMember(m.Node)
	})
}

// causeOf returns why a goal has stalled, or an empty text if that is not known.
func (r *stallReview) causeOf(goal Goal, restarts int) phrase.Text {
	for _, id := range [...]raft.GroupID{goal.Group, goal.From} {
		if id != 0 && r.lacksMajority(id) {
			return phrase.New("most replicas of a group do not respond: bring their nodes back")
		}
	}
	copies := r.copies[goal.GoalKey]
	waiting := slices.IndexFunc(copies, func(c Copy) bool { return c.Wait != Runs })
	observed, hasLeader := r.view.observedGroup(goal.Group)
	voters, learners := splitMembers(observed.Members)
	silent := slices.IndexFunc(voters, func(m topology.ObservedMember) bool {
		return !r.view.observedNode(m.Node).Alive && r.view.keepsReplicas(m.Node)
	})
	pending, isPending := r.State.PendingFor(goal.Group)
	switch {
	case goal.Kind == GoalReplicas && r.awaitsSnapshot(goal):
		return phrase.New("the leader has not begun to send its snapshot: check the disks of the group's nodes")
	case r.Refused[goal.Group] && goal.Kind != GoalShard:
		return phrase.New("the config group refuses the planner's operation")
	case r.view.lacksIntact(goal.Group):
		return phrase.New("no replica is known to be whole")
	case restarts > restartsMax:
		return phrase.New("the copy keeps starting over: see `flotilla events`")
	case waiting >= 0:
		return phrase.New("it waits for %s", WaitOf(copies[waiting]))
	case slices.ContainsFunc(goal.Lost, r.view.keepsReplicas) && r.view.tooManyDown:
		return phrase.New("more than a third of the nodes are down, so it begins only when they have been down for %v",
			r.State.Policy.OutageWait())
	case slices.ContainsFunc(goal.Lost, r.view.keepsReplicas):
		return phrase.New("the planner counts replace-after from the last election in the config group")
	case !hasLeader:
		return phrase.New("no leader has reported")
	case isPending:
		return phrase.New("the operation %s does not end", pending.Body.Kind())
	case slices.ContainsFunc(copies, func(c Copy) bool { return c.Started }):
		return phrase.New("the copy has begun, but no data arrives: check the network and the disks")
	case goal.Kind == GoalReplicas && len(learners)+len(r.view.candidatesWithRoom(goal.Group, voters)) == 0 && len(goal.Lost)+len(goal.Drained) > 0:
		return phrase.New("it waits for %s", WaitOf(Copy{Wait: WaitsForNode}))
	case goal.Kind == GoalReplicas && silent >= 0 && ((len(learners) > 0 && r.view.mayVote(learners...)) || r.keepsNoMajority(observed.Members)):
		// The voters that would remain have no majority without it.
		return phrase.New("it waits for %s", WaitOf(Copy{Wait: WaitsForNode, WaitNode: voters[silent].Node}))
	case goal.Kind == GoalIntact:
		return phrase.New("no data arrives at the damaged replica: check the disk of its node")
	case goal.Kind != GoalReplicas && len(r.State.Doubts) > 0:
		return phrase.New("the shards of the recovered groups are not all accounted for")
	}
	return phrase.Text{}
}

// keepsNoMajority reports whether at most half of the members that are to stay respond.
func (r *stallReview) keepsNoMajority(members []topology.ObservedMember) bool {
	balance := 0
	for _, m := range members {
		if r.view.keepsReplicas(m.Node) {
			balance += topology.Choose(r.view.observedNode(m.Node).Alive, 1, -1)
		}
	}
	return balance <= 0
}

func (r *stallReview) lacksMajority(id raft.GroupID) bool {
	balance := 0
	for _, m := range r.membersOf(id) {
		if !m.Learner {
			balance += topology.Choose(r.view.observedNode(m.Node).Alive, 1, -1)
		}
	}
	return balance <= 0
}

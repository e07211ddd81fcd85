package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// clusterView answers the questions of a plan about nodes and groups. Its methods add nothing to the plan. Its layout
// includes the changes that have been planned so far.
type clusterView struct {
	state    *topology.State
	observed topology.Observed
	layout
	// liveCandidates has the nodes that are live (see isLive), sorted by ID.
	liveCandidates []CandidateNode
	// unfit has the nodes that lose their replicas because they keep failing.
	unfit map[raft.NodeID]bool
	// allReported is true if all live nodes have reported their disks and cores.
	allReported bool
	// tooManyDown is true if more than a third of the nodes are down, so that their replicas are replaced late.
	tooManyDown bool
	zoning      zoning
	// restarting has the nodes with data that are in maintenance, or silent but may return soon.
	restarting map[raft.NodeID]bool
}

// planner collects the operations of one plan.
type planner struct {
	clusterView

	operations []topology.Operation
	notes      Notes
	// queue is set by planCopies.
	queue *copyQueue
	loads *loadModel
	stepResults
}

// stepResults is what earlier steps of a plan pass on to later ones.
type stepResults struct {
	// pending has the groups with a pending or planned operation.
	pending map[raft.GroupID]bool
	// losesShards has the groups whose shards are leaving. A new replica of such a group would copy data needlessly.
	losesShards map[raft.GroupID]bool
	// newPreferred has the groups whose preferred leader this plan changes.
	newPreferred map[raft.GroupID]bool
	// expectedToLeave has, for each group, the nodes whose voters expectSwap has released.
	expectedToLeave map[raft.GroupID][]raft.NodeID
	// regrouping is true if groups may be about to change, so that balancing would copy data twice.
	regrouping bool
	// repairing is true if a group is being repaired.
	repairing bool
	// stableGroups has the groups that need no change.
	stableGroups []stableGroup
	// groupsWithoutRoom has the groups that lack a replica because no disk has room.
	groupsWithoutRoom []raft.GroupID
	// standIns has the nodes that should lead groups while their preferred leaders restart or are slow.
	standIns map[raft.GroupID]raft.NodeID
}

func newPlanner(s *topology.State, o topology.Observed) *planner {
	p := new(planner)
	p.clusterView = clusterView{state: s, observed: o, layout: layoutOf(s, o), allReported: true, tooManyDown: s.TooManyDown()}
	p.stepResults = stepResults{pending: groupsWithPending(s), losesShards: make(map[raft.GroupID]bool), newPreferred: make(map[raft.GroupID]bool)}
	p.expectedToLeave = make(map[raft.GroupID][]raft.NodeID)
	p.unfit = p.findUnfit()
	p.zoning = p.findZoning()
	p.zoning.leaderZone = s.Policy.LeaderZone
	p.restarting = p.findRestarting()
	for _, n := range s.Nodes {
		if n.State == shardmap.NodeUp && p.observedNode(n.ID).Alive && !p.unfit[n.ID] && !s.Maintenances.Has(n.ID) {
			p.liveCandidates = append(p.liveCandidates, CandidateNode{ID: n.ID, Zone: n.Zone, Load: p.nodeUse(n.ID).replicaCount})
			p.allReported = p.allReported && p.hasReported(n.ID)
		}
	}
	for _, g := range s.Groups {
		if _, hasLeader := p.observedGroup(g.ID); hasLeader {
			continue
		}
		for _, m := range p.groupUse(g.ID).members {
			if m.Learner {
				// A group without a leader cannot copy anything, so its learners must not count toward the node's limit
				// of copies.
				p.nodeUse(m.Node).incomingReplicas--
			}
		}
	}
	p.loads = p.newLoadModel()
	return p
}

// hasReported reports whether a node has sent everything that the planner needs to know about it.
func (view *clusterView) hasReported(id raft.NodeID) bool {
	return view.observedNode(id).Cores > 0
}

// mayBalance reports whether the plan may balance the cluster, in addition to repairing it.
func (view *clusterView) mayBalance() bool { return view.allReported && !view.state.Policy.Paused }

// isHeldBack reports whether an operator has paused or cancelled the copies.
func (view *clusterView) isHeldBack() bool {
	return view.state.Holds.Pause.IsOn() || view.state.Holds.Cancellation.IsOn()
}

// mayBalanceData is like mayBalance, for steps that copy data.
func (view *clusterView) mayBalanceData() bool { return view.mayBalance() && !view.isHeldBack() }

// hasRoom reports whether a node can take a replica of a group. A replica of the config group always fits, because
// it is small and everything else needs it. Replicas take precedence over shards that have not begun to move.
func (view *clusterView) hasRoom(node raft.NodeID, group raft.GroupID) bool {
	if group == raft.ConfigGroup {
		return true
	}
	return view.hasReported(node) && view.nodeUse(node).roomNow() >= max(1, view.bytesOf(group))
}

func (p *planner) warn(format string, args ...any) {
	p.notes.Warnings = append(p.notes.Warnings, fmt.Sprintf(format, args...))
}

func (p *planner) advise(format string, args ...any) {
	p.notes.Advice = append(p.notes.Advice, fmt.Sprintf(format, args...))
}

// add adds an operation to the plan, with a formatted reason.
func (p *planner) add(b topology.Body, format string, args ...any) {
	if id, onGroup := topology.GroupOfBody(b); onGroup {
		p.pending[id] = true
	}
	p.operations = append(p.operations, topology.Operation{Body: b, Reason: fmt.Sprintf(format, args...)})
}

// observedNode returns what is observed of a node.
func (view *clusterView) observedNode(id raft.NodeID) topology.ObservedNode {
	return observedNodeOf(&view.observed, id)
}

func (view *clusterView) observedGroup(id raft.GroupID) (topology.ObservedGroup, bool) {
	return view.observed.Group(id)
}

// candidatesOf returns the nodes of members.
func (view *clusterView) candidatesOf(members []topology.ObservedMember) []CandidateNode {
	candidates := make([]CandidateNode, 0, len(members))
	for _, m := range members {
		candidates = append(candidates, CandidateNode{ID: m.Node, Zone: view.zoneOf(m)})
	}
	return candidates
}

func (view *clusterView) zoneOf(m topology.ObservedMember) string { return view.nodeUse(m.Node).zone }

// isLive reports whether a node is up, responds, and is neither unfit nor in maintenance.
func (view *clusterView) isLive(id raft.NodeID) bool {
	_, found := slices.BinarySearchFunc(view.liveCandidates, id, func(s CandidateNode, id raft.NodeID) int { return cmp.Compare(s.ID, id) })
	return found
}

// ConfigReplicasMin is the number of voters with which the config group survives the loss
// of a node.
const ConfigReplicasMin = 3

// configSizes are the sizes that the config group grows to if there are enough nodes.
var configSizes = [...]int{ConfigReplicasMin, 5}

// nextConfigSize returns the next size of the config group, given the numbers of its voters and of live nodes. It
// returns 0 if the group does not grow.
func nextConfigSize(voters, liveNodes int) int {
	for _, size := range configSizes {
		if voters < size {
			if liveNodes < size {
				return 0
			}
			return size
		}
	}
	return 0
}

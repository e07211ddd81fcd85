package planner

import (
	"cmp"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// leaderBalancer chooses a leader for each of a set of groups, so that all nodes lead the same number of groups per
// core. It changes no membership, and as few leaders as it can.
type leaderBalancer struct {
	// groups holds the nodes that could lead each group. The field leaders has the chosen node at the same index, or 0.
	groups  [][]raft.NodeID
	leaders []raft.NodeID
	// ledCounts is how many groups each node leads. The caller may also count groups here that it does not pass to the
	// method add, because their leaders must stay. A hot group counts several times.
	ledCounts map[raft.NodeID]float64
	cores     func(raft.NodeID) float64
	// mayPass says whether a node has room for the group with some index, and onPass learns of each new leader.
	mayPass func(group int, to raft.NodeID) bool
	onPass  func(group int, to raft.NodeID)
}

func newLeaderBalancer(cores func(raft.NodeID) float64) *leaderBalancer {
	return &leaderBalancer{ledCounts: make(map[raft.NodeID]float64), cores: cores,
		mayPass: func(int, raft.NodeID) bool { return true }, onPass: func(int, raft.NodeID) {}}
}

// add adds a group with its current leader. A leader that is not among the given nodes will be replaced.
func (lb *leaderBalancer) add(nodes []raft.NodeID, leader raft.NodeID) {
	if slices.Contains(nodes, leader) {
		lb.ledCounts[leader]++
	} else {
		leader = 0
	}
	lb.groups = append(lb.groups, nodes)
	lb.leaders = append(lb.leaders, leader)
}

// assignLeaderless gives each group without a leader the candidate that leads the fewest groups per core.
func (lb *leaderBalancer) assignLeaderless() {
	for g, nodes := range lb.groups {
		if lb.leaders[g] == 0 {
			nodes = topology.GoodNodesOrAll(nodes, func(n raft.NodeID) bool { return lb.mayPass(g, n) })
			lb.leaders[g] = slices.MinFunc(nodes, func(a, b raft.NodeID) int {
				return cmp.Or(cmp.Compare(lb.loadIfTaking(a), lb.loadIfTaking(b)), cmp.Compare(a, b))
			})
			lb.ledCounts[lb.leaders[g]]++
			lb.onPass(g, lb.leaders[g])
		}
	}
}

// leadMargin keeps leaderships from moving back and forth. Between equal nodes, a leadership moves only if their counts
// of led groups differ by more than 1.5, which is twice the margin. Hot groups make these counts fractional. After a
// leadership has moved, a count must change by at least one whole group before the leadership moves back.
const leadMargin = 0.75

// loadIfTaking and loadIfGiving measure how busy a node is. A node may pass a leadership to another if its
// loadIfGiving is above the other's loadIfTaking. A node that leads nothing accepts from any node.
func (lb *leaderBalancer) loadIfTaking(n raft.NodeID) float64 {
	if lb.ledCounts[n] == 0 {
		return 0
	}
	return (lb.ledCounts[n] + leadMargin) / lb.cores(n)
}

func (lb *leaderBalancer) loadIfGiving(n raft.NodeID) float64 {
	return (lb.ledCounts[n] - leadMargin) / lb.cores(n)
}

// balance passes leaderships from the busiest nodes to less busy ones, through a chain of groups if necessary: node A
// passes one group to node B, which passes another to node C. When no such chain is left, the assignment is optimal.
func (lb *leaderBalancer) balance() {
	// byLeader holds the sorted indexes of the groups that each node leads.
	byLeader := make(map[raft.NodeID][]int)
	for g, leader := range lb.leaders {
		byLeader[leader] = append(byLeader[leader], g)
	}
	for lb.improve(byLeader) {
	}
}

// improve passes one leadership on, over the shortest chain of groups. It reports whether there was a chain.
func (lb *leaderBalancer) improve(byLeader map[raft.NodeID][]int) bool {
	givers := slices.DeleteFunc(slices.Collect(maps.Keys(byLeader)), func(n raft.NodeID) bool { return lb.ledCounts[n] < 2 })
	slices.SortFunc(givers, func(a, b raft.NodeID) int {
		return cmp.Or(cmp.Compare(lb.loadIfGiving(b), lb.loadIfGiving(a)), cmp.Compare(a, b))
	})
	// reachedVia records the group through which each node was reached. Nodes that the search from a busier node has
	// already visited need not be searched again.
	reachedVia := make(map[raft.NodeID]int)
	for _, from := range givers {
		if _, searched := reachedVia[from]; searched {
			continue
		}
		reachedVia[from] = -1
		for queue := []raft.NodeID{from}; len(queue) > 0; queue = queue[1:] {
			if lb.loadIfTaking(queue[0]) < lb.loadIfGiving(from) {
				lb.passAlongChain(from, queue[0], reachedVia, byLeader)
				return true
			}
			for _, g := range byLeader[queue[0]] {
				for _, next := range lb.groups[g] {
					if _, seen := reachedVia[next]; !seen && lb.mayPass(g, next) {
						reachedVia[next] = g
						queue = append(queue, next)
					}
				}
			}
		}
	}
	return false
}

// passAlongChain moves a leadership along the chain that the method improve has found.
func (lb *leaderBalancer) passAlongChain(from, to raft.NodeID, reachedVia map[raft.NodeID]int, byLeader map[raft.NodeID][]int) {
	lb.ledCounts[from]--
	lb.ledCounts[to]++
	for node := to; node != from; {
		g := reachedVia[node]
		previousLeader := lb.leaders[g]
		lb.leaders[g] = node
		lb.onPass(g, node)
		byLeader[previousLeader] = slices.DeleteFunc(byLeader[previousLeader], func(group int) bool { return group == g })
		i, _ := slices.BinarySearch(byLeader[node], g)
		byLeader[node] = slices.Insert(byLeader[node], i, g)
		node = previousLeader
	}
}

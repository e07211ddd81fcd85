package topology

import (
	"cmp"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// leaderBalancer chooses a leader for each of a set of groups, so that all nodes lead the same number of groups per
// core. It stays within the memberships, and changes few leaders.
type leaderBalancer struct {
	// groups holds the nodes that could lead each group.
	groups  [][]raft.NodeID
	leaders []raft.NodeID
	// led is how many groups each node leads, including groups that were not added. A hot group counts several
	// times.
	led   map[raft.NodeID]float64
	cores func(raft.NodeID) float64
}

func newLeaderBalancer(cores func(raft.NodeID) float64) *leaderBalancer {
	return &leaderBalancer{led: make(map[raft.NodeID]float64), cores: cores}
}

// add adds a group with its current leader. A leader that is not among nodes will be replaced.
func (e *leaderBalancer) add(nodes []raft.NodeID, leader raft.NodeID) {
	if slices.Contains(nodes, leader) {
		e.led[leader]++
	} else {
		leader = 0
	}
	e.groups = append(e.groups, nodes)
	e.leaders = append(e.leaders, leader)
}

// fill gives each group without a leader the candidate that leads the fewest groups.
func (e *leaderBalancer) fill() {
	for g, nodes := range e.groups {
		if e.leaders[g] == 0 {
			e.leaders[g] = slices.MinFunc(nodes, func(a, b raft.NodeID) int {
				return cmp.Or(cmp.Compare(e.loadIfTaking(a), e.loadIfTaking(b)), cmp.Compare(a, b))
			})
			e.led[e.leaders[g]]++
		}
	}
}

// leadMargin is a hysteresis. Between equal nodes, a leadership moves only if one of them leads over 1.5 groups
// more than the other. It moves back only if the load of a hot group changes by the load of a whole group.
const leadMargin = 0.75

// loadIfTaking and loadIfGiving measure how busy a node is. A node may pass a leadership to another if its
// loadIfGiving is above the other's loadIfTaking. A node that leads nothing accepts from any node.
func (e *leaderBalancer) loadIfTaking(n raft.NodeID) float64 {
	if e.led[n] == 0 {
		return 0
	}
	return (e.led[n] + leadMargin) / e.cores(n)
}

func (e *leaderBalancer) loadIfGiving(n raft.NodeID) float64 {
	return (e.led[n] - leadMargin) / e.cores(n)
}

// balance passes leaderships from the busiest nodes to less busy ones, through a chain of groups if necessary. When
// no such chain is left, the assignment is optimal.
func (e *leaderBalancer) balance() {
	// byLeader holds the sorted indexes of the groups that each node leads.
	byLeader := make(map[raft.NodeID][]int)
	for g, leader := range e.leaders {
		byLeader[leader] = append(byLeader[leader], g)
	}
	for e.improve(byLeader) {
	}
}

// improve passes one leadership on, over the shortest chain of groups. It reports whether there was a chain.
func (e *leaderBalancer) improve(byLeader map[raft.NodeID][]int) bool {
	givers := slices.DeleteFunc(slices.Collect(maps.Keys(byLeader)), func(n raft.NodeID) bool { return e.led[n] < 2 })
	slices.SortFunc(givers, func(a, b raft.NodeID) int {
		return cmp.Or(cmp.Compare(e.loadIfGiving(b), e.loadIfGiving(a)), cmp.Compare(a, b))
	})
	// through records the group through which each node was reached. Nodes that the search from a busier node has
	// already visited need not be searched again.
	through := make(map[raft.NodeID]int)
	for _, from := range givers {
		if _, searched := through[from]; searched {
			continue
		}
		through[from] = -1
		for queue := []raft.NodeID{from}; len(queue) > 0; queue = queue[1:] {
			if e.loadIfTaking(queue[0]) < e.loadIfGiving(from) {
				e.pass(from, queue[0], through, byLeader)
				return true
			}
			for _, g := range byLeader[queue[0]] {
				for _, next := range e.groups[g] {
					if _, seen := through[next]; !seen {
						through[next] = g
						queue = append(queue, next)
					}
				}
			}
		}
	}
	return false
}

// pass moves a leadership along the chain that improve has found.
func (e *leaderBalancer) pass(from, to raft.NodeID, through map[raft.NodeID]int, byLeader map[raft.NodeID][]int) {
	e.led[from]--
	e.led[to]++
	for at := to; at != from; {
		g := through[at]
		before := e.leaders[g]
		e.leaders[g] = at
		byLeader[before] = slices.DeleteFunc(byLeader[before], func(led int) bool { return led == g })
		i, _ := slices.BinarySearch(byLeader[at], g)
		byLeader[at] = slices.Insert(byLeader[at], i, g)
		at = before
	}
}

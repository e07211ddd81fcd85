package topology

import (
	"cmp"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// election chooses a leader for each of some groups, so that the nodes lead equally many for each core, as far
// as the memberships allow and with few changes.
type election struct {
	groups  [][]raft.NodeID // the nodes that could lead each group
	leaders []raft.NodeID
	// led is how many groups each node leads. It includes groups that take no part; a hot one counts several
	// times.
	led   map[raft.NodeID]float64
	cores func(raft.NodeID) float64
}

func newElection(cores func(raft.NodeID) float64) *election {
	return &election{led: make(map[raft.NodeID]float64), cores: cores}
}

// add adds a group with its present leader. If that is not among the nodes, it will be replaced.
func (e *election) add(nodes []raft.NodeID, leader raft.NodeID) {
	if slices.Contains(nodes, leader) {
		e.led[leader]++
	} else {
		leader = 0
	}
	e.groups, e.leaders = append(e.groups, nodes), append(e.leaders, leader)
}

// fill gives each group without a leader the one that leads least.
func (e *election) fill() {
	for g, nodes := range e.groups {
		if e.leaders[g] == 0 {
			e.leaders[g] = slices.MinFunc(nodes, func(a, b raft.NodeID) int {
				return cmp.Or(cmp.Compare(e.taking(a), e.taking(b)), cmp.Compare(a, b))
			})
			e.led[e.leaders[g]]++
		}
	}
}

// leadMargin makes equal nodes pass a leadership on only if one leads more than 1.5 groups more. After that,
// the load of a hot group must change by a whole group's before it is passed back.
const leadMargin = 0.75

// taking and giving say how busy a node is. One may pass a leadership to another if its giving is above the
// other's taking. A node that leads nothing takes from any.
func (e *election) taking(n raft.NodeID) float64 {
	if e.led[n] == 0 {
		return 0
	}
	return (e.led[n] + leadMargin) / e.cores(n)
}

func (e *election) giving(n raft.NodeID) float64 { return (e.led[n] - leadMargin) / e.cores(n) }

// even lets the busiest nodes pass leaderships on, over other groups if necessary, as long as they can reach a
// node that is less busy. If there is no such path, no choice is more even.
func (e *election) even() {
	by := make(map[raft.NodeID][]int) // the groups of each leader, ascending
	for g, leader := range e.leaders {
		by[leader] = append(by[leader], g)
	}
	for e.improve(by) {
	}
}

// improve passes one leadership on, over the shortest chain of groups. It reports whether there was a chain.
func (e *election) improve(by map[raft.NodeID][]int) bool {
	givers := slices.DeleteFunc(slices.Collect(maps.Keys(by)), func(n raft.NodeID) bool { return e.led[n] < 2 })
	slices.SortFunc(givers, func(a, b raft.NodeID) int { return cmp.Or(cmp.Compare(e.giving(b), e.giving(a)), cmp.Compare(a, b)) })
	// The group by which each node was reached. What a busier node has searched in vain need not be searched again.
	through := make(map[raft.NodeID]int)
	for _, from := range givers {
		if _, searched := through[from]; searched {
			continue
		}
		through[from] = -1
		for queue := []raft.NodeID{from}; len(queue) > 0; queue = queue[1:] {
			if e.taking(queue[0]) < e.giving(from) {
				e.pass(from, queue[0], through, by)
				return true
			}
			for _, g := range by[queue[0]] {
				for _, next := range e.groups[g] {
					if _, seen := through[next]; !seen {
						through[next], queue = g, append(queue, next)
					}
				}
			}
		}
	}
	return false
}

// pass moves a leadership along the chain that improve has found.
func (e *election) pass(from, to raft.NodeID, through map[raft.NodeID]int, by map[raft.NodeID][]int) {
	e.led[from]--
	e.led[to]++
	for at := to; at != from; {
		g := through[at]
		before := e.leaders[g]
		e.leaders[g] = at
		by[before] = slices.DeleteFunc(by[before], func(led int) bool { return led == g })
		i, _ := slices.BinarySearch(by[at], g)
		by[at] = slices.Insert(by[at], i, g)
		at = before
	}
}

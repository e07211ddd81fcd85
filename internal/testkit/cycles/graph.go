package cycles

import (
	"container/heap"
	"slices"
)

// reason is why a transaction comes before another one.
type reason uint8

const (
	// reasonAuxiliary marks an edge from an auxiliary node; see graph. It has no reason of its own, and only continues
	// the edge that led into that node.
	reasonAuxiliary reason = iota
	// reasonOverwrites (ww) means that the second transaction wrote a later version.
	reasonOverwrites
	// reasonReads (wr) means that the second transaction read what the first wrote.
	reasonReads
	// reasonMisses (rw) means that the first transaction did not read what the second wrote.
	reasonMisses
	// reasonFollows means that the first transaction had ended when the second began, or precedes it in a pipeline.
	reasonFollows
)

// edgeWeights are chosen so that the cheapest cycle is the one that violates the weakest isolation level.
var edgeWeights = [...]int64{reasonAuxiliary: 0, reasonOverwrites: 1, reasonReads: 1e4, reasonMisses: 1e8, reasonFollows: 1e12}

// edge leads to a node that comes later. key is the index of the object that causes the dependency, and position is
// the offset or version in that object.
type edge struct {
	to       int32
	reason   reason
	key      int32
	position int64
}

// graph is an adjacency list. Its first nodes are the transactions, and the others are auxiliary. An auxiliary node
// stands for a point in time, or for the appends to a list that no read has seen.
type graph [][]edge

func (g *graph) addNode() int32 {
	*g = append(*g, nil)
	return int32(len(*g) - 1)
}

func (g graph) add(from int32, e edge) {
	if from != e.to {
		g[from] = append(g[from], e)
	}
}

// cyclicComponent returns a strongly connected component with more than one node, or nil if there are no cycles. It
// is Tarjan's algorithm, without recursion.
func (g graph) cyclicComponent() []int32 {
	var (
		nextNumber int32 = 1
		// number is each node's position in the search, or 0 if it has not been reached yet.
		number = make([]int32, len(g))
		// lowest is the lowest number that is reachable from each node.
		lowest = make([]int32, len(g))
		// edgesFollowed counts the edges of each node that have been followed.
		edgesFollowed = make([]int, len(g))
		path          []int32
		// stack holds the reached nodes whose component is not complete.
		stack     []int32
		isOnStack = make([]bool, len(g))
	)
	enter := func(n int32) {
		number[n], lowest[n], isOnStack[n] = nextNumber, nextNumber, true
		nextNumber++
		path = append(path, n)
		stack = append(stack, n)
	}
	for root := range g {
		if number[root] == 0 {
			enter(int32(root))
		}
		for len(path) > 0 {
			n := path[len(path)-1]
			if edgesFollowed[n] < len(g[n]) {
				to := g[n][edgesFollowed[n]].to
				edgesFollowed[n]++
				if number[to] == 0 {
					enter(to)
				} else if isOnStack[to] {
					lowest[n] = min(lowest[n], number[to])
				}
				continue
			}
			path = path[:len(path)-1]
			if len(path) > 0 {
				parent := path[len(path)-1]
				lowest[parent] = min(lowest[parent], lowest[n])
			}
			if lowest[n] == number[n] {
				start := len(stack) - 1
				for stack[start] != n {
					start--
				}
				if len(stack)-start > 1 {
					return stack[start:]
				}
				stack = stack[:start]
				isOnStack[n] = false
			}
		}
	}
	return nil
}

// step is an edge with its source node.
type step struct {
	from int32
	edge
}

// startsMax limits the nodes of a component from which cycles are searched.
const startsMax = 300

// cheapestCycle returns the cheapest cycle through any of the first startsMax nodes of a strongly connected component.
func (g graph) cheapestCycle(component []int32) (best []step) {
	inComponent := make(map[int32]bool, len(component))
	for _, n := range component {
		inComponent[n] = true
	}
	var bestCost int64
	for _, start := range component[:min(len(component), startsMax)] {
		if steps, cost := g.cheapestCycleThrough(start, inComponent); best == nil || cost < bestCost {
			best, bestCost = steps, cost
		}
	}
	return best
}

// cheapestCycleThrough returns the cheapest cycle through a node (Dijkstra).
func (g graph) cheapestCycleThrough(start int32, inComponent map[int32]bool) ([]step, int64) {
	stepInto := make(map[int32]step)
	costs := make(map[int32]int64)
	queue := reachedHeap{{start, 0}}
	for len(queue) > 0 {
		r := heap.Pop(&queue).(reachedNode)
		if r.node == start && r.cost > 0 {
			break
		}
		if r.cost > costs[r.node] {
			continue
		}
		for _, e := range g[r.node] {
			cost := r.cost + edgeWeights[e.reason]
			if knownCost, ok := costs[e.to]; inComponent[e.to] && (!ok || cost < knownCost) {
				costs[e.to], stepInto[e.to] = cost, step{r.node, e}
				heap.Push(&queue, reachedNode{e.to, cost})
			}
		}
	}
	var steps []step
	for node := start; ; {
		s := stepInto[node]
		steps = append(steps, s)
		node = s.from
		if node == start {
			slices.Reverse(steps)
			return steps, costs[start]
		}
	}
}

// reachedNode is a node with the cost of the path to it.
type reachedNode struct {
	node int32
	cost int64
}

type reachedHeap []reachedNode

func (h reachedHeap) Len() int           { return len(h) }
func (h reachedHeap) Less(i, j int) bool { return h[i].cost < h[j].cost }
func (h reachedHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *reachedHeap) Push(x any)        { *h = append(*h, x.(reachedNode)) }
func (h *reachedHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

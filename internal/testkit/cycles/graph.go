package cycles

import (
	"container/heap"
	"slices"
)

// reason is why a transaction comes before another one.
type reason uint8

const (
	never      reason = iota // of a step that belongs to another one
	overwrites               // ww: the second wrote a later version
	reads                    // wr: the second read what the first wrote
	misses                   // rw: the first did not read what the second wrote
	follows                  // the first had ended when the second began
)

// weights make the cheapest cycle the one that breaks the weakest promise.
var weights = [...]int64{never: 0, overwrites: 1, reads: 1e4, misses: 1e8, follows: 1e12}

// edge leads to a node that comes later. key and at say what it is about.
type edge struct {
	to  int32
	why reason
	key int32
	at  int64
}

// graph has the transactions as its first nodes. Further ones are points in time between them.
type graph [][]edge

func (g *graph) node() int32 {
	*g = append(*g, nil)
	return int32(len(*g) - 1)
}

func (g graph) add(from int32, e edge) {
	if from != e.to {
		g[from] = append(g[from], e)
	}
}

// knot returns nodes that can all reach each other, or nil if there are no cycles. It is Tarjan's
// algorithm for strongly connected components, without recursion.
func (g graph) knot() []int32 {
	var (
		next   int32 = 1
		number       = make([]int32, len(g)) // in the order of the search; 0 if not reached yet
		lowest       = make([]int32, len(g)) // number that is reached from the node
		done         = make([]int, len(g))   // edges that were followed
		path   []int32
		open   []int32 // reached nodes whose component is not complete
		isOpen = make([]bool, len(g))
	)
	enter := func(n int32) {
		number[n], lowest[n], isOpen[n] = next, next, true
		next++
		path, open = append(path, n), append(open, n)
	}
	for root := range g {
		if number[root] == 0 {
			enter(int32(root))
		}
		for len(path) > 0 {
			n := path[len(path)-1]
			if done[n] < len(g[n]) {
				to := g[n][done[n]].to
				done[n]++
				if number[to] == 0 {
					enter(to)
				} else if isOpen[to] {
					lowest[n] = min(lowest[n], number[to])
				}
				continue
			}
			path = path[:len(path)-1]
			if len(path) > 0 {
				before := path[len(path)-1]
				lowest[before] = min(lowest[before], lowest[n])
			}
			if lowest[n] == number[n] {
				at := len(open) - 1
				for open[at] != n {
					at--
				}
				if len(open)-at > 1 {
					return open[at:]
				}
				open, isOpen[n] = open[:at], false
			}
		}
	}
	return nil
}

// step is an edge with its beginning.
type step struct {
	from int32
	edge
}

// startsMost limits the nodes of a knot through which cycles are compared.
const startsMost = 300

// cycle returns the cheapest cycle in a knot.
func (g graph) cycle(knot []int32) (best []step) {
	within := make(map[int32]bool, len(knot))
	for _, n := range knot {
		within[n] = true
	}
	var cheapest int64
	for _, start := range knot[:min(len(knot), startsMost)] {
		if steps, cost := g.through(start, within); best == nil || cost < cheapest {
			best, cheapest = steps, cost
		}
	}
	return best
}

// through returns the cheapest cycle through a node (Dijkstra).
func (g graph) through(start int32, within map[int32]bool) ([]step, int64) {
	into := make(map[int32]step)
	costs := make(map[int32]int64)
	queue := reachedHeap{{start, 0}}
	for len(queue) > 0 {
		r := heap.Pop(&queue).(reached)
		if r.node == start && r.cost > 0 {
			break
		}
		if r.cost > costs[r.node] {
			continue
		}
		for _, e := range g[r.node] {
			cost := r.cost + weights[e.why]
			if known, ok := costs[e.to]; within[e.to] && (!ok || cost < known) {
				costs[e.to], into[e.to] = cost, step{r.node, e}
				heap.Push(&queue, reached{e.to, cost})
			}
		}
	}
	var steps []step
	for at := start; ; {
		s := into[at]
		steps = append(steps, s)
		at = s.from
		if at == start {
			slices.Reverse(steps)
			return steps, costs[start]
		}
	}
}

// reached is a node and what the way to it costs.
type reached struct {
	node int32
	cost int64
}

type reachedHeap []reached

func (h reachedHeap) Len() int           { return len(h) }
func (h reachedHeap) Less(i, j int) bool { return h[i].cost < h[j].cost }
func (h reachedHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *reachedHeap) Push(x any)        { *h = append(*h, x.(reached)) }
func (h *reachedHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

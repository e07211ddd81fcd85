package client

import (
	"math"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// scanRequestsMax limits the concurrent requests of a scan.
	scanRequestsMax = 64
	// pageCost is about the processor time of a page. A page that takes longer waits for the network or a disk.
	pageCost = time.Millisecond
	// If slowPagesMax pages in a row take slowFactor times as long as the fastest, they come from another node or from the disk.
	// A smaller change must not count, because a wider window makes pages slower too.
	slowPagesMax = 8
	slowFactor   = 16
)

// scanWindow runs the requests of a scan in order, and limits how many are in flight. With all that it allows, a long scan
// would take all processors of a small cluster, and other requests would queue behind its pages. So the window narrows while
// nodes report other requests, to the processors that they offer. A fixed rate would not do: unlike a window, it does not
// fall when the processors become scarce.
type scanWindow struct {
	// nodeCount is the number of nodes that share the scan's work.
	nodeCount int
	// workers counts the goroutines.
	workers sync.WaitGroup

	mu      sync.Mutex // mu guards the fields below.
	queue   []func()
	running int
	// narrowed is the size of the window, or 0 before the first call of observe.
	narrowed int
	groups   map[raft.GroupID]groupPace
}

// groupPace is what the responses of one group have shown.
type groupPace struct {
	// fastest is the time of its quickest page. slowPages counts the much slower ones at the end.
	fastest   time.Duration
	slowPages int
	// millicores is the last flotillav1.Response.ScanMillicores.
	millicores uint32
}

func (g groupPace) after(took time.Duration, millicores uint32) groupPace {
	switch isSlow := took > slowFactor*g.fastest; {
	case g.fastest == 0, isSlow && g.slowPages+1 == slowPagesMax:
		return groupPace{fastest: took, millicores: millicores}
	case isSlow:
		return groupPace{fastest: g.fastest, slowPages: g.slowPages + 1, millicores: millicores}
	}
	return groupPace{fastest: min(took, g.fastest), millicores: millicores}
}

// start calls request on another goroutine, once the window has room.
func (w *scanWindow) start(request func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue = append(w.queue, request)
	w.addWorkers()
}

func (w *scanWindow) size() int {
	if w.narrowed == 0 {
		return scanRequestsMax
	}
	return w.narrowed
}

func (w *scanWindow) addWorkers() {
	for len(w.queue) > 0 && w.running < w.size() {
		w.running++
		first := w.pop()
		w.workers.Go(func() {
			for request := first; request != nil; request = w.next() {
				request()
			}
		})
	}
}

func (w *scanWindow) pop() (request func()) {
	request, w.queue[0], w.queue = w.queue[0], nil, w.queue[1:]
	return request
}

// next returns the next request of a worker, or nil if the worker has to end.
func (w *scanWindow) next() func() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) == 0 || w.running > w.size() {
		w.running--
		return nil
	}
	return w.pop()
}

// observe takes the time and the ScanMillicores of a response.
func (w *scanWindow) observe(group raft.GroupID, took time.Duration, millicores uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.groups == nil {
		w.groups = make(map[raft.GroupID]groupPace)
	}
	w.groups[group] = w.groups[group].after(took, millicores)

	roundTrip, fewest := pageCost, uint32(math.MaxUint32)
	for _, g := range w.groups {
		roundTrip = max(roundTrip, g.fastest)
		if g.millicores > 0 {
			fewest = min(fewest, g.millicores)
		}
	}
	cores := float64(w.nodeCount) * float64(fewest) / 1000
	w.narrowed = int(min(max(cores*float64(roundTrip/pageCost), 1), scanRequestsMax))
	w.addWorkers()
}

package userlimit

import (
	"container/heap"
	"container/list"
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

const (
	// WaitMax limits the wait of a request whose client will send it again, or may have left.
	WaitMax = 2 * time.Second
	// burstsPerSecond sets the capacity of the bucket to the rate of a quarter second.
	burstsPerSecond = 4
	// Pipelines get their commands in portions, so that these still share requests and syncs of the log. One portion for
	// each waiting connection takes a fifth of a second, or less if there are fewer than portionsMin.
	roundsPerSecond = 5
	portionsMin     = 10
	// pauseMin keeps a high rate from waking a goroutine for each command.
	pauseMin = time.Millisecond
	// A user's waiting requests may take 1/waitingShare of the memory for connections and watches: a 32nd of the node's.
	waitingShare = 8
)

// turns enforces one user's rate of commands with a token bucket. While the bucket is empty, the user's connections (seats)
// wait in a fair queue: the one that has run the fewest commands gets the next turn.
type turns struct {
	// rate is 0 without a limit. Changing it requires mu.
	rate atomic.Int64

	// mu guards the fields below, and the flows of the user's seats.
	mu     sync.Mutex
	bucket bucket
	// laterSteps and advances limit the requests that skip the queue: those of TryTakeForLaterStep and TryTakeAhead.
	laterSteps, advances bucket
	// waiting has the flows with waiters.
	waiting      flowHeap
	waitingBytes int
	// clock is the queue's virtual time, counted in commands. A flow that was idle starts there, one command after the start
	// of the latest turn. So a stream of new connections cannot starve the old ones.
	clock    int64
	arrivals uint64
	// wake signals a change to the goroutine of serve. It is nil while none runs.
	wake chan struct{}
}

// flow is the state that fair queueing keeps for a seat.
type flow struct {
	waiters list.List
	served  int64
	// arrival orders flows that have been served equally.
	arrival uint64
	// index is the position in turns.waiting.
	index int
	// keepsPlace is true from a refusal until the next turn. Otherwise a client that retries would never reach the
	// front of a queue that is longer than its patience.
	keepsPlace bool
}

// Request is work that needs a turn.
type Request struct {
	Commands int
	// Bytes is the memory that the request occupies while it waits.
	Bytes int
	// Patience limits the wait. Zero means unlimited.
	Patience time.Duration
	// IsCleanUp is true if a refusal would leave something blocked, such as a lock. If the request cannot wait any
	// longer, it runs ahead of its turn; see Seat.TryTakeAhead.
	IsCleanUp bool
}

type waiter struct {
	Request
	seat     *Seat
	done     func(error)
	queuedAt time.Time
	// timer is nil if the patience is unlimited.
	timer *time.Timer
	// element is nil once the waiter has left its flow.
	element *list.Element
}

func capacityOf(rate int) int { return max(rate/burstsPerSecond, 1) }

// Burst returns the number of commands up to which a request causes no debt.
func (s *Seat) Burst() int {
	if rate := int(s.user.turns.rate.Load()); rate != 0 {
		return capacityOf(rate)
	}
	return math.MaxInt
}

// Portion returns how many commands of a pipeline should share a turn.
func (s *Seat) Portion() int {
	t := &s.user.turns
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(int(t.rate.Load())/roundsPerSecond/max(len(t.waiting), portionsMin), 1)
}

// lock locks t, refills the bucket, and returns the rate.
func (t *turns) lock() (rate int) {
	t.mu.Lock()
	rate = int(t.rate.Load())
	t.bucket.refill(time.Now(), rate)
	return rate
}

func (t *turns) setRate(rate int) {
	if t.rate.Load() == int64(rate) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rate.Store(int64(rate))
	t.bucket, t.laterSteps, t.advances = bucket{}, bucket{}, bucket{}
	wakeup.Send(t.wake)
}

// TryTake reports whether commands may run at once, and charges them if so. If not, the caller uses Wait or Enqueue.
func (s *Seat) TryTake(commands int) bool {
	if !s.IsLimited() {
		return true
	}
	if s.exceededLimit.Load() != 0 {
		return false
	}
	t := &s.user.turns
	rate := t.lock()
	defer t.mu.Unlock()
	if rate != 0 && (t.wake != nil || t.bucket.delay(commands, capacityOf(rate), rate) > 0) {
		return false
	}
	t.bucket.take(commands)
	return true
}

// GiveBack returns the charge for commands that have not run, such as those that were redirected.
func (s *Seat) GiveBack(commands int) {
	if commands <= 0 {
		return
	}
	t := &s.user.turns
	t.lock()
	defer t.mu.Unlock()
	t.bucket.giveBack(commands)
	s.flow.served -= int64(commands)
	if s.flow.waiters.Len() > 0 {
		heap.Fix(&t.waiting, s.flow.index)
	}
	wakeup.Send(t.wake)
}

// Wait waits for a turn. After an error, the request must not run. The wait ends with ctx.
func (s *Seat) Wait(ctx context.Context, r Request) error {
	result := make(chan error, 1)
	endWait := s.Enqueue(r, func(err error) { result <- err })
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		endWait()
		return <-result
	}
}

// Enqueue is like Wait, but passes the result to the function done, perhaps before it returns. That function must not
// block. For the requests that get their turn, it is called in their order. The function endWait has the same effect as
// the end of the request's patience.
func (s *Seat) Enqueue(r Request, done func(error)) (endWait func()) {
	w := &waiter{Request: r, seat: s, done: done, queuedAt: time.Now()}
	if err := s.Claim(); err != nil {
		done(err)
	} else if !s.user.turns.push(w) {
		done(w.refusal())
	}
	return w.refuse
}

// reserve takes the memory of a waiting request, and reports whether there is any. Clean-ups may use twice as much.
func (t *turns) reserve(w *waiter) bool {
	bytesMax := admit.StandingLimitOf(w.seat.owner) / waitingShare
	if w.IsCleanUp {
		bytesMax *= 2
	}
	isWithinShare := len(t.waiting) == 0 || t.waitingBytes+w.Bytes <= bytesMax
	return isWithinShare && w.seat.owner.Reserve(w.Bytes) == nil
}

// push returns false if the waiting requests take too much memory.
func (t *turns) push(w *waiter) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if w.Bytes > 0 && !t.reserve(w) {
		return false
	}
	t.waitingBytes += w.Bytes
	f := &w.seat.flow
	w.element = f.waiters.PushBack(w)
	if f.waiters.Len() == 1 {
		if !f.keepsPlace {
			t.arrivals++
			f.served, f.arrival = max(f.served, t.clock), t.arrivals
		}
		heap.Push(&t.waiting, f)
	}
	admit.BeginLimitWait(w.seat.owner)
	if w.Patience > 0 {
		w.timer = time.AfterFunc(w.Patience, w.refuse)
	}
	if t.wake == nil {
		t.wake = make(chan struct{}, 1)
		go t.serve(t.wake)
	} else if t.waiting[0] == f && f.waiters.Len() == 1 {
		wakeup.Send(t.wake)
	}
	return true
}

// remove ends a wait. The caller must call w.done after it has released the lock.
func (t *turns) remove(w *waiter) {
	f := &w.seat.flow
	f.waiters.Remove(w.element)
	w.element = nil
	if w.timer != nil {
		w.timer.Stop()
	}
	t.waitingBytes -= w.Bytes
	if w.Bytes > 0 {
		w.seat.owner.Release(w.Bytes)
	}
	if f.waiters.Len() == 0 {
		heap.Remove(&t.waiting, f.index)
	} else {
		heap.Fix(&t.waiting, f.index)
	}
	waited := time.Since(w.queuedAt)
	admit.EndLimitWait(w.seat.owner, waited)
	w.seat.user.tally.Load().waitedNs.Add(int64(waited))
}

// refuse ends the wait without a turn, unless it has ended.
func (w *waiter) refuse() {
	t := &w.seat.user.turns
	t.mu.Lock()
	isWaiting := w.element != nil
	if isWaiting {
		t.remove(w)
		w.seat.flow.keepsPlace = true
		wakeup.Send(t.wake)
	}
	t.mu.Unlock()
	if isWaiting {
		w.done(w.refusal())
	}
}

// refusal records that the request is refused, and returns its error. It returns nil for a clean-up that may run anyway.
func (w *waiter) refusal() error {
	if w.IsCleanUp && w.seat.TryTakeAhead(w.Commands) {
		return nil
	}
	u := w.seat.user
	w.seat.CountRefusal(w.Commands)
	return fmt.Errorf("user %q sends too many commands to this node: its limit is %d a second (see flotilla user set --max-rate)",
		u.name, u.turns.rate.Load())
}

// CountRefusal counts commands that are refused because of the rate. The errors of Wait and Enqueue are counted already.
func (s *Seat) CountRefusal(commands int) {
	admit.CountLimitRefusal(s.owner)
	s.user.tally.Load().refusedCommands.Add(int64(commands))
}

func (s *Seat) refuseWaiters() {
	t := &s.user.turns
	var waiters []*waiter
	t.mu.Lock()
	for e := s.flow.waiters.Front(); e != nil; e = e.Next() {
		waiters = append(waiters, e.Value.(*waiter))
	}
	t.mu.Unlock()
	for _, w := range waiters {
		w.refuse()
	}
}

// serve gives the waiters their turns. It ends when none is left.
func (t *turns) serve(wake <-chan struct{}) {
	timer := time.NewTimer(WaitMax)
	defer timer.Stop()
	for {
		switch w, delay := t.next(); {
		case w != nil:
			w.done(nil)
		case delay == 0:
			return
		default:
			timer.Reset(max(delay, pauseMin))
			select {
			case <-timer.C:
			case <-wake:
			}
		}
	}
}

// next removes and charges the waiter whose turn has come. Otherwise it returns the time until then, or zero if nobody
// waits.
func (t *turns) next() (_ *waiter, delay time.Duration) {
	rate := t.lock()
	defer t.mu.Unlock()
	if len(t.waiting) == 0 {
		t.wake = nil
		return nil, 0
	}
	f := t.waiting[0]
	w := f.waiters.Front().Value.(*waiter)
	if rate != 0 {
		if delay := t.bucket.delay(w.Commands, capacityOf(rate), rate); delay > 0 {
			return nil, delay
		}
		t.bucket.take(w.Commands)
	}
	// A flow that has kept its place may be far behind. It gets one turn for that, and does not catch up.
	f.served, f.keepsPlace = max(f.served, t.clock-1), false
	t.clock = max(t.clock, f.served+int64(min(w.Commands, 1)))
	f.served += int64(w.Commands)
	t.remove(w)
	return w, 0
}

// flowHeap implements heap.Interface. The flow that has been served least is first.
type flowHeap []*flow

func (h flowHeap) Len() int { return len(h) }

func (h flowHeap) Less(i, j int) bool {
	if h[i].served != h[j].served {
		return h[i].served < h[j].served
	}
	return h[i].arrival < h[j].arrival
}

func (h flowHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *flowHeap) Push(x any) {
	f := x.(*flow)
	f.index = len(*h)
	*h = append(*h, f)
}

func (h *flowHeap) Pop() any {
	last := len(*h) - 1
	f := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return f
}

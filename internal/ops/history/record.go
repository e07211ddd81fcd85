package history

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
)

// Plan describes a linearizability test. Record runs its clients against a few shared keys, and returns the History of their
// operations, which Check then verifies.
type Plan struct {
	// Clients is the number of concurrent clients of the store.
	Clients int
	// Callers are further clients.
	Callers []Caller
	// Keys is the number of keys that the clients share. The callers also share a quarter as many hashes.
	Keys int
	// Duration is how long the clients start new operations.
	Duration time.Duration
	// OpTimeout is the timeout of each operation.
	OpTimeout time.Duration
	// Pause is how long a client waits between operations.
	Pause time.Duration
	// Prefix is prepended to all keys. No other client may use it.
	Prefix string
	// Reads lists further routes for the reads of the store. Each read picks Direct or one of them, with equal odds.
	Reads []Route
	// Seed seeds the random choice of operations.
	Seed uint64
}

// Limits of a plan. The search for an order takes longer with more operations on a key, and
// much longer with more that overlap.
const (
	// ClientsMax includes the callers. The model has one bit for each of those.
	ClientsMax = 64
	KeysMax    = 10_000
	// OpsMax is the number of operations at which a recording ends.
	OpsMax = 1_000_000
	// A key is replaced by a new one after opsPerKeyMax operations, or after unknownsPerKeyMax
	// operations with an unknown outcome. Each of the latter doubles the possible orders,
	// because it may take effect at any later time.
	opsPerKeyMax      = 4_000
	unknownsPerKeyMax = 5
)

// Check validates the plan. Its error names the corresponding flag of "flotilla check".
func (p Plan) Check() error {
	switch {
	case p.Clients < 1 || p.Clients+len(p.Callers) > ClientsMax:
		return fmt.Errorf("--clients %d: want 1 to %d", p.Clients, ClientsMax)
	case p.Keys < 1 || p.Keys > KeysMax:
		return fmt.Errorf("--keys %d: want 1 to %d", p.Keys, KeysMax)
	case p.Duration <= 0 || p.OpTimeout <= 0:
		return fmt.Errorf("--duration %v, --timeout %v: want more than 0", p.Duration, p.OpTimeout)
	case p.Pause < 0:
		return fmt.Errorf("pause %v: want 0 or more", p.Pause)
	}
	return nil
}

// History is the result of a recording.
type History struct {
	Ops []Op
	// Failed counts the operations that failed without effect. They are not in Ops.
	Failed int
	// Error is the last error of the store, and CallerError is the last error of a caller.
	Error, CallerError error
	Took               time.Duration
}

// UnknownCount counts the operations with an unknown outcome.
func (h *History) UnknownCount() int {
	n := 0
	for _, op := range h.Ops {
		if op.End == NeverEnded {
			n++
		}
	}
	return n
}

// AnswersByRoute counts the operations of each route that got a response.
func (h *History) AnswersByRoute() map[Route]int {
	counts := make(map[Route]int)
	for _, op := range h.Ops {
		if op.End != NeverEnded {
			counts[op.Route]++
		}
	}
	return counts
}

// Record lets the clients of a plan work until the plan's duration is over or ctx ends. It also ends if the store
// denies an operation. The store may be nil if the plan has only callers.
func Record(ctx context.Context, s Store, p Plan) *History {
	r := newRecorder(s, p)
	ctx, r.stop = context.WithTimeout(ctx, p.Duration)
	defer r.stop()
	var clients sync.WaitGroup
	for i := range p.Clients {
		clients.Go(func() { r.useStore(ctx, i) })
	}
	for i := range p.Callers {
		clients.Go(func() { r.call(ctx, i) })
	}
	clients.Wait()
	r.history.Took = time.Since(r.start)
	return &r.history
}

// recorder is the state of a recording.
type recorder struct {
	store Store
	plan  Plan
	start time.Time
	// stop ends the recording. Operations in flight still finish.
	stop context.CancelFunc
	// opCounts counts the operations in each of the plan's key slots. See key and countUnknown.
	opCounts []atomic.Int64

	// mu guards the fields below.
	mu      sync.Mutex
	history History
	// clientCount is how many client numbers have been assigned.
	clientCount int
}

func newRecorder(s Store, p Plan) *recorder {
	return &recorder{
		store:       s,
		plan:        p,
		start:       time.Now(),
		clientCount: p.Clients + len(p.Callers),
		opCounts:    make([]atomic.Int64, p.Keys+p.hashSlots()),
	}
}

// key counts an operation in a key slot, and returns the slot's current key. The key changes every opsPerKeyMax
// operations.
func (r *recorder) key(slot int) string {
	generation := (r.opCounts[slot].Add(1) - 1) / opsPerKeyMax
	return fmt.Sprintf("%s%d-%d", r.plan.Prefix, slot, generation)
}

// countUnknown counts an unknown outcome as if it were many operations, so that the slot's key is replaced sooner.
func (r *recorder) countUnknown(slot int) { r.opCounts[slot].Add(opsPerKeyMax / unknownsPerKeyMax) }

// timed calls send with the timeout of an operation, and returns when the call began and ended.
func (r *recorder) timed(send func(context.Context)) (begin, end time.Duration) {
	// Use a separate context, so that the end of the recording does not cancel an operation in flight.
	ctx, cancel := context.WithTimeout(context.Background(), r.plan.OpTimeout)
	defer cancel()
	begin = time.Since(r.start)
	send(ctx)
	return begin, time.Since(r.start)
}

// noteError stores an error in a field of the history. It keeps a denial, which says why the recording has ended.
func (r *recorder) noteError(field *error, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !isDenied(*field) {
		*field = err
	}
}

// addOp adds an operation to the history, and ends the recording if the history is full. It returns the client's next
// number. That is a new one after an unknown outcome, because the operation may still be in flight.
func (r *recorder) addOp(op Op, err error) (nextClientID int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	nextClientID = op.Client
	switch {
	case errors.Is(err, client.ErrUnknownOutcome):
		op.End = NeverEnded
		r.history.Ops = append(r.history.Ops, op)
		nextClientID = r.clientCount
		r.clientCount++
	case err != nil:
		r.history.Failed++
	default:
		r.history.Ops = append(r.history.Ops, op)
	}
	if len(r.history.Ops) >= OpsMax {
		r.stop()
	}
	return nextClientID
}

// worker is the state of one client of a recording.
type worker struct {
	*recorder
	clientID int
	random   *rand.Rand
	// lastReads has the last read of each key, which a CAS uses as its expected value.
	lastReads map[string]Op
}

func (r *recorder) newWorker(clientID int) *worker {
	random := rand.New(rand.NewPCG(r.plan.Seed, uint64(clientID)))
	return &worker{recorder: r, clientID: clientID, random: random, lastReads: make(map[string]Op)}
}

// choose returns a random operation on the current key of a slot.
func (w *worker) choose(slot int) Op {
	op := Op{Key: w.key(slot)}
	switch n := w.random.IntN(100); {
	case n < 40:
		op.Kind = Get
	case n < 60:
		op.Kind = Put
		op.Value = w.chooseValue()
	case n < 75:
		op.Kind = Incr
		op.Value = 1 + w.random.Int64N(9)
	case n < 95:
		last := w.lastReads[op.Key]
		op.Kind = CAS
		op.Value = w.chooseValue()
		op.Old = last.Result
		op.HasOld = last.Present
	default:
		op.Kind = Delete
	}
	return op
}

// chooseValue returns a value that is unlikely to repeat. Values differ in length, so that a stale Length shows.
func (w *worker) chooseValue() int64 { return w.random.Int64N(1 << (20 + w.random.IntN(30))) }

// add records an operation that has ended with err.
func (w *worker) add(op Op, slot int, err error) {
	if op.Kind == Get && err == nil {
		w.lastReads[op.Key] = op
	}
	if errors.Is(err, client.ErrUnknownOutcome) {
		w.countUnknown(slot)
	}
	op.Client = w.clientID
	w.clientID = w.addOp(op, err)
}

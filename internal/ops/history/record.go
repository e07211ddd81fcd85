package history

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Plan says what to record.
type Plan struct {
	// Clients is the number of concurrent clients.
	Clients int
	// Keys is the number of keys that the clients share.
	Keys int
	// Duration is how long the clients start new operations.
	Duration time.Duration
	// OpTimeout is the timeout of each operation.
	OpTimeout time.Duration
	// Pause is how long a client waits between operations.
	Pause time.Duration
	// Prefix is prepended to all keys. No other client may use it.
	Prefix string
	// Reads lists read options. Each read picks one of them at random, or uses no option. All choices are equally likely.
	Reads []client.ReadOption
	// Seed seeds the random choice of operations.
	Seed uint64
}

// Limits of a plan. The search for an order takes longer with more operations on a key, and
// much longer with more that overlap.
const (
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
	case p.Clients < 1 || p.Clients > ClientsMax:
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

// NoVersion is the Version of a response that carries no version, such as a reply of the Redis port.
const NoVersion = math.MaxUint64

// Store is the store to test, such as a client.Client.
type Store interface {
	Get(ctx context.Context, key string, options ...client.ReadOption) (client.Item, error)
	Put(ctx context.Context, key string, value []byte, options ...client.PutOption) (client.PutResult, error)
	Delete(ctx context.Context, key string, options ...client.DeleteOption) (client.DeleteResult, error)
	Incr(ctx context.Context, key string, by int64) (int64, error)
	CompareAndSwap(ctx context.Context, key string, old, value []byte, options ...client.PutOption) (client.PutResult, error)
}

// Kind is the kind of an operation.
type Kind uint8

// The kinds.
const (
	Get Kind = iota
	Put
	Delete
	Incr
	CAS
)

// Op is a recorded operation. Values are decimal integers, so that every kind of operation
// works on every key.
type Op struct {
	Client int
	Key    string
	Kind   Kind
	// Value is the new value of a Put or CAS, or the increment of an Incr.
	Value int64
	// Old is the value that a CAS expects, if HasOld is true. Otherwise the CAS expects the key to be absent.
	Old    int64
	HasOld bool

	// Begin and End are relative to the start of the recording. End is NeverEnded if the outcome is unknown.
	Begin, End time.Duration

	// The remaining fields hold the response. They are not valid if the outcome is unknown.

	// Present is true if a Get or Delete found the key, or if a CAS succeeded.
	Present bool
	// Result is the value that a Get or Incr returned.
	Result int64
	// Version is the key's version after a Get, a Put or a successful CAS, or NoVersion.
	Version uint64
}

// NeverEnded is the End of an operation with an unknown outcome.
const NeverEnded = time.Duration(math.MaxInt64)

// History is the result of a recording.
type History struct {
	Ops []Op
	// Failed counts the operations that failed without effect. They are not in Ops.
	Failed int
	// Error is the last error of any operation.
	Error error
	Took  time.Duration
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

// Record lets the clients of a plan work until the plan's duration is over or ctx ends.
func Record(ctx context.Context, s Store, p Plan) *History {
	r := newRecorder(s, p)
	runCtx, cancel := context.WithTimeout(ctx, p.Duration)
	defer cancel()
	var clients sync.WaitGroup
	for i := range p.Clients {
		clients.Go(func() { r.work(runCtx, i) })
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
	// opCounts counts the operations in each of the plan's key slots. See key and countUnknown.
	opCounts []atomic.Int64

	// mu guards the fields below.
	mu      sync.Mutex
	history History
	// clientCount is how many client numbers have been assigned.
	clientCount int
}

func newRecorder(s Store, p Plan) *recorder {
	return &recorder{store: s, plan: p, start: time.Now(), clientCount: p.Clients, opCounts: make([]atomic.Int64, p.Keys)}
}

// work runs one client, with one operation at a time. After an unknown outcome it continues under a new client number,
// because that operation may still be in flight.
func (r *recorder) work(ctx context.Context, clientID int) {
	random := rand.New(rand.NewPCG(r.plan.Seed, uint64(clientID)))
	// lastReads has the last read of each key, which a CAS uses as its expected value.
	lastReads := make(map[string]Op)
	for ctx.Err() == nil {
		slot := random.IntN(r.plan.Keys)
		op := r.choose(random, r.key(slot), lastReads)
		op.Client = clientID
		op, err := r.do(op, random)
		if op.Kind == Get && err == nil {
			lastReads[op.Key] = op
		}
		if errors.Is(err, client.ErrUnknownOutcome) {
			r.countUnknown(slot)
		}
		var full bool
		clientID, full = r.addOp(op, err, clientID)
		if full || isDenied(err) {
			return
		}
		_ = tick.Sleep(ctx, r.plan.Pause)
	}
}

// isDenied reports whether err is client.ErrDenied. It matches the text, because the upgrade tests build this package
// against older clients that lack that variable.
func isDenied(err error) bool { return err != nil && strings.Contains(err.Error(), "NOPERM ") }

func (r *recorder) choose(random *rand.Rand, key string, lastReads map[string]Op) Op {
	op := Op{Key: key}
	switch n := random.IntN(100); {
	case n < 40:
		op.Kind = Get
	case n < 60:
		op.Kind = Put
		op.Value = random.Int64N(1_000_000)
	case n < 75:
		op.Kind = Incr
		op.Value = 1 + random.Int64N(9)
	case n < 95:
		last := lastReads[op.Key]
		op.Kind = CAS
		op.Value = random.Int64N(1_000_000)
		op.Old = last.Result
		op.HasOld = last.Present
	default:
		op.Kind = Delete
	}
	return op
}

// key counts an operation in a key slot, and returns the slot's current key. The key changes every opsPerKeyMax
// operations.
func (r *recorder) key(slot int) string {
	generation := (r.opCounts[slot].Add(1) - 1) / opsPerKeyMax
	return fmt.Sprintf("%s%d-%d", r.plan.Prefix, slot, generation)
}

// countUnknown counts an unknown outcome as if it were many operations, so that the slot's key is replaced sooner.
func (r *recorder) countUnknown(slot int) { r.opCounts[slot].Add(opsPerKeyMax / unknownsPerKeyMax) }

// do runs an operation and fills in the response.
func (r *recorder) do(op Op, random *rand.Rand) (Op, error) {
	// Use a separate context, so that the end of the recording does not cancel an operation in flight.
	ctx, cancel := context.WithTimeout(context.Background(), r.plan.OpTimeout)
	defer cancel()
	op.Begin = time.Since(r.start)
	err := op.execute(ctx, r.store, r.readOptions(random))
	op.End = time.Since(r.start)
	return op, err
}

func (r *recorder) readOptions(random *rand.Rand) []client.ReadOption {
	if n := random.IntN(len(r.plan.Reads) + 1); n > 0 {
		return r.plan.Reads[n-1 : n]
	}
	return nil
}

func (op *Op) execute(ctx context.Context, s Store, reads []client.ReadOption) (err error) {
	switch op.Kind {
	case Get:
		item, err := s.Get(ctx, op.Key, reads...)
		if errors.Is(err, client.ErrNotFound) {
			return nil
		}
		op.Present = true
		op.Version = item.Version
		if err == nil {
			op.Result, err = strconv.ParseInt(string(item.Value), 10, 64)
		}
		return err
	case Put:
		put, err := s.Put(ctx, op.Key, decimal(op.Value))
		op.Version = put.Version
		return err
	case Delete:
		deleted, err := s.Delete(ctx, op.Key)
		op.Present = deleted.Existed
		return err
	case Incr:
		op.Result, err = s.Incr(ctx, op.Key, op.Value)
		return err
	}
	var old []byte
	if op.HasOld {
		old = decimal(op.Old)
	}
	put, err := s.CompareAndSwap(ctx, op.Key, old, decimal(op.Value))
	op.Present = err == nil
	op.Version = put.Version
	if errors.Is(err, client.ErrConditionFailed) {
		return nil
	}
	return err
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }

// addOp adds an operation to the history. It returns the client's next number, and whether the
// history is full.
func (r *recorder) addOp(op Op, err error, clientID int) (nextClientID int, full bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.history.Error = err
	}
	switch {
	case errors.Is(err, client.ErrUnknownOutcome):
		op.End = NeverEnded
		r.history.Ops = append(r.history.Ops, op)
		clientID = r.clientCount
		r.clientCount++
	case err != nil:
		r.history.Failed++
	default:
		r.history.Ops = append(r.history.Ops, op)
	}
	return clientID, len(r.history.Ops) >= OpsMax
}

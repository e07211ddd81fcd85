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
	Clients   int                 // concurrent clients
	Keys      int                 // keys that the clients share
	Duration  time.Duration       // no operation begins after this time
	OpTimeout time.Duration       // of one operation
	Pause     time.Duration       // of a client between two operations
	Prefix    string              // of the keys; no other client may use it
	Reads     []client.ReadOption // used for some of the reads, in equal shares
	Seed      uint64              // of the choice of operations
}

// Limits of a plan. The search for an order takes longer with more operations on a key, and
// much longer with more that overlap.
const (
	ClientsMax = 64
	KeysMax    = 10_000
	OpsMax     = 1_000_000 // the recording ends when it has this many operations
	// A key is replaced by a new one after opsPerKeyMax operations, or after opensPerKeyMax
	// operations with an unknown outcome. Each of the latter doubles the possible orders,
	// because it may take effect at any later time.
	opsPerKeyMax   = 4_000
	opensPerKeyMax = 5
)

// Check returns an error that names the first wrong field by its flag in flotilla check.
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

// Untold is the Version of an answer without a version, such as a reply of the Redis port.
const Untold = math.MaxUint64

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
	Value  int64 // Put, CAS: the new value; Incr: the increment
	Old    int64 // CAS: the expected value, if HasOld
	HasOld bool  // CAS: if false, the key must not exist

	Begin, End time.Duration // since the start of the recording; End is Open if the outcome is unknown

	// The answer, unless the outcome is unknown.
	Present bool   // Get, Delete: the key existed; CAS: the condition was met
	Result  int64  // Get: the value; Incr: the new value
	Version uint64 // Get, Put, successful CAS: the key's version, or Untold
}

// Open is the End of an operation with an unknown outcome.
const Open = time.Duration(math.MaxInt64)

// History is the result of a recording.
type History struct {
	Ops    []Op
	Failed int   // operations that failed without effect; Ops does not contain them
	Error  error // the last error
	Took   time.Duration
}

// Unknown counts the operations with an unknown outcome.
func (h *History) Unknown() int {
	n := 0
	for _, op := range h.Ops {
		if op.End == Open {
			n++
		}
	}
	return n
}

// Record lets the clients of a plan work until the plan's duration is over or ctx ends.
func Record(ctx context.Context, s Store, p Plan) *History {
	r := newRecorder(s, p)
	begin, cancel := context.WithTimeout(ctx, p.Duration)
	defer cancel()
	var wait sync.WaitGroup
	for i := range p.Clients {
		wait.Go(func() { r.work(begin, i) })
	}
	wait.Wait()
	r.history.Took = time.Since(r.start)
	return &r.history
}

// recorder is the state of a recording.
type recorder struct {
	store Store
	plan  Plan
	start time.Time
	begun []atomic.Int64 // operations on each key; one with an unknown outcome counts as many

	mu      sync.Mutex // guards the fields below
	history History
	names   int // client numbers in use
}

func newRecorder(s Store, p Plan) *recorder {
	return &recorder{store: s, plan: p, start: time.Now(), names: p.Clients, begun: make([]atomic.Int64, p.Keys)}
}

// work is one client. It runs one operation at a time. After an operation with an unknown
// outcome it takes a new number, because that operation may still be going on.
func (r *recorder) work(ctx context.Context, name int) {
	random := rand.New(rand.NewPCG(r.plan.Seed, uint64(name)))
	seen := make(map[string]Op) // the last read of each key: what a CAS may expect
	for ctx.Err() == nil {
		place := random.IntN(r.plan.Keys)
		op := r.choose(random, r.key(place), seen)
		op.Client = name
		op, err := r.do(op, random)
		if op.Kind == Get && err == nil {
			seen[op.Key] = op
		}
		if errors.Is(err, client.ErrUnknownOutcome) {
			r.wear(place)
		}
		var full bool
		name, full = r.note(op, err, name)
		if full || isDenied(err) {
			return
		}
		_ = tick.Sleep(ctx, r.plan.Pause)
	}
}

// isDenied reports whether err is client.ErrDenied. The tests of upgrades build this package with clients that do not have that name.
func isDenied(err error) bool { return err != nil && strings.Contains(err.Error(), "NOPERM ") }

func (r *recorder) choose(random *rand.Rand, key string, seen map[string]Op) Op {
	op := Op{Key: key}
	switch n := random.IntN(100); {
	case n < 40:
		op.Kind = Get
	case n < 60:
		op.Kind, op.Value = Put, random.Int64N(1_000_000)
	case n < 75:
		op.Kind, op.Value = Incr, 1+random.Int64N(9)
	case n < 95:
		last := seen[op.Key]
		op.Kind, op.Value, op.Old, op.HasOld = CAS, random.Int64N(1_000_000), last.Result, last.Present
	default:
		op.Kind = Delete
	}
	return op
}

// key returns the key that is now used at a place of the plan.
func (r *recorder) key(place int) string {
	fresh := (r.begun[place].Add(1) - 1) / opsPerKeyMax
	return fmt.Sprintf("%s%d-%d", r.plan.Prefix, place, fresh)
}

// wear counts an operation with an unknown outcome.
func (r *recorder) wear(place int) { r.begun[place].Add(opsPerKeyMax / opensPerKeyMax) }

// do runs an operation and fills in the answer.
func (r *recorder) do(op Op, random *rand.Rand) (Op, error) {
	// An operation that has begun is always finished, so its context is its own.
	ctx, cancel := context.WithTimeout(context.Background(), r.plan.OpTimeout)
	defer cancel()
	op.Begin = time.Since(r.start)
	err := op.carryOut(ctx, r.store, r.readOptions(random))
	op.End = time.Since(r.start)
	return op, err
}

func (r *recorder) readOptions(random *rand.Rand) []client.ReadOption {
	if n := random.IntN(len(r.plan.Reads) + 1); n > 0 {
		return r.plan.Reads[n-1 : n]
	}
	return nil
}

func (op *Op) carryOut(ctx context.Context, s Store, reads []client.ReadOption) (err error) {
	switch op.Kind {
	case Get:
		item, err := s.Get(ctx, op.Key, reads...)
		if errors.Is(err, client.ErrNotFound) {
			return nil
		}
		op.Present, op.Version = true, item.Version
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
	op.Present, op.Version = err == nil, put.Version
	if errors.Is(err, client.ErrConditionFailed) {
		return nil
	}
	return err
}

func decimal(n int64) []byte { return strconv.AppendInt(nil, n, 10) }

// note adds an operation to the history. It returns the client's next number, and whether the
// history is full.
func (r *recorder) note(op Op, err error, name int) (next int, full bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.history.Error = err
	}
	switch {
	case errors.Is(err, client.ErrUnknownOutcome):
		op.End = Open
		r.history.Ops = append(r.history.Ops, op)
		name = r.names
		r.names++
	case err != nil:
		r.history.Failed++
	default:
		r.history.Ops = append(r.history.Ops, op)
	}
	return name, len(r.history.Ops) >= OpsMax
}

package load

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// Workload describes a load.
type Workload struct {
	Clients   int           // number of concurrent clients
	Pipeline  int           // requests that each client keeps in flight
	ValueSize int           // bytes of a value
	Keys      int           // number of keys, each equally likely
	Reads     int           // percent of the requests that read
	Duration  time.Duration // how long requests are sent
	Rate      int           // total requests per second; 0 means unlimited
	Seed      uint64
	// Skip excludes keys; nil excludes none. It must not exclude nearly all.
	Skip func(key []byte) bool
	// Txn is the number of keys that each request reads or writes in one transaction. Each is in
	// another shard, so call SpreadOver first. 0 means single keys. Skip has no effect then.
	Txn int
	// Hot makes one key part of every transaction.
	Hot bool

	spread *spread
}

// Limits of a workload.
const (
	ClientsMax  = 100_000
	InFlightMax = 1_000_000
	ValueMax    = limits.ValueBytesMax
	TxnMax      = 1_000                          // keys
	TxnBytesMax = limits.RequestBytesMax - 1<<20 // of the values together; the keys need the rest
)

// Check returns an error that names the first wrong field by its flag.
func (w Workload) Check() error {
	switch {
	case w.Clients < 1 || w.Clients > ClientsMax:
		return fmt.Errorf("--clients %d: want 1 to %d", w.Clients, ClientsMax)
	case w.Pipeline < 1 || w.Clients*w.Pipeline > InFlightMax:
		return fmt.Errorf("--clients %d with --pipeline %d: want a pipeline of at least 1, and at most %d requests in flight in total", w.Clients, w.Pipeline, InFlightMax)
	case w.ValueSize < 0 || w.ValueSize > ValueMax:
		return fmt.Errorf("--value-size %d: want 0 to %d bytes", w.ValueSize, ValueMax)
	case w.Keys < 1:
		return fmt.Errorf("--keys %d: want at least 1", w.Keys)
	case w.Reads < 0 || w.Reads > 100:
		return fmt.Errorf("--reads %d: want 0 to 100 percent", w.Reads)
	case w.Duration <= 0:
		return fmt.Errorf("--duration %v: want more than 0", w.Duration)
	case w.Rate < 0:
		return fmt.Errorf("--rate %d: want 0 or more", w.Rate)
	case w.Txn < 0 || w.Txn > TxnMax:
		return fmt.Errorf("--txn %d: want 0 to %d keys", w.Txn, TxnMax)
	case w.Txn*w.ValueSize > TxnBytesMax:
		return fmt.Errorf("--txn %d with --value-size %d: want at most %d bytes together", w.Txn, w.ValueSize, TxnBytesMax)
	case w.Hot && w.Txn < 2:
		return errors.New("--hot: want --txn 2 or more with it")
	}
	return nil
}

// Store is what gets the load, such as a client.Client.
type Store interface {
	// Submit sends a request; done is called once, from any goroutine, and does
	// not block.
	Submit(request *flotillav1.Request, done func(*flotillav1.Response, error))
}

// skipTries is how often another key is drawn if one is excluded.
const skipTries = 100

// windowMax is how many requests Prepare keeps in flight.
const windowMax = 256

// Prepare does the work that must not be measured. If the workload reads, it writes every key,
// so that reads find something. Otherwise it writes some keys, so that connections are open and
// leaders are known; then it ignores errors other than a missing right, because Run will report them.
func Prepare(ctx context.Context, s Store, w Workload) error {
	keys := w.Keys
	if w.Reads == 0 {
		keys = min(keys, windowMax)
	}
	slots := make(chan error, windowMax) // no answer ever blocks, not even after a return
	values := newValues(w)
	sent, under := 0, 0
	for sent < keys || under > 0 {
		if sent < keys && under < windowMax && ctx.Err() == nil {
			s.Submit(&flotillav1.Request{Ops: []*flotillav1.Op{putOp(sent, values.next())}}, func(p *flotillav1.Response, err error) { slots <- outcome(p, err) })
			sent++
			under++
			continue
		}
		if under == 0 {
			return ctx.Err()
		}
		if err := <-slots; err != nil && (w.Reads > 0 || errors.Is(err, client.ErrDenied)) {
			return fmt.Errorf("writing the keys: %w", err)
		}
		under--
	}
	return nil
}

// Run puts the load on s until the workload's time is up or ctx ends, then waits for the last
// answers. The error is that of the last request that failed; the result is valid even then.
func Run(ctx context.Context, s Store, w Workload, m *Meter) (Result, error) {
	ctx, cancel := context.WithTimeout(ctx, w.Duration)
	defer cancel()
	start := time.Now()
	due := &schedule{start: start, rate: w.Rate}
	var wait sync.WaitGroup
	for i := range w.Clients {
		wait.Go(func() { newSender(s, w, m, due, i).run(ctx) })
	}
	wait.Wait()
	return m.result(time.Since(start)), m.lastError()
}

// schedule says when requests are due at a rate. All clients share it, so a request waits only
// while every client has a full pipeline. If each client had its own schedule, one slow answer
// would delay all requests of that client while others are idle, and count for each of them.
type schedule struct {
	start time.Time
	rate  int // per second
	taken atomic.Int64
}

func (s *schedule) next() time.Time {
	n := s.taken.Add(1) - 1
	return s.start.Add(time.Duration(float64(n) / float64(s.rate) * float64(time.Second)))
}

// sender is one client of the workload.
type sender struct {
	store    Store
	workload Workload
	meter    *meterPart
	random   *rand.Rand
	values   *values
	answers  chan time.Duration // one for each request in flight
	due      *schedule          // at a rate
}

func newSender(s Store, w Workload, m *Meter, due *schedule, i int) *sender {
	return &sender{
		store:    s,
		workload: w,
		meter:    m.part(i),
		random:   rand.New(rand.NewPCG(w.Seed, uint64(i))),
		values:   newValues(w),
		answers:  make(chan time.Duration, w.Pipeline),
		due:      due,
	}
}

// run keeps the pipeline full until ctx ends, then empties it.
func (c *sender) run(ctx context.Context) {
	under := 0
	for {
		for under == c.workload.Pipeline {
			<-c.answers
			under--
		}
		from, ok := c.next(ctx)
		if !ok {
			break
		}
		under++
		c.send(from)
	}
	for ; under > 0; under-- {
		<-c.answers
	}
}

// next waits until the next request may be sent. Its latency counts from the time returned.
func (c *sender) next(ctx context.Context) (from time.Time, ok bool) {
	if c.workload.Rate == 0 {
		return time.Now(), ctx.Err() == nil
	}
	from = c.due.next()
	return from, tick.Sleep(ctx, time.Until(from)) == nil
}

func (c *sender) send(from time.Time) {
	request := c.request()
	c.store.Submit(request, func(p *flotillav1.Response, err error) {
		took := time.Since(from)
		c.meter.record(took, outcome(p, err))
		c.answers <- took
	})
}

// request makes the next request: a read or a write.
func (c *sender) request() *flotillav1.Request {
	keys := c.keys()
	reads := c.random.IntN(100) < c.workload.Reads
	request := &flotillav1.Request{Ops: make([]*flotillav1.Op, len(keys))}
	for i, key := range keys {
		if reads {
			request.Ops[i] = getOp(key)
		} else {
			request.Ops[i] = putOp(key, c.values.next())
		}
	}
	return request
}

// keys draws the keys of the next request.
func (c *sender) keys() []int {
	if c.workload.spread != nil {
		return c.workload.spread.draw(c.random, c.workload.Txn, c.workload.Hot)
	}
	key := c.random.IntN(c.workload.Keys)
	for n := 0; n < skipTries && c.workload.Skip != nil && c.workload.Skip(keyName(key)); n++ {
		key = c.random.IntN(c.workload.Keys)
	}
	return []int{key}
}

// outcome returns the error in an answer. For a read, an absent key is no error.
func outcome(p *flotillav1.Response, err error) error {
	if err != nil {
		return err
	}
	for _, r := range p.GetResults() {
		if s := r.GetStatus(); s != flotillav1.Result_DONE && s != flotillav1.Result_ABSENT {
			return fmt.Errorf("result %v", s)
		}
	}
	return nil
}

func keyName(i int) []byte { return fmt.Appendf(nil, "%s%08d", keyPrefix, i) }

func getOp(key int) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: keyName(key)}}}
}

func putOp(key int, value []byte) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: keyName(key), Value: value}}}
}

// values returns slices of one random buffer, which does not compress.
type values struct {
	buffer []byte
	size   int
	at     int
}

func newValues(w Workload) *values {
	const spread = 4096 // number of different offsets
	random := rand.NewChaCha8([32]byte{byte(w.Seed), 1})
	v := &values{buffer: make([]byte, w.ValueSize+spread), size: w.ValueSize}
	random.Read(v.buffer)
	return v
}

func (v *values) next() []byte {
	v.at = (v.at + 61) % (len(v.buffer) - v.size)
	return v.buffer[v.at : v.at+v.size : v.at+v.size]
}

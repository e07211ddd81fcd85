package bench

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
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// Workload describes the requests of a benchmark.
type Workload struct {
	Clients int
	// Pipeline is the number of requests that each client keeps in flight.
	Pipeline int
	// ValueSize is the size of each value in bytes.
	ValueSize int
	// Keys is the number of keys. They are chosen uniformly at random.
	Keys int
	// Reads is the percentage of requests that are reads.
	Reads    int
	Duration time.Duration
	// Rate is the total number of requests per second. Zero means unlimited.
	Rate int
	Seed uint64
	// Skip, if not nil, excludes keys from the workload. It must leave a fair share of them.
	Skip func(key []byte) bool
	// Txn is the number of keys that each request reads or writes in one transaction. The keys are all in different
	// shards, so SpreadOver must be called first, and Skip is ignored. Zero means single-key requests.
	Txn int
	// Hot makes one key part of every transaction.
	Hot bool
	// Item returns the name and the value of a key. If it is nil, keys are named bench-NUMBER, and have random values of
	// ValueSize bytes. It cannot be combined with Skip or Txn.
	Item func(key int) (name, value []byte)

	keysByShard *keysByShard
}

// These are the limits of a workload.
const (
	ClientsMax  = 100_000
	InFlightMax = 1_000_000
	ValueMax    = limits.ValueBytesMax
	// TxnMax limits the keys of a transaction.
	TxnMax = 1_000
	// TxnBytesMax limits the total size of a transaction's values. The rest of a request is left for the keys.
	TxnBytesMax = limits.RequestBytesMax - 1<<20
)

// Check validates the workload. Its error names the flag of the first invalid field.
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

// Store receives the load. A client.Client is a Store.
type Store interface {
	// Submit sends a request. It calls done exactly once, from any goroutine. done must not block.
	Submit(request *flotillav1.Request, done func(*flotillav1.Response, error))
}

// skipTries limits how often a key is redrawn because Skip excludes it.
const skipTries = 100

// windowMax is the number of requests that Prepare and WrittenKeys.Delete keep in flight.
const windowMax = 256

// Prepare does the setup that must not be measured. If the workload reads, it writes every key so that the reads
// find values. Otherwise it writes a few keys to open connections and find the leaders. In that case it ignores all
// errors except a denied permission, because Run will report them.
func Prepare(ctx context.Context, s Store, w Workload) error {
	keys := w.Keys
	if w.Reads == 0 {
		keys = min(keys, windowMax)
	}
	responses := make(chan error, windowMax) // The buffer keeps callbacks from blocking, even after an early return.
	values := newValues(w)
	sent, inFlight := 0, 0
	for sent < keys || inFlight > 0 {
		if sent < keys && inFlight < windowMax && ctx.Err() == nil {
			s.Submit(&flotillav1.Request{Ops: []*flotillav1.Op{w.writeOp(sent, values)}}, func(p *flotillav1.Response, err error) { responses <- responseError(p, err) })
			sent++
			inFlight++
			continue
		}
		if inFlight == 0 {
			return ctx.Err()
		}
		if err := <-responses; err != nil && (w.Reads > 0 || errors.Is(err, client.ErrDenied)) {
			return fmt.Errorf("writing the keys: %w", err)
		}
		inFlight--
	}
	return nil
}

// Run sends the workload to s until its duration has passed or ctx ends, and then waits for the remaining responses.
// The error is that of a failed request. The result is valid even if there is an error.
func Run(ctx context.Context, s Store, w Workload, m *Meter) (Result, error) {
	ctx, cancel := context.WithTimeout(ctx, w.Duration)
	defer cancel()
	start := time.Now()
	sharedSchedule := &schedule{start: start, rate: w.Rate}
	var senders sync.WaitGroup
	for i := range w.Clients {
		senders.Go(func() { newSender(s, w, m, sharedSchedule, i).run(ctx) })
	}
	senders.Wait()
	return m.result(time.Since(start)), m.lastError()
}

// schedule hands out the times at which requests are due at a fixed rate. All clients share it, so a request waits
// only if every client's pipeline is full. With one schedule per client, a single slow response would delay all
// requests of that client while others are idle.
type schedule struct {
	start time.Time
	// rate is in requests per second.
	rate  int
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
	// responses receives one value for each completed request.
	responses chan time.Duration
	// schedule is only used if the workload has a rate.
	schedule *schedule
}

func newSender(s Store, w Workload, m *Meter, sharedSchedule *schedule, i int) *sender {
	return &sender{
		store:     s,
		workload:  w,
		meter:     m.part(i),
		random:    rand.New(rand.NewPCG(w.Seed, uint64(i))),
		values:    newValues(w),
		responses: make(chan time.Duration, w.Pipeline),
		schedule:  sharedSchedule,
	}
}

// run keeps the pipeline full until ctx ends, and then drains it.
func (c *sender) run(ctx context.Context) {
	inFlight := 0
	for {
		for inFlight == c.workload.Pipeline {
			<-c.responses
			inFlight--
		}
		start, ok := c.next(ctx)
		if !ok {
			break
		}
		inFlight++
		c.send(start)
	}
	for ; inFlight > 0; inFlight-- {
		<-c.responses
	}
}

// next waits until the next request may be sent. It returns the time from which that request's latency counts.
func (c *sender) next(ctx context.Context) (start time.Time, ok bool) {
	if c.workload.Rate == 0 {
		return time.Now(), ctx.Err() == nil
	}
	start = c.schedule.next()
	return start, tick.Sleep(ctx, time.Until(start)) == nil
}

func (c *sender) send(start time.Time) {
	request := c.request()
	c.store.Submit(request, func(p *flotillav1.Response, err error) {
		took := time.Since(start)
		c.meter.record(took, responseError(p, err))
		c.responses <- took
	})
}

// request builds the next read or write request.
func (c *sender) request() *flotillav1.Request {
	keys := c.keys()
	isRead := c.random.IntN(100) < c.workload.Reads
	request := &flotillav1.Request{Ops: make([]*flotillav1.Op, len(keys))}
	for i, key := range keys {
		if isRead {
			request.Ops[i] = c.workload.readOp(key)
		} else {
			request.Ops[i] = c.workload.writeOp(key, c.values)
		}
	}
	return request
}

// keys draws the keys of the next request.
func (c *sender) keys() []int {
	if c.workload.keysByShard != nil {
		return c.workload.keysByShard.draw(c.random, c.workload.Txn, c.workload.Hot)
	}
	key := c.random.IntN(c.workload.Keys)
	for n := 0; n < skipTries && c.workload.Skip != nil && c.workload.Skip(keyName(key)); n++ {
		key = c.random.IntN(c.workload.Keys)
	}
	return []int{key}
}

// responseError returns the error of a request or of one of its results. An absent key is not an error.
func responseError(p *flotillav1.Response, err error) error {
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

func (w *Workload) readOp(key int) *flotillav1.Op {
	if w.Item == nil {
		return getOp(keyName(key))
	}
	name, _ := w.Item(key)
	return getOp(name)
}

func (w *Workload) writeOp(key int, values *values) *flotillav1.Op {
	if w.Item == nil {
		return putOp(keyName(key), values.next())
	}
	return putOp(w.Item(key))
}

func getOp(name []byte) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: name}}}
}

func putOp(name, value []byte) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: name, Value: value}}}
}

// values generates incompressible values as slices of one random buffer.
type values struct {
	buffer []byte
	size   int
	offset int
}

func newValues(w Workload) *values {
	const offsets = 4096
	random := rand.NewChaCha8([32]byte{byte(w.Seed), 1})
	v := &values{buffer: make([]byte, w.ValueSize+offsets), size: w.ValueSize}
	random.Read(v.buffer)
	return v
}

func (v *values) next() []byte {
	v.offset = (v.offset + 61) % (len(v.buffer) - v.size)
	return v.buffer[v.offset : v.offset+v.size : v.offset+v.size]
}

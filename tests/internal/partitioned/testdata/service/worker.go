package main

import (
	"context"
	"errors"
	"log"
	"maps"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
)

// sampleInterval is how often a worker checks the contexts of its partitions, and its readiness.
const sampleInterval = 10 * time.Millisecond

// counters is the state of a partition.
type counters struct {
	sync.Mutex
	values map[string]int
}

type worker struct {
	client  *client.Client
	journal journal.Writer
	bySet   map[string]*partition.Worker[*counters]
	// serial is held during a load, with -serial.
	serial sync.Mutex

	// mu guards heldAt.
	mu sync.Mutex
	// heldAt has the value for Event.HeldAt of each holder whose end is not in the journal yet.
	heldAt map[*partition.Partition]time.Time
}

// runWorker serves until ctx ends, and then stops in order. It exits with 1 if the worker of a set ends with an error.
func runWorker(ctx context.Context, c *client.Client, j journal.Writer, sets []string) {
	w := &worker{client: c, journal: j, bySet: make(map[string]*partition.Worker[*counters]), heldAt: make(map[*partition.Partition]time.Time)}
	listener := must(net.Listen("tcp", *address))
	go w.sampleContexts()
	for _, set := range sets {
		options := withLimit(partition.Options{Set: set, Partitions: *partitions, Name: *name, Address: *address, TTL: *ttl})
		member := must(partition.Join(ctx, c, options, func(p *partition.Partition) (*counters, error) { return w.open(set, p) }))
		w.bySet[set] = member
		go func() {
			<-member.Done()
			check(member.Err())
		}()
	}
	server := grpc.NewServer(grpc.ForceServerCodec(codec{}))
	server.RegisterService(&grpc.ServiceDesc{ServiceName: serviceName, Methods: []grpc.MethodDesc{{MethodName: methodName, Handler: w.handle}}}, nil)
	go server.Serve(listener)
	j.Add(journal.Event{Kind: journal.Joined})
	w.awaitReadiness(ctx)
	<-ctx.Done()
	for _, member := range w.bySet {
		drain(member, j)
		check(member.Leave())
	}
	server.GracefulStop()
}

func (w *worker) awaitReadiness(ctx context.Context) {
	for _, member := range w.bySet {
		for !isReady(member) {
			if sleep(ctx, sampleInterval) != nil {
				return
			}
		}
	}
	w.journal.Add(journal.Event{Kind: journal.Ready})
}

func (w *worker) open(set string, p *partition.Partition) (*counters, error) {
	id := journal.Partition{Set: set, ID: p.ID()}
	w.journal.Add(journal.Event{Kind: journal.Loading, Partition: id, Token: p.Token()})
	w.recordEnd(id, p)
	if err := w.delay(p.Context()); err != nil {
		return nil, err
	}
	state := &counters{values: make(map[string]int)}
	for item, err := range w.client.Scan(p.Context(), client.Prefix(p.Prefix())) {
		if err != nil {
			return nil, err
		}
		state.values[strings.TrimPrefix(item.Key, p.Prefix())] = must(strconv.Atoi(string(item.Value)))
	}
	if *savesOnClose {
		onClose(p, func(ctx context.Context) error { return save(ctx, p, state) })
	}
	w.journal.Add(journal.Event{Kind: journal.Opened, Partition: id, Token: p.Token(), Loaded: maps.Clone(state.values)})
	return state, nil
}

// delay makes a load as slow or as faulty as the flags say.
func (w *worker) delay(ctx context.Context) error {
	switch *fault {
	case "":
	case "fails":
		return errors.New("this release is broken")
	case "hangs":
		select {}
	default:
		log.Fatalf("unknown fault %q", *fault)
	}
	if *isSerial {
		w.serial.Lock()
		defer w.serial.Unlock()
	}
	return sleep(ctx, *loadTime)
}

func save(ctx context.Context, p *partition.Partition, state *counters) error {
	var puts []client.Op
	for key, value := range state.values {
		puts = append(puts, client.PutOp(p.Prefix()+key, []byte(strconv.Itoa(value))))
	}
	_, err := p.Commit(ctx, puts...)
	return err
}

// handle is a grpc.MethodHandler.
func (w *worker) handle(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	var q request
	if err := decode(&q); err != nil {
		return nil, err
	}
	var r reply
	err := w.bySet[q.Set].Do(ctx, q.Key, func(p *partition.Partition, state *counters) (err error) {
		if r.Value, err = state.apply(ctx, p, q); err != nil {
			return err
		}
		if now := time.Now(); p.Context().Err() == nil {
			r.HeldAt = now
		}
		r.Token = p.Token()
		return nil
	})
	return r, err
}

func (c *counters) apply(ctx context.Context, p *partition.Partition, q request) (value int, _ error) {
	if *savesOnClose {
		// Many calls must still be running when a hand-over begins.
		time.Sleep(*interval / 4)
	}
	c.Lock()
	defer c.Unlock()
	switch key := p.Prefix() + q.Key; {
	case !q.IsIncrement:
	case *savesOnClose:
		c.values[q.Key]++
	default:
		results, err := p.Commit(ctx, client.IncrOp(key, 1), client.GetOp(key))
		if err != nil {
			return 0, err
		}
		c.values[q.Key] = must(strconv.Atoi(string(results[1].Item.Value)))
	}
	return c.values[q.Key], nil
}

// recordEnd adds the event Closed when a partition's context ends.
func (w *worker) recordEnd(id journal.Partition, p *partition.Partition) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.heldAt[p] = time.Time{}
	w.sample(p)
	// This is not work of Partition.Go, which would delay the hand-over and so hide an overlap.
	context.AfterFunc(p.Context(), func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.journal.Add(journal.Event{Kind: journal.Closed, Partition: id, Token: p.Token(), HeldAt: w.heldAt[p]})
		delete(w.heldAt, p)
	})
}

func (w *worker) sampleContexts() {
	for range time.Tick(sampleInterval) {
		w.mu.Lock()
		for p := range w.heldAt {
			w.sample(p)
		}
		w.mu.Unlock()
	}
}

// sample reads the clock before the context. So the result is true even if the process is paused between the two.
func (w *worker) sample(p *partition.Partition) {
	if now := time.Now(); p.Context().Err() == nil {
		w.heldAt[p] = now
	}
}

package partition_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// fleet is a set of 96 partitions whose workers each have a client of their own.
type fleet struct {
	*fixture
	// fault, if it is set, is called when a worker opens a partition.
	fault atomic.Pointer[func(worker string, p *partition.Partition) error]
	log   logBuffer

	// membersMu guards members.
	membersMu sync.Mutex
	members   map[string]fleetMember
}

type fleetMember struct {
	*partition.Worker[string]
	client *client.Client
}

var errBroken = errors.New("broken")

// withFleet runs a test when the given workers have shared the partitions.
func withFleet(t *testing.T, workers []string, test func(*testing.T, *fleet)) {
	withSet(t, 96, func(t *testing.T, fx *fixture) {
		f := &fleet{fixture: fx, members: make(map[string]fleetMember)}
		f.onOpen = func(worker string, p *partition.Partition) error {
			if fault := f.fault.Load(); fault != nil {
				return (*fault)(worker, p)
			}
			return nil
		}
		for _, name := range workers {
			f.start(name)
		}
		if len(workers) > 0 {
			f.awaitReady(ttl, workers...)
		}
		test(t, f)
	})
}

func (f *fleet) setFault(fault func(worker string, p *partition.Partition) error) {
	f.fault.Store(&fault)
}

func (f *fleet) start(name string, changes ...func(*partition.Options)) fleetMember {
	f.t.Helper()
	o, m := f.options(name), fleetMember{client: f.newClient()}
	o.Logger = slog.New(slog.NewTextHandler(&f.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	for _, change := range changes {
		change(&o)
	}
	f.setMember(name, m)
	var err error
	// A worker that crashes may do so before Join has returned.
	if m.Worker, err = f.tryJoin(m.client, o); !errors.Is(err, client.ErrClosed) {
		check(f.t, err)
	}
	f.setMember(name, m)
	return m
}

func (f *fleet) setMember(name string, m fleetMember) {
	f.membersMu.Lock()
	defer f.membersMu.Unlock()
	f.members[name] = m
}

func (f *fleet) member(name string) fleetMember {
	f.membersMu.Lock()
	defer f.membersMu.Unlock()
	return f.members[name]
}

// crash ends a worker's process from within its function open.
func (f *fleet) crash(worker string, p *partition.Partition) error {
	f.member(worker).client.Close()
	return hang(p)
}

func hang(p *partition.Partition) error {
	<-p.Context().Done()
	return p.Err()
}

// awaitReady waits until the workers have equal shares and are ready. It returns how many partitions were opened since its
// last call.
func (f *fleet) awaitReady(limit time.Duration, workers ...string) (opens int) {
	f.t.Helper()
	opens = f.awaitBalance(limit, workers...)
	for _, name := range workers {
		wait.WithinPromise(f.t, handOverMax, f.member(name).Ready)
	}
	time.Sleep(handOverMax)
	return opens
}

func (f *fleet) unserved() int {
	n := f.partitions
	for _, ids := range f.held() {
		n -= len(ids)
	}
	return n
}

func (f *fleet) takeOpens() (opens int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	opens, f.opens = f.opens, 0
	return opens
}

// observe lets time pass, and returns the most partitions that were unserved at once. It calls each after every look.
func (f *fleet) observe(d time.Duration, each func()) (unserved int) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(ttl / 100) {
		unserved = max(unserved, f.unserved())
		each()
	}
	return unserved
}

// do calls the owner of a partition as a caller would, until one does not refuse.
func (f *fleet) do(ctx context.Context, d *partition.Directory, id int, fn func(*partition.Partition, string) error) error {
	for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
		owner, _ := d.OwnerOf(id)
		if m := f.member(owner.Name); m.Worker != nil {
			err := m.DoPartition(ctx, id, fn)
			if _, isRefused := errors.AsType[*partition.NotOwnerError](err); !isRefused {
				return err
			}
		}
	}
	return ctx.Err()
}

// callAllPartitions calls each partition again and again. The function that it returns stops that, and gives the time of
// the slowest call. No call may fail.
func (f *fleet) callAllPartitions(interval time.Duration, fn func(*partition.Partition, string) error) (stop func() time.Duration) {
	d, isStopped, slowest := f.follow(), new(atomic.Bool), make([]time.Duration, f.partitions)
	var callers sync.WaitGroup
	for id := range f.partitions {
		callers.Go(func() {
			for ; !isStopped.Load() && f.t.Context().Err() == nil; time.Sleep(interval) {
				began := time.Now()
				if err := f.do(f.t.Context(), d, id, fn); err != nil && f.t.Context().Err() == nil {
					f.t.Errorf("partition %d: %v", id, err)
					return
				}
				slowest[id] = max(slowest[id], time.Since(began))
			}
		})
	}
	f.t.Cleanup(callers.Wait)
	return func() (longest time.Duration) {
		isStopped.Store(true)
		callers.Wait()
		for _, d := range slowest {
			longest = max(longest, d)
		}
		return longest
	}
}

// logBuffer keeps the workers' warnings.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logBuffer) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), text)
}

func (f *fleet) wantLog(text string) {
	f.t.Helper()
	if f.log.count(text) == 0 {
		f.t.Errorf("no worker has logged %q", text)
	}
}

func names(n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprint("w", i))
	}
	return all
}

package partition_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/lossy"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const (
	ttl = 2 * time.Second
	// handOverMax is far below any timeout. A hand-over takes about ten round trips.
	handOverMax = 300 * time.Millisecond
)

// fixture is a set on a cluster of one node, in virtual time. tests/virtual has the test with faults.
type fixture struct {
	t          *testing.T
	cluster    *nodetest.Cluster
	client     *client.Client
	partitions int
	// onOpen, if it is set, is called when a worker opens a partition.
	onOpen func(worker string, p *partition.Partition) error

	// mu guards the fields below.
	mu sync.Mutex
	// holders has the latest holder of each partition.
	holders map[int]holder
	opens   int
}

// anything is a function for Do that does nothing.
func anything(*partition.Partition, string) error { return nil }

type holder struct {
	worker string
	*partition.Partition
}

func withSet(t *testing.T, partitions int, test func(*testing.T, *fixture)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 8, Groups: 2})
		test(t, &fixture{t: t, cluster: c, client: c.Client(), partitions: partitions, holders: make(map[int]holder)})
	})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err, target error, text string) {
	t.Helper()
	if err == nil || (target != nil && !errors.Is(err, target)) || !strings.Contains(err.Error(), text) {
		t.Errorf("got the error %v, want %v with %q", err, target, text)
	}
}

func (f *fixture) newClient(options ...grpc.DialOption) *client.Client {
	dialer := &client.GRPCDialer{Options: append(options, f.cluster.DialOption())}
	c, err := client.New(client.Options{Servers: f.cluster.Servers(), Dialer: dialer})
	check(f.t, err)
	f.t.Cleanup(func() { c.Close() })
	return c
}

func (f *fixture) options(name string) partition.Options {
	return partition.Options{Set: "carts", Partitions: f.partitions, Address: name, TTL: ttl, Logger: slog.New(slog.DiscardHandler)}
}

// tryJoin starts a worker whose name is also its address, and the state of its partitions.
func (f *fixture) tryJoin(c *client.Client, o partition.Options) (*partition.Worker[string], error) {
	w, err := partition.Join(f.t.Context(), c, o, func(p *partition.Partition) (string, error) {
		if f.onOpen != nil {
			if err := f.onOpen(o.Address, p); err != nil {
				return "", err
			}
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		f.holders[p.ID()] = holder{o.Address, p}
		f.opens++
		return o.Address, nil
	})
	if err == nil {
		f.t.Cleanup(func() { w.Leave() })
	}
	return w, err
}

func (f *fixture) join(c *client.Client, name string) *partition.Worker[string] {
	f.t.Helper()
	w, err := f.tryJoin(c, f.options(name))
	check(f.t, err)
	return w
}

func (f *fixture) follow() *partition.Directory {
	d, err := partition.Follow(f.t.Context(), f.client, "carts")
	check(f.t, err)
	f.t.Cleanup(func() { d.Close() })
	return d
}

// held returns the IDs of the partitions that each worker has open.
func (f *fixture) held() map[string][]int {
	f.mu.Lock()
	defer f.mu.Unlock()
	held := make(map[string][]int)
	for id := range f.partitions {
		if h := f.holders[id]; h.Partition != nil && h.Err() == nil {
			held[h.worker] = append(held[h.worker], id)
		}
	}
	return held
}

// awaitBalance waits until the given workers hold equal shares of all partitions. It returns how many were opened since
// its last call.
func (f *fixture) awaitBalance(limit time.Duration, workers ...string) (opens int) {
	f.t.Helper()
	wait.WithinPromise(f.t, limit, func() error {
		held, sum := f.held(), 0
		for _, name := range workers {
			if extra := len(held[name]) - f.partitions/len(workers); extra == 0 || extra == 1 {
				sum += len(held[name])
			}
		}
		if sum != f.partitions {
			return fmt.Errorf("the partitions are held as %v", held)
		}
		return nil
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	opens, f.opens = f.opens, 0
	return opens
}

// partitionOf returns the open partition of a key.
func (f *fixture) partitionOf(w *partition.Worker[string], key string) (held *partition.Partition) {
	f.t.Helper()
	check(f.t, w.Do(f.t.Context(), key, func(p *partition.Partition, _ string) error {
		held = p
		return nil
	}))
	return held
}

// onSend makes a client call f before it sends a message.
func onSend(f func(encoded []byte)) grpc.DialOption {
	return grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string,
		open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := open(ctx, d, cc, method, options...)
		return observedStream{s, f}, err
	})
}

type observedStream struct {
	grpc.ClientStream
	onSend func([]byte)
}

func (s observedStream) SendMsg(m any) error {
	encoded, err := proto.Marshal(m.(proto.Message))
	if err != nil {
		return err
	}
	s.onSend(encoded)
	return s.ClientStream.SendMsg(m)
}

func TestWorkersShareAndHandOver(t *testing.T) {
	withSet(t, 12, func(t *testing.T, f *fixture) {
		d := f.follow()
		_, err := d.Owner("key")
		wantError(t, err, partition.ErrNoOwner, "carts")
		workers := make(map[string]*partition.Worker[string])
		for i, name := range []string{"a", "b", "c"} {
			workers[name] = f.join(f.client, name)
			if opens, want := f.awaitBalance(handOverMax, slices.Collect(maps.Keys(workers))...), 12/(i+1); opens != want {
				t.Errorf("the join of %s has moved %d partitions, want %d", name, opens, want)
			}
		}
		for member, ids := range d.Members() {
			if want := f.held()[member.Name]; !slices.Equal(ids, want) {
				t.Errorf("the directory gives %s the partitions %v, want %v", member.Name, ids, want)
			}
		}
		for _, key := range strings.Fields("one two three four five six") {
			owner, err := d.Owner(key)
			check(t, err)
			for name, w := range workers {
				var state string
				err := w.Do(t.Context(), key, func(_ *partition.Partition, s string) error {
					state = s
					return nil
				})
				refusal, isRefused := errors.AsType[*partition.NotOwnerError](err)
				if (name == owner.Name && state != name) || (name != owner.Name && (!isRefused || refusal.Owner != owner)) {
					t.Errorf("key %q of %v at %s: state %q, error %v", key, owner, name, state, err)
				}
			}
		}
		check(t, workers["a"].Leave())
		if opens := f.awaitBalance(handOverMax, "b", "c"); opens != 4 {
			t.Errorf("the leave has moved %d partitions, want 4", opens)
		}
		check(t, errors.Join(workers["a"].Leave(), workers["b"].Leave(), workers["c"].Leave()))
		wait.For(t, "the set is empty", func() bool { return len(d.Members()) == 0 })
	})
}

// TestAHandOverWaitsForWork has one partition whose work saves its state slowly, and one whose work is stuck.
func TestAHandOverWaitsForWork(t *testing.T) {
	withSet(t, 6, func(t *testing.T, f *fixture) {
		// The first worker gives its oldest partitions away, and keeps these.
		const slow, stuck = 4, 5
		f.onOpen = func(worker string, p *partition.Partition) error {
			switch {
			case worker == "a" && p.ID() == stuck:
				p.Go(func() { <-t.Context().Done() })
			case worker == "a" && p.ID() == slow:
				p.Go(func() {
					<-p.Context().Done()
					time.Sleep(ttl / 2)
					p.Commit(t.Context(), client.PutOp(p.Prefix()+"saved", nil))
				})
			case p.ID() == slow:
				_, err := f.client.Get(t.Context(), p.Prefix()+"saved")
				if err != nil {
					t.Errorf("the next holder lacks the last write: %v", err)
				}
			}
			return nil
		}
		a := f.join(f.client, "a")
		f.awaitBalance(handOverMax, "a")
		f.join(f.client, "b")
		f.awaitBalance(handOverMax, "a", "b")
		left := make(chan error)
		go func() { left <- a.Leave() }()
		time.Sleep(handOverMax)
		if got := f.held()["b"]; !slices.Equal(got, []int{0, 1, 2, 3}) {
			t.Errorf("b holds %v, want all partitions without work", got)
		}
		f.awaitBalance(ttl, "b")
		wantError(t, <-left, nil, "the work on 1 partitions has not ended")
	})
}

func TestAHandOverWaitsForDo(t *testing.T) {
	for name, depart := range map[string]func(*partition.Worker[string]) error{
		"Leave": (*partition.Worker[string]).Leave,
		"Drain": func(w *partition.Worker[string]) error { return w.Drain(context.Background()) },
	} {
		t.Run(name, func(t *testing.T) {
			withSet(t, 1, func(t *testing.T, f *fixture) {
				o := f.options("a")
				o.Weight = 2 // That keeps the only partition at a.
				a, err := f.tryJoin(f.client, o)
				check(t, err)
				f.join(f.client, "b")
				check(t, a.Do(t.Context(), "key", func(p *partition.Partition, _ string) error {
					go depart(a)
					<-p.Context().Done()
					wantError(t, context.Cause(p.Context()), client.ErrNotHeld, "handed over")
					time.Sleep(ttl / 2)
					_, err := p.Commit(t.Context(), client.PutOp("key", nil))
					return err
				}))
				f.awaitBalance(handOverMax, "b")
			})
		})
	}
}

func TestJoinRefusesMistakes(t *testing.T) {
	withSet(t, 4, func(t *testing.T, f *fixture) {
		a := f.join(f.client, "a")
		f.awaitBalance(handOverMax, "a")
		for text, spoil := range map[string]func(*partition.Options){
			"the name of a set":       func(o *partition.Options) { o.Set = "{carts}" },
			"1 to 128":                func(o *partition.Options) { o.Set = "" },
			"Partitions is 0":         func(o *partition.Options) { o.Partitions = 0 },
			"want 1 to 16384":         func(o *partition.Options) { o.Partitions = 1 << 20 },
			"was created with 4":      func(o *partition.Options) { o.Partitions = 8 },
			"the TTL is 30ns":         func(o *partition.Options) { o.TTL = 30 },
			"UTF-8":                   func(o *partition.Options) { o.Name = "\xff" },
			"Weight is -1":            func(o *partition.Options) { o.Weight = -1 },
			"want 1 to 1000000":       func(o *partition.Options) { o.Weight = 1 << 30 },
			"MaxPartitions is -1":     func(o *partition.Options) { o.MaxPartitions = -1 },
			"OpenTimeout is 30ns":     func(o *partition.Options) { o.OpenTimeout = 30 },
			`the address ":80"`:       func(o *partition.Options) { o.Address = ":80" },
			`the address "80"`:        func(o *partition.Options) { o.Address = "80" },
			`the address "[::]:8080"`: func(o *partition.Options) { o.Address = "[::]:8080" },
		} {
			o := f.options("b")
			spoil(&o)
			_, err := f.tryJoin(f.client, o)
			wantError(t, err, client.ErrInvalid, text)
		}
		_, err := f.tryJoin(nil, f.options("b"))
		wantError(t, err, client.ErrInvalid, "nil")
		_, err = partition.Join[any](t.Context(), f.client, f.options("b"), nil)
		wantError(t, err, client.ErrInvalid, "nil")
		wantError(t, a.Do(t.Context(), "key", nil), client.ErrInvalid, "nil")
		_, err = f.tryJoin(f.client, f.options("a"))
		wantError(t, err, partition.ErrNameTaken, `"a"`)
		if opens := f.awaitBalance(handOverMax, "a"); opens != 0 {
			t.Errorf("workers that were refused have moved %d partitions", opens)
		}
	})
}

func TestOnlyOneOfTwoFoundersDecidesThePartitions(t *testing.T) {
	withSet(t, 4, func(t *testing.T, f *fixture) {
		errs := make(chan error)
		for _, partitions := range []int{4, 8} {
			o := f.options(fmt.Sprint("founder", partitions))
			o.Partitions = partitions
			go func() {
				_, err := f.tryJoin(f.client, o)
				errs <- err
			}()
		}
		first, second := <-errs, <-errs
		if first != nil && second != nil {
			t.Errorf("both workers were refused")
		}
		wantError(t, errors.Join(first, second), client.ErrInvalid, "was created with")
	})
}

func TestARestartedWorkerGetsItsPartitionsBack(t *testing.T) {
	withSet(t, 9, func(t *testing.T, f *fixture) {
		doomed := f.newClient()
		f.join(f.client, "a")
		b := f.join(doomed, "b")
		f.join(f.client, "c")
		f.awaitBalance(2*handOverMax, "a", "b", "c")
		before := f.held()
		time.Sleep(handOverMax) // Until it has reported its loads, it would seem to die of them.
		doomed.Close()
		<-b.Done()
		wantError(t, b.Err(), client.ErrClosed, `worker "b"`)
		// The new process has a shorter TTL, and must still wait for the old one's.
		o := f.options("b")
		o.TTL = ttl / 5
		_, err := f.tryJoin(f.client, o)
		check(t, err)
		if opens := f.awaitBalance(handOverMax, "a", "b", "c"); opens != 3 || !maps.EqualFunc(f.held(), before, slices.Equal) {
			t.Errorf("after %d opens, the partitions are held as %v, want %v as before", opens, f.held(), before)
		}
	})
}

func TestAnUnknownOutcomeReopensThePartition(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		var losesResponse atomic.Bool
		o := f.options("a")
		o.TTL = time.Hour // The lost response must not be that of a renewal.
		w, err := f.tryJoin(f.newClient(lossy.DialOption(func() bool { return losesResponse.Swap(false) })), o)
		check(t, err)
		old := f.partitionOf(w, "key")
		time.Sleep(handOverMax) // Nor that of a report.
		losesResponse.Store(true)
		_, err = old.Commit(t.Context(), client.IncrOp("n", 1))
		wantError(t, err, client.ErrUnknownOutcome, "partition 0")
		p := f.partitionOf(w, "key")
		if p.Token() <= old.Token() || old.Err() == nil {
			t.Errorf("the tokens are %d and then %d, and the old partition's error is %v", old.Token(), p.Token(), old.Err())
		}
		_, err = old.Commit(t.Context(), client.IncrOp("n", 1))
		wantError(t, err, client.ErrNotHeld, "claimed again")
		// Neither an impatient caller nor an operation that fails is a reason to load the partition again.
		ctx, cancel := context.WithTimeout(t.Context(), time.Microsecond)
		defer cancel()
		_, err = p.Commit(ctx, client.IncrOp("n", 1), client.PutOp("n", nil, client.IfAbsent()))
		wantError(t, err, client.ErrConditionFailed, "operation 1")
		if results, err := p.Commit(t.Context(), client.IncrOp("n", 1)); err != nil || results[0].Number != 2 {
			t.Errorf("got the results %v and the error %v, want the number 2: the failed commit must change nothing", results, err)
		}
	})
}

// logLines passes on each line of a log.
type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func TestWorkThatDelaysAReopeningIsReported(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		lines, o := make(logLines, 100), f.options("a")
		o.Logger = slog.New(slog.NewTextHandler(lines, &slog.HandlerOptions{Level: slog.LevelWarn}))
		w, err := f.tryJoin(f.client, o)
		check(t, err)
		check(t, w.Do(t.Context(), "key", func(p *partition.Partition, _ string) error {
			p.Reopen()
			wait.For(t, "the worker warns", func() bool { return len(lines) > 0 })
			return nil
		}))
		if line := <-lines; !strings.Contains(line, "cannot open a partition again") {
			t.Errorf("got %q, want a warning that the partition stays closed", line)
		}
		check(t, f.partitionOf(w, "key").Err())
	})
}

func TestAFailedOpenIsReportedAndRepeated(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		errBroken := errors.New("broken")
		var isMended atomic.Bool
		f.onOpen = func(string, *partition.Partition) error {
			if isMended.Load() {
				return nil
			}
			return errBroken
		}
		w := f.join(f.client, "a")
		wantError(t, w.Do(t.Context(), "key", anything), errBroken, "open partition 0")
		isMended.Store(true)
		f.awaitBalance(handOverMax, "a")
	})
}

func TestASetSurvivesTheDeletionOfItsKeys(t *testing.T) {
	withSet(t, 4, func(t *testing.T, f *fixture) {
		f.join(f.client, "a")
		f.join(f.client, "b")
		f.awaitBalance(2*handOverMax, "a", "b")
		for _, prefix := range []string{"", "{carts}/table/head", "{carts}/table/worker/a", "{carts}/lease/", "{carts}/state/", "{carts/2}/fence"} {
			_, err := f.client.Clear(t.Context(), client.Prefix("carts/"+prefix))
			check(t, err)
			time.Sleep(handOverMax)
			wait.NoError(t, func() (err error) {
				f.awaitBalance(ttl, "a", "b")
				f.mu.Lock()
				holders := maps.Clone(f.holders)
				f.mu.Unlock()
				for _, h := range holders {
					_, commitErr := h.Commit(t.Context(), client.PutOp(h.Prefix(), nil))
					err = errors.Join(err, commitErr)
				}
				return err
			})
		}
	})
}

// TestALateClaimDoesNotFenceTheNextOwner pauses a worker in its claim, at each request for the fence. Meanwhile it loses
// its lease, and another worker opens the partition.
func TestALateClaimDoesNotFenceTheNextOwner(t *testing.T) {
	for _, pausedRequest := range []int64{1, 2} {
		t.Run(fmt.Sprint(pausedRequest), func(t *testing.T) {
			withSet(t, 1, func(t *testing.T, f *fixture) {
				var requests atomic.Int64
				paused, resume := make(chan struct{}), make(chan struct{})
				f.join(f.newClient(onSend(func(encoded []byte) {
					if bytes.Contains(encoded, []byte("/fence")) && requests.Add(1) == pausedRequest {
						close(paused)
						<-resume
					}
				})), "a")
				<-paused
				_, err := f.client.Clear(t.Context(), client.Prefix("carts/{carts}/"))
				check(t, err)
				p := f.partitionOf(f.join(f.client, "b"), "key")
				close(resume)
				time.Sleep(handOverMax)
				_, err = p.Commit(t.Context(), client.PutOp("key", nil))
				check(t, err)
			})
		})
	}
}

// TestAnIdleWorkerOnlyRenewsItsLease also shows that many workers can join at once.
func TestAnIdleWorkerOnlyRenewsItsLease(t *testing.T) {
	withSet(t, size.Choose(t, 128, 1024), func(t *testing.T, f *fixture) {
		var messages atomic.Int64
		names, began := make([]string, size.Choose(t, 4, 200)), time.Now()
		var joins sync.WaitGroup
		for i := range names {
			names[i] = fmt.Sprint("w", i)
			c, o := f.client, f.options(names[i])
			o.TTL = 0
			if i == 0 {
				c = f.newClient(onSend(func([]byte) { messages.Add(1) }))
			}
			joins.Go(func() {
				if _, err := f.tryJoin(c, o); err != nil {
					t.Error(err)
				}
			})
		}
		joins.Wait()
		opens := f.awaitBalance(10*time.Second, names...)
		t.Logf("%d workers have shared %d partitions after %v and %d opens", len(names), f.partitions, time.Since(began), opens)
		time.Sleep(2 * time.Second)
		messages.Store(0)
		time.Sleep(10 * time.Second)
		if n := messages.Load(); n < 3 || n > 5 {
			t.Errorf("an idle worker has sent %d messages in one TTL, want its 4 renewals", n)
		}
	})
}

func TestTheRecipeForBackgroundWork(t *testing.T) {
	withSet(t, 0, func(t *testing.T, f *fixture) {
		var running atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() {
			ended <- sweepAll(ctx, f.client, func(p *partition.Partition) {
				running.Add(1)
				defer running.Add(-1)
				<-p.Context().Done()
			})
		}()
		wait.For(t, "all partitions are swept", func() bool { return running.Load() == 16 })
		stop()
		if err := <-ended; err != nil || running.Load() != 0 {
			t.Errorf("the worker has left with the error %v, and %d sweeps are running", err, running.Load())
		}
	})
}

//go:build process && long

package process

import (
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
)

// partitionService is a service on client/partition whose processes all run the current build.
type partitionService struct {
	*partitioned.Service
	t       *testing.T
	program string
}

func newPartitionService(t *testing.T, ttl time.Duration) *partitionService {
	program := partitioned.PresentProgram(t)
	return &partitionService{Service: partitioned.New(t, ttl), t: t, program: program}
}

// serve starts healthy workers named w0, w1 and so on, and then a caller.
func (s *partitionService) serve(workers int, flags ...string) []*partitioned.Process {
	s.t.Helper()
	for i := range workers {
		s.StartWorker(s.program, fmt.Sprint("w", i), flags...)
	}
	s.AwaitShares(s.Workers()...)
	s.StartCaller(s.program, "caller")
	s.AwaitService()
	return s.Workers()
}

// rollOut replaces the running workers as an orchestrator does: it stops an old one only when a new one is ready. It gives up
// at a worker that has failed twice instead, and returns that worker.
func (s *partitionService) rollOut(release string, flags ...string) (stuck *partitioned.Process) {
	s.t.Helper()
	for i, old := range s.Workers() {
		w := s.StartWorker(s.program, fmt.Sprint(release, "-", i), flags...)
		wait.For(s.t, w.Name+" is ready or has failed twice", func() bool { return s.WasReady(w) || s.failuresOf(w) >= 2 })
		if !s.WasReady(w) {
			return w
		}
		s.Stop(old)
	}
	return nil
}

// failuresOf returns how many partitions have left a worker that has opened none.
func (s *partitionService) failuresOf(w *partitioned.Process) int {
	events := s.Events().Of(w.Name)
	if len(events.OfKind(journal.Opened)) > 0 {
		return 0
	}
	return len(events.OfKind(journal.Loading).Partitions()) - s.Shares()[w.Name]
}

// awaitShown waits until the output of "flotilla partitions show" matches some regular expressions, and returns it.
func (s *partitionService) awaitShown(patterns ...string) (shown string) {
	s.t.Helper()
	wait.NoError(s.t, func() error {
		shown = s.Cluster.MustRun("partitions", "show", partitioned.Set)
		for _, pattern := range patterns {
			if !regexp.MustCompile(pattern).MatchString(shown) {
				return fmt.Errorf("want a match of %q in:\n%s", pattern, shown)
			}
		}
		return nil
	})
	return shown
}

// wantFailuresOnlyAt checks that calls have failed only for the partitions that a broken worker has tried.
func (s *partitionService) wantFailuresOnlyAt(broken *partitioned.Process, events partitioned.Events) {
	s.t.Helper()
	tried := events.Of(broken.Name).OfKind(journal.Loading).Partitions()
	s.t.Logf("%s has tried %d partitions, %d at a time", broken.Name, len(tried), events.Of(broken.Name).MostHeld())
	for _, call := range events.Calls().Failed() {
		if !tried[call.Partition] {
			s.t.Fatalf("a call to partition %d has failed, which %s has never had: %s", call.Partition.ID, broken.Name, call.Err)
		}
	}
}

func (s *partitionService) wantNoFailures(events partitioned.Events) {
	s.t.Helper()
	if calls := events.Calls(); len(calls.Failed()) > 0 {
		s.t.Errorf("want no failed call, but %v", calls)
	}
}

// TestPartitionsAvoidABrokenWorker lets a fourth worker join whose function open fails or hangs, and watches two trials.
func TestPartitionsAvoidABrokenWorker(t *testing.T) {
	for fault, warning := range map[string]string{"fails": "cannot open a partition", "hangs": "takes longer than the TTL"} {
		t.Run(fault, func(t *testing.T) {
			s := newPartitionService(t, partitioned.ShortTTL)
			healthy := s.serve(3)
			broken, began := s.StartWorker(s.program, "broken", "-open", fault), time.Now()
			wait.NoError(t, func() error {
				if shares := s.Shares(); shares[broken.Name] > 1 {
					return wait.Permanent(fmt.Errorf("the broken worker has more than one partition: %v", shares))
				}
				if n := s.failuresOf(broken); n < 2 {
					return fmt.Errorf("the broken worker has lost %d partitions, want 2", n)
				}
				return nil
			})
			t.Logf("two trials took %v", time.Since(began).Round(time.Millisecond))
			s.AwaitShares(healthy...)
			s.wantFailuresOnlyAt(broken, s.Finish())
			if s.WasReady(broken) {
				t.Error("the broken worker was ready")
			}
			broken.WaitLine(warning, wait.Deadline)
		})
	}
}

// TestPartitionsStopABadRollout rolls out a release whose function open fails, takes it back, and rolls out a good one.
func TestPartitionsStopABadRollout(t *testing.T) {
	s := newPartitionService(t, partitioned.ShortTTL)
	old := s.serve(4)
	stuck := s.rollOut("bad", "-open", "fails")
	if stuck == nil || !slices.Equal(s.Workers(), append(old, stuck)) {
		t.Fatalf("the bad release has replaced workers: %v", s.Shares())
	}
	t.Logf("flotilla partitions show:\n%s", s.awaitShown(`bad-0 +\S+ +failing`, `this release is broken`))
	s.Stop(stuck)
	s.AwaitShares(old...)
	t.Logf("until the bad release was taken back, %v", s.Events().Calls())
	if stuck := s.rollOut("good"); stuck != nil {
		t.Fatalf("the good release has stopped at %s", stuck.Name)
	}
	s.AwaitShares(s.Workers()...)
	s.wantFailuresOnlyAt(stuck, s.Finish())
}

// TestPartitionsAreSavedInHandOvers replaces all workers three times. They write their counters only in Partition.OnClose.
func TestPartitionsAreSavedInHandOvers(t *testing.T) {
	s := newPartitionService(t, partitioned.DefaultTTL)
	s.serve(4, "-save-on-close")
	s.StartCaller(s.program, "eager", "-interval", "50ms")
	for _, release := range []string{"a", "b", "c"} {
		if stuck := s.rollOut(release, "-save-on-close"); stuck != nil {
			t.Fatalf("the rollout has stopped at %s", stuck.Name)
		}
		s.AwaitShares(s.Workers()...)
	}
	events := s.Finish()
	s.wantNoFailures(events)
	late := 0
	for _, call := range events.OfKind(journal.Increment) {
		if call.HeldAt.IsZero() {
			late++
		}
	}
	t.Logf("%d hand-overs; %d writes have ended after their partition's context", len(events.OfKind(journal.Closed)), late)
	if late == 0 {
		t.Error("no write was running during a hand-over, so the test shows nothing")
	}
}

// TestPartitionsMoveAtThePaceOfASlowWorker lets a third worker join that loads one partition in half a second.
func TestPartitionsMoveAtThePaceOfASlowWorker(t *testing.T) {
	s := newPartitionService(t, partitioned.DefaultTTL)
	s.serve(2)
	slow, began := s.StartWorker(s.program, "slow", "-load-time", "500ms", "-serial"), time.Now()
	s.AwaitReady(slow)
	if n := len(s.Events().Of(slow.Name).OfKind(journal.Opened)); n < 32 {
		t.Errorf("the worker is ready with %d partitions, want its share of 32", n)
	}
	t.Logf("the worker is ready after %v", time.Since(began).Round(time.Millisecond))
	s.AwaitShares(s.Workers()...)
	events := s.Finish()
	s.wantNoFailures(events)
	// The window alternates between 1 and 2. A stall of the machine during a single load lets it double twice more.
	most := events.Of(slow.Name).MostLoading()
	t.Logf("at most %d partitions were loading at once", most)
	if most > 8 {
		t.Error("want at most 8")
	}
}

// TestPartitionsSpareTheFirstWorker starts eight workers of a new set 0.3 s apart, and counts the loads of the first.
func TestPartitionsSpareTheFirstWorker(t *testing.T) {
	for _, test := range []struct {
		name         string
		limit        int
		hasCalls     bool
		loadTime     string
		firstHeldMax int
	}{
		{name: "slow loads", loadTime: "500ms", firstHeldMax: partitioned.Partitions - 1},
		// Without a limit, a lone worker loads whatever it is asked for or has the time for.
		{name: "quick loads", loadTime: "0s", firstHeldMax: partitioned.Partitions},
		{name: "slow loads and calls", loadTime: "500ms", hasCalls: true, firstHeldMax: partitioned.Partitions},
		{name: "quick loads and a limit", loadTime: "0s", limit: 16, firstHeldMax: 16},
		{name: "slow loads, calls and a limit", loadTime: "500ms", hasCalls: true, limit: 16, firstHeldMax: 16},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newPartitionService(t, partitioned.DefaultTTL)
			if test.hasCalls {
				s.StartCaller(s.program, "caller")
			}
			starts := time.Tick(300 * time.Millisecond)
			for i := range 8 {
				<-starts
				s.StartWorker(s.program, fmt.Sprint("w", i), "-load-time", test.loadTime, "-max-partitions", fmt.Sprint(test.limit))
			}
			for _, w := range s.Workers() {
				s.AwaitReady(w)
			}
			s.AwaitShares(s.Workers()...)
			if !test.hasCalls {
				s.StartCaller(s.program, "caller")
			}
			events := s.Finish()
			s.wantNoFailures(events)
			first := events.Of("w0")
			t.Logf("the first worker has begun %d loads, finished %d, and held %d partitions at once; all workers have finished %d",
				len(first.OfKind(journal.Loading)), len(first.OfKind(journal.Opened)), first.MostHeld(), len(events.OfKind(journal.Opened)))
			if first.MostHeld() > test.firstHeldMax {
				t.Errorf("want at most %d at once", test.firstHeldMax)
			}
		})
	}
}

// TestPartitionsOutlastAnUnreadableTable overwrites the head of the table for a TTL, and then lets a worker join.
func TestPartitionsOutlastAnUnreadableTable(t *testing.T) {
	s := newPartitionService(t, partitioned.ShortTTL)
	workers := s.serve(4)
	for _, w := range workers {
		s.AwaitReady(w)
	}
	head, err := s.Client.Get(t.Context(), store.Set(partitioned.Set).HeadKey())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Client.Put(t.Context(), head.Key, []byte("garbage")); err != nil {
		t.Fatal(err)
	}
	for _, w := range workers {
		w.WaitLine("cannot read the set's table", wait.Deadline)
	}
	time.Sleep(partitioned.ShortTTL)
	s.AwaitService()
	if _, err := s.Client.Put(t.Context(), head.Key, head.Value); err != nil {
		t.Fatal(err)
	}
	s.AwaitShares(append(workers, s.StartWorker(s.program, "late"))...)
	s.wantNoFailures(s.Finish())
	if running := s.Workers(); len(running) != 5 {
		t.Errorf("%d of 5 workers are running", len(running))
	}
}

// TestPartitionsOfAFrozenWorkerFailTheirCalls freezes the planner. Calls to it must not wait for their deadline of 40 s.
func TestPartitionsOfAFrozenWorkerFailTheirCalls(t *testing.T) {
	s := newPartitionService(t, partitioned.ShortTTL)
	workers := s.serve(4)
	frozen, began := workers[0], time.Now()
	frozen.Signal(syscall.SIGSTOP)
	s.AwaitShares(workers[1:]...)
	t.Logf("all partitions have served again after %v, with a TTL of %v", time.Since(began).Round(time.Millisecond), partitioned.ShortTTL)
	frozen.Signal(syscall.SIGCONT)
	s.AwaitShares(workers...)
	failed := s.Finish().Calls().Failed()
	if len(failed) == 0 || len(failed) > partitioned.Partitions/4 {
		t.Errorf("%d calls have failed, want some, and at most one for each partition of the frozen worker", len(failed))
	}
	for _, call := range failed {
		if call.Code != codes.Unavailable.String() {
			t.Fatalf("a call has failed after %v with %q, want the code Unavailable", call.Took, call.Err)
		}
	}
}

// TestPartitionsOfSmallSetsAreSpread lets four workers join twelve sets of one partition, one worker after another.
func TestPartitionsOfSmallSetsAreSpread(t *testing.T) {
	s := newPartitionService(t, partitioned.DefaultTTL)
	s.Sets, s.Partitions = nil, 1
	for i := range 12 {
		s.Sets = append(s.Sets, fmt.Sprint("job", i))
	}
	s.StartCaller(s.program, "caller")
	for i := range 4 {
		s.AwaitReady(s.StartWorker(s.program, fmt.Sprint("w", i)))
	}
	for _, set := range s.Sets {
		wait.For(t, "no partition is moving", func() bool {
			return !slices.ContainsFunc(s.Table(set).Workers, func(e plan.Entry) bool { return len(e.Orders) > 0 })
		})
	}
	s.wantNoFailures(s.Finish())
	// A hash of the names decides, so the result is always the same.
	shares := s.Shares()
	t.Logf("the shares are %v", shares)
	if slices.Max(slices.Collect(maps.Values(shares))) > 6 {
		t.Error("a worker has more than half of the sets")
	}
}

// TestPartitionsObeyAnOperator shows a set under load, drains a worker through its restart, and pins a partition.
func TestPartitionsObeyAnOperator(t *testing.T) {
	s := newPartitionService(t, partitioned.DefaultTTL)
	workers := s.serve(4)
	// The planner is drained.
	drained, others := workers[0], workers[1:]
	s.awaitShown(`96 open, 0 loading`, `w0 +\S+ +ready +24 +24`, `w3 +\S+ +ready +24 +24`)

	began := time.Now()
	s.Cluster.MustRun("partitions", "drain", partitioned.Set, drained.Name)
	t.Logf("the drain took %v", time.Since(began).Round(time.Millisecond))
	if shares := s.Shares(); shares[drained.Name] != 0 {
		t.Errorf("the drain has returned, but the shares are %v", shares)
	}
	drained.WaitLine("owned=0", wait.Deadline)
	s.Stop(drained)
	var in, out int
	_, stats, _ := strings.Cut(drained.Tail(10), "stats: ")
	if _, err := fmt.Sscanf(stats, "{Owned:0 Open:0 MovesIn:%d MovesOut:%d", &in, &out); err != nil || in < partitioned.Partitions || out != in {
		t.Errorf("the first worker has not counted that it got and gave all partitions: %s", stats)
	}
	drained = s.Restart(drained)
	s.AwaitReady(drained)
	s.AwaitShares(others...)
	s.awaitShown(`w0 +\S+ +drained +0 +0`)
	s.Cluster.MustRun("partitions", "undrain", partitioned.Set, drained.Name)
	s.AwaitShares(s.Workers()...)

	table := s.Table(partitioned.Set)
	id, receiver := table.Workers[0].Partitions[0], table.Workers[1].Name
	s.Cluster.MustRun("partitions", "move", partitioned.Set, fmt.Sprint(id), receiver)
	if !s.Events().Of(receiver).OfKind(journal.Opened).Partitions()[journal.Partition{Set: partitioned.Set, ID: id}] {
		t.Errorf("the move has returned, but %s has not opened partition %d", receiver, id)
	}
	s.AwaitShares(s.Workers()...)
	if table = s.Table(partitioned.Set); table.Workers[table.Owners()[id]].Name != receiver {
		t.Errorf("partition %d has not stayed at %s: %+v", id, receiver, table)
	}
	t.Logf("flotilla partitions show:\n%s", s.awaitShown(`96 open`, fmt.Sprintf(`(?m)^%d +%s +yes`, id, receiver)))
	s.Cluster.MustRun("partitions", "unpin", partitioned.Set, fmt.Sprint(id))
	if shown := s.awaitShown(); strings.Contains(strings.ToLower(shown), "pinned") {
		t.Errorf("the pin is still shown:\n%s", shown)
	}
	s.wantNoFailures(s.Finish())
}

// TestPartitionsAreCalledWithAProxySet gives all processes an HTTPS_PROXY.
func TestPartitionsAreCalledWithAProxySet(t *testing.T) {
	// Go never uses a proxy for a loopback address or for "localhost", but it compares that name with its case.
	const host = "LOCALHOST"
	var tunnels atomic.Int64
	proxy := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		port, isWorker := strings.CutPrefix(r.Host, host+":")
		if r.Method != http.MethodConnect || !isWorker {
			http.Error(out, "this proxy reaches only the workers", http.StatusForbidden)
			return
		}
		tunnels.Add(1)
		tunnel(out, "127.0.0.1:"+port)
	}))
	t.Cleanup(proxy.Close)
	s := newPartitionService(t, partitioned.DefaultTTL)
	s.Host = host
	t.Setenv("HTTPS_PROXY", proxy.URL)
	t.Setenv("NO_PROXY", "")
	t.Setenv("no_proxy", "")
	s.serve(4)
	s.wantNoFailures(s.Finish())
	t.Logf("%d connections went through the proxy", tunnels.Load())
}

// tunnel answers a request with the method CONNECT.
func tunnel(out http.ResponseWriter, address string) {
	server, err := net.Dial("tcp", address)
	if err != nil {
		http.Error(out, err.Error(), http.StatusBadGateway)
		return
	}
	defer server.Close()
	caller, buffered, err := http.NewResponseController(out).Hijack()
	if err != nil {
		return
	}
	defer caller.Close()
	io.WriteString(caller, "HTTP/1.1 200 OK\r\n\r\n")
	go io.Copy(caller, server)
	io.Copy(server, buffered)
}

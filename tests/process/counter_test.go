//go:build process && long

package process

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// counterService is the processes of examples/counter, and their callers.
type counterService struct {
	t         *testing.T
	cluster   *processes.Cluster
	program   string
	port      int
	workers   [3]*processes.Process
	directory *partition.Directory
	http      *http.Client
	callers   sync.WaitGroup

	// mu guards counters.
	mu       sync.Mutex
	counters []checkedCounter
}

// checkedCounter is a counter that one caller increments and reads.
type checkedCounter struct {
	// value is the latest one that the caller has seen, and unknown is the number of failed increments since.
	value, unknown int
	// servedAt is when the latest request succeeded, and gap is the longest time between two such requests.
	servedAt time.Time
	gap      time.Duration
}

func startCounterService(t *testing.T) *counterService {
	s := &counterService{
		t: t, cluster: processes.Bootstrap(t, 3 /* nodes */, cluster.Shape{Shards: 8, Groups: 2}),
		port:    porttest.ReserveBlock(t),
		program: filepath.Join(t.TempDir(), "counter"), counters: make([]checkedCounter, 24),
		http: &http.Client{Timeout: time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: 24}},
	}
	t.Cleanup(s.http.CloseIdleConnections)
	if out, err := exec.Command("go", "build", "-o", s.program, "../../examples/counter").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	var err error
	if s.directory, err = partition.Follow(t.Context(), s.cluster.Client(), "counters"); err != nil {
		t.Fatal(err)
	}
	for i := range s.workers {
		s.start(i)
	}
	t.Cleanup(s.callers.Wait)
	for i := range s.counters {
		s.callers.Go(func() { s.use(t.Context(), i) })
	}
	s.awaitService(len(s.workers))
	return s
}

func (s *counterService) addr(worker int) string { return fmt.Sprint("127.0.0.1:", s.port+worker) }

func (s *counterService) start(worker int) {
	args := append([]string{s.addr(worker)}, s.cluster.Servers()...)
	s.workers[worker] = processes.Launch(s.t, s.program, fmt.Sprint("counter", worker), args...)
}

// awaitReadiness waits until a worker's readiness probe has a status.
func (s *counterService) awaitReadiness(worker, status int) {
	s.t.Helper()
	wait.NoError(s.t, func() error {
		response, err := s.http.Get("http://" + s.addr(worker) + "/?ready")
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if body, _ := io.ReadAll(response.Body); response.StatusCode != status {
			return fmt.Errorf("the probe gets %s %q, want %d", response.Status, body, status)
		}
		return nil
	})
}

// use increments and reads a counter. Most requests go to its owner, and the others to any worker.
func (s *counterService) use(ctx context.Context, i int) {
	path := fmt.Sprint("/c", i)
	for pace := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-pace {
		owner, err := s.directory.Owner(path)
		if err != nil || rand.N(10) == 0 {
			owner.Address = s.addr(rand.N(len(s.workers)))
		}
		method := [...]string{http.MethodGet, http.MethodPost}[rand.N(2)]
		value, err := s.request(method, "http://"+owner.Address+path)
		s.record(i, method == http.MethodPost, value, err)
	}
}

func (s *counterService) request(method, url string) (int, error) {
	request, err := http.NewRequest(method, url, nil)
	if err != nil {
		return 0, err
	}
	response, err := s.http.Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("%s: %s (%v)", response.Status, body, err)
	}
	return strconv.Atoi(strings.TrimSpace(string(body)))
}

// record checks that a counter has all acknowledged increments, and no others except those that have failed.
func (s *counterService) record(i int, isIncrement bool, value int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.counters[i]
	if err != nil {
		if isIncrement {
			c.unknown++
		}
		return
	}
	if isIncrement {
		c.value++
	}
	if value < c.value || value > c.value+c.unknown {
		s.t.Errorf("counter %d is %d, want %d and up to %d more", i, value, c.value, c.unknown)
	}
	// An increment that has failed may still take effect later.
	c.unknown -= value - c.value
	c.value = value
	if !c.servedAt.IsZero() {
		c.gap = max(c.gap, time.Since(c.servedAt))
	}
	c.servedAt = time.Now()
}

// awaitService waits until the set is balanced with a number of workers, and each counter has been served since. It
// returns the longest time for which a counter was not served, since its last call.
func (s *counterService) awaitService(workers int) (gap time.Duration) {
	s.t.Helper()
	wait.NoError(s.t, func() error {
		members := s.directory.Members()
		for _, ids := range members {
			if len(ids) < 64/workers {
				return fmt.Errorf("the set is not balanced: %v", members)
			}
		}
		if len(members) != workers {
			return fmt.Errorf("the set has %d workers, want %d", len(members), workers)
		}
		return nil
	})
	balancedAt := time.Now()
	for i := range s.counters {
		wait.For(s.t, "the counter is served", func() bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			c := &s.counters[i]
			gap, c.gap = max(gap, c.gap), 0
			return c.servedAt.After(balancedAt)
		})
	}
	return gap
}

// TestTimeWithoutAnOwner reports for how long counters of examples/counter are not served after a worker has stopped in
// order, has joined, was killed or was frozen. Each counter gets a request every 10 ms, and must lose no increment.
func TestTimeWithoutAnOwner(t *testing.T) {
	s := startCounterService(t)
	var stops, joins []time.Duration
	for round := range 9 {
		i := round % len(s.workers)
		s.workers[i].Terminate(wait.Deadline)
		stops = append(stops, s.awaitService(2).Round(time.Millisecond))
		s.start(i)
		joins = append(joins, s.awaitService(3).Round(time.Millisecond))
	}
	t.Logf("after an orderly stop: %v", slices.Sorted(slices.Values(stops)))
	t.Logf("after a join: %v", slices.Sorted(slices.Values(joins)))
	for i := range 2 {
		s.workers[i].Kill()
		t.Logf("after kill -9, with a TTL of 10 s: %v", s.awaitService(2).Round(time.Millisecond))
		s.start(i)
		s.awaitService(3)
	}
	s.workers[2].Signal(syscall.SIGSTOP)
	t.Logf("after SIGSTOP: %v", s.awaitService(2).Round(time.Millisecond))
	s.workers[2].Signal(syscall.SIGCONT)
	s.awaitService(3)
}

// TestTheCounterIsDeployed replaces each worker of examples/counter, and then stops them all at once.
func TestTheCounterIsDeployed(t *testing.T) {
	s := startCounterService(t)
	for i, w := range s.workers {
		w.Terminate(wait.Deadline)
		if w.HasPrinted("leaving at once") {
			t.Errorf("%s has not drained:\n%s", w.Name, w.Tail(5))
		}
		s.start(i)
		s.awaitReadiness(i, http.StatusOK)
	}
	s.awaitService(3)
	// The probe takes no name away.
	for i, path := range []string{"/ready", "/"} {
		wait.NoError(t, func() error {
			value, err := s.request(http.MethodPost, "http://"+s.addr(i)+path)
			if err == nil && value < 1 {
				return wait.Permanent(fmt.Errorf("the counter %s is %d after an increment", path, value))
			}
			return err
		})
	}

	twin := processes.Launch(t, s.program, "twin", append([]string{s.addr(0)}, s.cluster.Servers()...)...)
	if code := twin.WaitExit(wait.Deadline); code == 0 || !twin.HasPrinted("address already in use") {
		t.Errorf("a worker whose address is taken exits with %d:\n%s", code, twin.Tail(5))
	}

	for _, w := range s.workers {
		w.Signal(syscall.SIGTERM)
	}
	for _, w := range s.workers {
		if code := w.WaitExit(wait.Deadline); code != 0 {
			t.Errorf("%s exits with %d:\n%s", w.Name, code, w.Tail(5))
		}
	}
	if !slices.ContainsFunc(s.workers[:], func(w *processes.Process) bool { return w.HasPrinted(partition.ErrNoRoom.Error()) }) {
		t.Error("no worker has given up its drain for lack of room")
	}
}

// TestTheCounterIsNotReadyWithoutItsShare starts a worker of examples/counter while the others are frozen.
func TestTheCounterIsNotReadyWithoutItsShare(t *testing.T) {
	s := startCounterService(t)
	s.workers[2].Terminate(wait.Deadline)
	s.awaitService(2)
	for _, w := range s.workers[:2] {
		w.Signal(syscall.SIGSTOP)
	}
	s.start(2)
	s.awaitReadiness(2, http.StatusServiceUnavailable)
	for _, w := range s.workers[:2] {
		w.Signal(syscall.SIGCONT)
	}
	s.awaitReadiness(2, http.StatusOK)
	s.awaitService(3)
}

// TestTheCounterExitsIfItsWorkerEnds makes the table of examples/counter unreadable for a while, which its workers outlast.
// Another number of partitions then ends them.
func TestTheCounterExitsIfItsWorkerEnds(t *testing.T) {
	s := startCounterService(t)
	kv, key := s.cluster.Client(), store.Set("counters").HeadKey()
	setHead := func(value string) {
		if _, err := kv.Put(t.Context(), key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range s.workers {
		s.awaitReadiness(i, http.StatusOK)
	}
	setHead("garbage")
	for i, w := range s.workers {
		w.WaitLine("cannot read the set's table", wait.Deadline)
		s.awaitReadiness(i, http.StatusOK)
	}
	s.awaitService(3)
	setHead(`{"format":1,"partitions":128}`)
	for _, w := range s.workers {
		if code := w.WaitExit(wait.Deadline); code == 0 || !w.HasPrinted("the number of partitions cannot change") {
			t.Errorf("%s exits with %d:\n%s", w.Name, code, w.Tail(5))
		}
	}
}

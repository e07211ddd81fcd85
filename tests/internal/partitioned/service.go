// Package partitioned runs a service on client/partition as real processes, and checks it. testdata/service is the
// program of its workers and callers, which can also be built with earlier releases.
//
// Each caller reads and increments a counter of its own in each partition, through Directory.Dial. All processes keep
// journals. [Service.Finish] checks in them that:
//
//   - no two holders of a partition have the same token;
//   - no holder's context outlasts the call of open for a later holder;
//   - each holder has loaded all increments that earlier holders have acknowledged, at any time;
//   - each answer has all acknowledged increments, and no others except those of failed calls.
package partitioned

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

const (
	// Set and Partitions describe the set of a new Service.
	Set        = "shop"
	Partitions = 96
	// ShortTTL is for tests that wait for a TTL. A lease still outlasts a stall of one second.
	ShortTTL = 3 * time.Second
	// DefaultTTL is that of client/partition.
	DefaultTTL = 10 * time.Second

	packageDir = "tests/internal/partitioned"
)

// PresentProgram builds the program with the current tree.
func PresentProgram(t testing.TB) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "service-present")
	if out, err := exec.Command("go", "build", "-tags", "present", "-o", path, programDir(t)).CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

// ReleasedProgram builds the program with the packages of a release.
func ReleasedProgram(t testing.TB, r releases.Release) string {
	t.Helper()
	return r.BuildProgram(t, programDir(t), packageDir+"/journal")
}

func programDir(t testing.TB) string {
	return filepath.Join(releases.Root(t), packageDir, "testdata/service")
}

// Service is a cluster with workers and callers. Only the test's goroutine may use it.
type Service struct {
	Cluster *processes.Cluster
	Client  *client.Client
	// Each worker joins all Sets. Change these two fields only before the first process starts.
	Sets       []string
	Partitions int
	// Host is that of new workers' addresses. It must be on loopback.
	Host string

	t                testing.TB
	ttl              time.Duration
	workers, callers []*Process
	freePorts        []int
	journals         []*journal.Reader
	// events has what was read from the journals. Those of one process are in order.
	events Events
}

// Process is a worker or a caller.
type Process struct {
	*processes.Process
	Program string
	flags   []string
}

// IsRunning reports whether the process has not exited. It may be paused.
func (p *Process) IsRunning() bool {
	select {
	case <-p.Exited:
		return false
	default:
		return true
	}
}

// New starts a cluster of one node, for workers with a TTL.
func New(t testing.TB, ttl time.Duration) *Service {
	t.Helper()
	c := processes.Bootstrap(t, 1 /* nodes */, cluster.Shape{Shards: 8, Groups: 2, Replicas: 1})
	return &Service{Cluster: c, Client: c.Client(), Sets: []string{Set}, Partitions: Partitions, Host: "127.0.0.1", t: t, ttl: ttl}
}

// StartWorker starts a worker, and waits until it has joined. testdata/service lists the flags.
func (s *Service) StartWorker(program, name string, flags ...string) *Process {
	s.t.Helper()
	if len(s.freePorts) == 0 {
		first := porttest.ReserveBlock(s.t)
		for i := range porttest.BlockPorts {
			s.freePorts = append(s.freePorts, first+i)
		}
	}
	address := fmt.Sprint(s.Host, ":", s.freePorts[0])
	s.freePorts = s.freePorts[1:]
	return s.startWorker(program, name, append([]string{"-listen", address, "-ttl", s.ttl.String()}, flags...))
}

// Restart starts a worker that has exited again, with the same name and address, and waits until it has joined.
func (s *Service) Restart(w *Process) *Process {
	s.t.Helper()
	return s.startWorker(w.Program, w.Name, w.flags)
}

func (s *Service) startWorker(program, name string, flags []string) *Process {
	s.t.Helper()
	before := len(s.Events().Of(name).OfKind(journal.Joined))
	w := s.launch(program, name, flags)
	s.workers = append(s.workers, w)
	s.await(w, "has joined", func(e Events) bool { return len(e.OfKind(journal.Joined)) > before })
	return w
}

// StartCaller starts a caller. It runs until Finish.
func (s *Service) StartCaller(program, name string, flags ...string) {
	s.t.Helper()
	s.callers = append(s.callers, s.launch(program, name, flags))
}

func (s *Service) launch(program, name string, flags []string) *Process {
	s.t.Helper()
	file, err := os.Create(filepath.Join(s.t.TempDir(), name+".journal"))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { file.Close() })
	s.journals = append(s.journals, &journal.Reader{File: file})
	common := []string{"-name", name, "-journal", file.Name(), "-sets", strings.Join(s.Sets, ","), "-partitions", fmt.Sprint(s.Partitions)}
	return &Process{processes.Launch(s.t, program, name, slices.Concat(common, flags, s.Cluster.Servers())...), program, flags}
}

// Workers returns the running workers, in the order of their starts.
func (s *Service) Workers() []*Process {
	return slices.DeleteFunc(slices.Clone(s.workers), func(w *Process) bool { return !w.IsRunning() })
}

// Events returns all that the journals have so far.
func (s *Service) Events() Events {
	s.t.Helper()
	for _, j := range s.journals {
		added, err := j.Next()
		if err != nil {
			s.t.Fatalf("%s: %v", j.File.Name(), err)
		}
		s.events = append(s.events, added...)
	}
	return s.events
}

// await waits until a condition holds for the events of a process, which must not exit before.
func (s *Service) await(p *Process, description string, condition func(Events) bool) {
	s.t.Helper()
	wait.NoError(s.t, func() error {
		switch isRunning := p.IsRunning(); {
		case condition(s.Events().Of(p.Name)):
			return nil
		case !isRunning:
			return wait.Permanent(fmt.Errorf("%s has exited before it %s", p.Name, description))
		}
		return fmt.Errorf("still waiting until %s %s", p.Name, description)
	})
}

// WasReady reports whether a worker's readiness check has ever succeeded.
func (s *Service) WasReady(w *Process) bool {
	return len(s.Events().Of(w.Name).OfKind(journal.Ready)) > 0
}

// AwaitReady waits until a worker has been ready.
func (s *Service) AwaitReady(w *Process) {
	s.t.Helper()
	s.await(w, "is ready", func(e Events) bool { return len(e.OfKind(journal.Ready)) > 0 })
}

// Stop sends SIGTERM to a worker, and waits until it has drained, left and exited. It fails if any of that does.
func (s *Service) Stop(w *Process) {
	s.t.Helper()
	w.Terminate(wait.Deadline)
	for _, e := range s.Events().Of(w.Name).OfKind(journal.Drained).Failed() {
		s.t.Errorf("%s could not drain: %s", w.Name, e.Err)
	}
}

// Table reads the table of a set.
func (s *Service) Table(set string) plan.Table {
	s.t.Helper()
	decoder := store.Decoder{Set: store.Set(set)}
	items, err := store.Read(s.t.Context(), s.Client, decoder.Set.TablePrefix())
	if err != nil {
		s.t.Fatal(err)
	}
	keys, err := decoder.Table(items)
	if err != nil {
		s.t.Fatal(err)
	}
	return keys.Table
}

// Shares returns how many partitions of all sets each listed worker owns.
func (s *Service) Shares() map[string]int {
	s.t.Helper()
	shares := make(map[string]int)
	for _, set := range s.Sets {
		for _, e := range s.Table(set).Workers {
			shares[e.Name] += len(e.Partitions)
		}
	}
	return shares
}

// AwaitShares waits until the given workers own all partitions in equal shares, and then calls AwaitService.
func (s *Service) AwaitShares(workers ...*Process) {
	s.t.Helper()
	wait.NoError(s.t, func() error {
		shares, rest := s.Shares(), s.Partitions
		for _, w := range workers {
			if extra := shares[w.Name] - s.Partitions/len(workers); extra < 0 || extra > 1 {
				return fmt.Errorf("%s does not have one of %d equal shares: %v", w.Name, len(workers), shares)
			}
			rest -= shares[w.Name]
		}
		if rest != 0 {
			return fmt.Errorf("%d partitions have another owner or none: %v", rest, shares)
		}
		return nil
	})
	s.AwaitService()
}

// AwaitService waits until each caller has made a new, successful call to each partition.
func (s *Service) AwaitService() {
	s.t.Helper()
	since := time.Now()
	for _, caller := range s.callers {
		s.await(caller, "is served by all partitions", func(e Events) bool {
			served := e.Calls().where(func(e journal.Event) bool { return e.Err == "" && e.At.Add(-e.Took).After(since) })
			return len(served.Partitions()) == len(s.Sets)*s.Partitions
		})
	}
}

// Finish waits until all partitions serve, ends the callers, and checks the journals. It logs the figures of the calls, and
// returns all events.
func (s *Service) Finish() Events {
	s.t.Helper()
	s.AwaitService()
	for _, caller := range s.callers {
		caller.Terminate(wait.Deadline)
	}
	events := s.Events()
	lost, problems := events.check()
	for _, problem := range problems[:min(len(problems), 10)] {
		s.t.Error(problem)
	}
	for _, caller := range s.callers {
		s.t.Logf("%s: %v", caller.Name, events.Of(caller.Name).Calls())
	}
	acknowledged := len(events.OfKind(journal.Increment)) - len(events.OfKind(journal.Increment).Failed())
	s.t.Logf("%d of %d acknowledged writes are lost; %d holders, %d violations", lost, acknowledged, len(events.OfKind(journal.Loading)), len(problems))
	return events
}

//go:build process && long

package upgrade

import (
	"fmt"
	"maps"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/partitions/store"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// mixedSet is a service on client/partition with programs of a release and of the current build.
type mixedSet struct {
	*partitioned.Service
	t            *testing.T
	old, present string
	// started counts the workers, and so makes their names unique.
	started int
}

// newMixedSet starts four workers of a release, and a caller of the current build.
func newMixedSet(t *testing.T, release releases.Release) *mixedSet {
	s := &mixedSet{t: t, old: partitioned.ReleasedProgram(t, release), present: partitioned.PresentProgram(t)}
	s.Service = partitioned.New(t, partitioned.ShortTTL)
	for range 4 {
		s.start(s.old)
	}
	s.StartCaller(s.present, "new-caller", "-interval", "600ms")
	return s
}

func (s *mixedSet) start(program string, flags ...string) *partitioned.Process {
	s.t.Helper()
	s.started++
	return s.StartWorker(program, fmt.Sprint(map[string]string{s.old: "old", s.present: "new"}[program], s.started), flags...)
}

// running returns the workers of a program, in the order of their starts.
func (s *mixedSet) running(program string) []*partitioned.Process {
	return slices.DeleteFunc(s.Workers(), func(w *partitioned.Process) bool { return w.Program != program })
}

// oldest returns the first worker in the table, which must be running. It is the planner.
func (s *mixedSet) oldest() *partitioned.Process {
	name, workers := s.Table(partitioned.Set).Workers[0].Name, s.Workers()
	return workers[slices.IndexFunc(workers, func(w *partitioned.Process) bool { return w.Name == name })]
}

// settle waits until the table has just the running workers, they serve equal shares, and the set is planned.
func (s *mixedSet) settle() {
	s.t.Helper()
	s.AwaitShares(s.Workers()...)
	wait.NoError(s.t, func() error {
		table := s.Table(partitioned.Set)
		if len(table.Workers) != len(s.Workers()) || !table.IsPlanned {
			return fmt.Errorf("%d old and %d new workers run, but the table is %+v", len(s.running(s.old)), len(s.running(s.present)), table)
		}
		return nil
	})
	for _, w := range s.Workers() {
		s.AwaitReady(w)
	}
}

// versions returns the versions of all keys of the table and the planner.
func (s *mixedSet) versions() map[string]uint64 {
	s.t.Helper()
	versions := make(map[string]uint64)
	for _, prefix := range []string{store.Set(partitioned.Set).TablePrefix(), store.Set(partitioned.Set).StatePrefix()} {
		items, err := store.Read(s.t.Context(), s.Client, prefix)
		if err != nil {
			s.t.Fatal(err)
		}
		for _, item := range items {
			versions[item.Key] = item.Version
		}
	}
	return versions
}

// wantOnlyRenewals checks that a settled set writes neither its table nor its state for two TTLs. Its leases must be
// renewed in that time, or the table would change.
func (s *mixedSet) wantOnlyRenewals() {
	s.t.Helper()
	// The last reports follow the last loads, and nothing says that they were the last.
	var before map[string]uint64
	wait.For(s.t, "the set has written nothing for half a TTL", func() bool {
		before = s.versions()
		time.Sleep(partitioned.ShortTTL / 2)
		return maps.Equal(before, s.versions())
	})
	time.Sleep(2 * partitioned.ShortTTL)
	if after := s.versions(); !maps.Equal(before, after) {
		s.t.Errorf("a settled set has written keys. Their versions were\n%v, and are\n%v", before, after)
	}
	s.t.Logf("%d old and %d new workers: checked the versions of %d keys", len(s.running(s.old)), len(s.running(s.present)), len(before))
}

// roll replaces four workers of one program by those of another. The oldest worker has a fault during each join.
func (s *mixedSet) roll(from, to string) {
	s.t.Helper()
	// It wakes up with its lease, and with a table from before the join.
	oldest := s.oldest()
	oldest.Signal(syscall.SIGSTOP)
	s.start(to)
	oldest.Signal(syscall.SIGCONT)
	s.settle()
	s.Stop(s.running(from)[3])
	s.settle()

	// It dies while it hands over partitions.
	s.start(to)
	s.oldest().Kill()
	s.settle()
	s.wantOnlyRenewals()

	// It wakes up when others serve its partitions.
	oldest = s.oldest()
	s.start(to)
	oldest.Signal(syscall.SIGSTOP)
	wait.For(s.t, "the frozen worker is removed, and others have opened its partitions", func() bool {
		_, isListed := s.Shares()[oldest.Name]
		return !isListed && s.areAllOpenedByTheirOwners()
	})
	oldest.Signal(syscall.SIGCONT)
	s.settle()
	s.Stop(s.running(from)[0])
	s.settle()

	// It dies, and returns with its name.
	oldest = s.oldest()
	s.start(to)
	oldest.Kill()
	s.Restart(oldest)
	s.settle()
	for _, w := range s.running(from) {
		s.Stop(w)
	}
	s.settle()
	s.wantOnlyRenewals()
}

// areAllOpenedByTheirOwners needs no calls, because those of an old caller wait for a frozen worker.
func (s *mixedSet) areAllOpenedByTheirOwners() bool {
	latest := make(map[int]journal.Event)
	for _, e := range s.Events().OfKind(journal.Opened) {
		if e.Token > latest[e.Partition.ID].Token {
			latest[e.Partition.ID] = e
		}
	}
	table := s.Table(partitioned.Set)
	for id, owner := range table.Owners() {
		if owner < 0 || latest[id].Process != table.Workers[owner].Name {
			return false
		}
	}
	return true
}

// TestPartitionsThroughARollingDeploy replaces workers of the last release by those of the current build, and goes back.
func TestPartitionsThroughARollingDeploy(t *testing.T) {
	s := newMixedSet(t, releases.Latest())
	s.StartCaller(s.old, "old-caller", "-interval", "600ms")
	s.settle()
	s.roll(s.old, s.present)
	s.roll(s.present, s.old)
	s.Finish()
}

// TestPartitionTables kills all workers of a release. Workers of the current build must take over their table, with
// higher tokens and all acknowledged writes.
func TestPartitionTables(t *testing.T) {
	forEachRelease(t, func(t *testing.T, r releases.Release) {
		if r.Level < protocol.Level6 {
			t.Skip("this release has no package partition")
		}
		s := newMixedSet(t, r)
		s.AwaitShares(s.Workers()...)
		for _, w := range s.Workers() {
			w.Kill()
		}
		for range 3 {
			s.start(s.present)
		}
		s.settle()
		s.Finish()
	})
}

//go:build process && long

package upgrade

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
	"github.com/flotilla-kv/flotilla/internal/partitions/store"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned"
	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// mixedSet is a service on client/partition with programs of release 0.6.0, which has no planner, and of the current build.
type mixedSet struct {
	*partitioned.Service
	t            *testing.T
	old, present string
	// started counts the workers, and so makes their names unique.
	started int
}

// newMixedSet starts old workers, and a caller of each build.
func newMixedSet(t *testing.T, workers int) *mixedSet {
	release := releases.Named("0.6.0")
	s := &mixedSet{t: t, old: partitioned.ReleasedProgram(t, release), present: partitioned.PresentProgram(t)}
	s.Service = partitioned.New(t, partitioned.ShortTTL)
	for range workers {
		s.start(s.old)
	}
	s.StartCaller(s.old, "old-caller", "-interval", "600ms")
	s.StartCaller(s.present, "new-caller", "-interval", "600ms")
	s.settle()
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

// oldest returns the first worker in the table, which must be running. It is the planner, if the set has one.
func (s *mixedSet) oldest() *partitioned.Process {
	name, workers := s.Table(partitioned.Set).Workers[0].Name, s.Workers()
	return workers[slices.IndexFunc(workers, func(w *partitioned.Process) bool { return w.Name == name })]
}

// settle waits until the table has just the running workers, they serve equal shares, and the set is planned unless one of
// them is old.
func (s *mixedSet) settle() {
	s.t.Helper()
	s.AwaitShares(s.Workers()...)
	wait.NoError(s.t, func() error {
		table := s.Table(partitioned.Set)
		if len(table.Workers) != len(s.Workers()) || table.IsPlanned != (len(s.running(s.old)) == 0) {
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

// TestPartitionsThroughARollingDeploy replaces workers of release 0.6.0 by those of the current build, and goes back.
func TestPartitionsThroughARollingDeploy(t *testing.T) {
	s := newMixedSet(t, 4)
	s.roll(s.old, s.present)
	s.roll(s.present, s.old)
	s.Finish()
}

// TestPartitionsOfAPlannedSetMeetAnOldWorker lets a worker of release 0.6.0 join while an order stands, and then kills it.
func TestPartitionsOfAPlannedSetMeetAnOldWorker(t *testing.T) {
	s := newMixedSet(t, 1)
	first := s.oldest()
	s.start(s.present)
	giver := s.start(s.present)
	s.Stop(first)
	s.settle()

	// A frozen worker confirms no order.
	s.start(s.present, "-load-time", "100ms", "-serial")
	giver.Signal(syscall.SIGSTOP)
	wait.For(t, "the frozen worker has an order, or is removed", func() bool {
		return !slices.ContainsFunc(s.Table(partitioned.Set).Workers, func(e plan.Entry) bool { return e.Name == giver.Name && len(e.Orders) == 0 })
	})
	old := s.start(s.old)
	t.Logf("the table after the old worker has joined: %+v", s.Table(partitioned.Set).Workers[1])
	giver.Signal(syscall.SIGCONT)
	s.settle()
	old.Kill()
	s.settle()
	s.wantOnlyRenewals()
	s.Finish()
}

// TestPartitionsOfAMixedSetAvoidABrokenWorker lets a new worker whose function open fails join old ones, and watches two
// of its trials. A healthy new worker is then drained by an operator, and by its own program.
func TestPartitionsOfAMixedSetAvoidABrokenWorker(t *testing.T) {
	s := newMixedSet(t, 3)
	healthy := s.Workers()
	broken := s.start(s.present, "-open", "fails")
	for range 2 {
		loads := len(s.Events().Of(broken.Name).OfKind(journal.Loading))
		wait.For(t, "the broken worker has tried again, and has stepped aside", func() bool {
			hasTried := len(s.Events().Of(broken.Name).OfKind(journal.Loading)) > loads
			return hasTried && slices.ContainsFunc(s.Table(partitioned.Set).Workers, func(e plan.Entry) bool {
				return e.Name == broken.Name && e.Leaving && len(e.Partitions) == 0
			})
		})
	}
	s.AwaitShares(healthy...)
	s.Stop(broken)
	if s.WasReady(broken) {
		t.Error("the broken worker was ready")
	}
	s.settle()
	failed := len(s.Events().Calls().Failed())

	drained := s.start(s.present)
	s.settle()
	if _, stderr, code := s.Cluster.Run("partitions", "drain", partitioned.Set, healthy[0].Name); code == 0 || !strings.Contains(stderr, "0.6.0") {
		t.Errorf("the drain of an old worker exits with %d and prints %q, want a refusal", code, stderr)
	}
	s.Cluster.MustRun("partitions", "drain", partitioned.Set, drained.Name)
	s.AwaitShares(healthy...)
	s.Cluster.MustRun("partitions", "undrain", partitioned.Set, drained.Name)
	s.settle()
	s.Stop(drained)
	s.settle()
	events := s.Finish()
	own := events.Of(drained.Name).OfKind(journal.Closed, journal.Drained)
	if len(own.OfKind(journal.Drained)) != 1 || len(own.OfKind(journal.Closed)) < 2*partitioned.Partitions/4 {
		t.Fatalf("want two drains of a quarter of the partitions, but the events are %+v", []journal.Event(own))
	}
	for _, e := range own.OfKind(journal.Closed) {
		if e.HeldAt.After(own.OfKind(journal.Drained)[0].At) {
			t.Errorf("partition %d was held after Drain had returned", e.Partition.ID)
		}
	}
	if later := events.Calls().Failed()[failed:]; len(later) > 0 {
		t.Errorf("during the join and the drains of a healthy worker, %v", later)
	}
}

package filecheck

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

const week = 7 * 24 * time.Hour

// rig is a running Checker over files with the numbers 0 to 3.
type rig struct {
	*Checker
	t         *testing.T
	fs        vfs.FS
	fileBytes int64
	stop      func()

	mu        sync.Mutex // mu guards the fields below.
	reads     [4]int
	findings  [4]Finding
	isDeleted [4]bool
	reports   []string
}

// withRig runs a test on a fake clock. Each file has fileBytes, and a period of 0 turns the background passes off.
func withRig(t *testing.T, fileBytes int64, period time.Duration, test func(*testing.T, *rig)) {
	bubble.Test(t, func(t *testing.T) {
		r := &rig{t: t, fs: vfs.NewMem(), fileBytes: fileBytes, stop: func() {}}
		r.restart(period)
		defer func() { r.stop() }()
		test(t, r)
	})
}

func (r *rig) locked(do func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	do()
}

func (r *rig) restart(period time.Duration) {
	r.stop()
	r.Checker = New(Options{FS: r.fs, Path: "/checked", Logger: slog.New(slog.DiscardHandler), List: r.files,
		OnProblem: func(p Problem, newDamage bool) {
			r.locked(func() {
				r.reports = append(r.reports, fmt.Sprintf("%s repaired=%v new=%v", p.Path, p.Repaired, newDamage))
			})
		}})
	r.SetPeriod(period)
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { r.Run(ctx) })
	r.stop = func() {
		cancel()
		running.Wait()
	}
}

func (r *rig) files(context.Context, raft.GroupID) (files []File, _ error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, gone := range r.isDeleted {
		check := func(_ context.Context, meter Meter) (finding Finding, err error) {
			for range 16 {
				if err := meter(int(r.fileBytes / 16)); err != nil {
					return finding, err
				}
			}
			r.locked(func() {
				r.reads[i]++
				finding = r.findings[i]
			})
			return finding, nil
		}
		if !gone {
			files = append(files, File{Path: fmt.Sprint(i), Bytes: r.fileBytes, Number: uint64(i), Check: check})
		}
	}
	return files, nil
}

// expectReads sleeps for delay, and then checks how often each of the files 0 to 3 has been read to its end.
// A pass reads them in the order 1, 2, 3, 0.
func (r *rig) expectReads(delay time.Duration, want ...int) {
	r.t.Helper()
	time.Sleep(delay)
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.reads[:], want) {
		r.t.Fatalf("the files were read %v times, want %v", r.reads, want)
	}
}

func TestOnePassPerPeriod(t *testing.T) {
	for _, bytes := range []int64{0, 1 << 10, 25 << 30} {
		for _, period := range []time.Duration{time.Minute, week} {
			withRig(t, bytes, period, func(_ *testing.T, r *rig) {
				r.expectReads(firstPause+10*period-time.Second, 10, 10, 10, 10)
			})
		}
	}
}

func TestANewPeriodTakesEffectAtOnce(t *testing.T) {
	withRig(t, 1<<30, 0, func(_ *testing.T, r *rig) {
		r.expectReads(week, 0, 0, 0, 0)
		r.SetPeriod(week)
		r.expectReads(pauseMax+time.Second, 0, 1, 0, 0)
		r.SetPeriod(0) // The second file is being read.
		r.expectReads(week, 0, 1, 0, 0)
		r.SetPeriod(week)
		r.expectReads(time.Minute, 0, 1, 1, 0)
		r.SetPeriod(time.Minute)
		r.expectReads(16*time.Second, 1, 1, 1, 1)
	})
}

func TestAPassContinuesAfterARestart(t *testing.T) {
	withRig(t, 1<<10, week, func(t *testing.T, r *rig) {
		began := time.Now().Add(firstPause)
		for _, want := range [][]int{{0, 1, 0, 0}, {0, 1, 1, 0}, {0, 1, 1, 1}, {1, 1, 1, 1}, {1, 1, 1, 1}} {
			r.expectReads(2*firstPause, want...)
			r.restart(week)
		}
		if last := r.LastPass(); !last.Began.Equal(began) || !last.Ended.After(began) || last.Bytes != 4<<10 {
			t.Errorf("the last pass is %+v, want one that began before the restarts and read all 4 KiB", last)
		}
	})
}

func TestCheckOnDemand(t *testing.T) {
	withRig(t, 16<<20, 0, func(t *testing.T, r *rig) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		_, err := r.Check(ctx, 0, func(done, _ int64) {
			if done > 20<<20 {
				cancel()
			}
		})
		r.expectReads(0, 0, 1, 0, 0)
		if _, groupErr := r.Check(t.Context(), 2 /* group */, nil); !errors.Is(err, context.Canceled) || groupErr != nil || !r.LastPass().Began.IsZero() {
			t.Fatalf("a canceled check returned %v, the check of a group %v, and the last pass is %+v; want Canceled, nil and none", err, groupErr, r.LastPass())
		}
		damaged := Finding{Replicas: []raft.ReplicaKey{{Group: 2, Replica: 1}}}
		r.locked(func() { r.findings = [4]Finding{damaged, damaged} })
		var steps []int64
		pass, err := r.Check(t.Context(), 0, func(done, _ int64) { steps = append(steps, done) })
		if err != nil || !pass.Ended.Equal(pass.Began) || len(r.LastPass().Damaged) != 1 || !slices.IsSorted(steps) || slices.Max(steps) != 64<<20 {
			t.Errorf("a full check returned %+v, %v, with progress %v; want one damaged replica, and progress that rises to 64 MiB", pass, err, steps)
		}
	})
}

func TestCallersAreBounded(t *testing.T) {
	withRig(t, 0 /* fileBytes */, 0 /* period */, func(t *testing.T, r *rig) {
		release := make(chan struct{})
		for range callersMax {
			go func() { _, _ = r.Check(t.Context(), 2, func(_, _ int64) { <-release }) }()
		}
		synctest.Wait()
		if _, err := r.Check(t.Context(), 0, nil); !errors.Is(err, ErrBusy) {
			t.Errorf("one caller too many: got %v, want ErrBusy", err)
		}
		close(release)
		r.expectReads(0, callersMax, callersMax, callersMax, callersMax)
	})
}

func TestProblemsStayUntilTheyAreSolved(t *testing.T) {
	withRig(t, 0 /* fileBytes */, 0 /* period */, func(t *testing.T, r *rig) {
		r.locked(func() {
			r.findings = [4]Finding{{}, {Cause: syscall.EIO}, {Cause: syscall.ENOENT}, {Cause: syscall.EMFILE}}
		})
		if pass, err := r.Check(t.Context(), 0, nil); len(pass.Problems) != 3 {
			t.Fatalf("Check returned %+v, %v; want 3 problems", pass, err)
		}
		r.restart(0)
		time.Sleep(time.Hour)
		if len(r.Problems()) != 3 {
			t.Fatalf("after a restart: got %v, want the 3 problems", r.Problems())
		}
		r.locked(func() {
			r.findings[1].Repaired = true
			r.isDeleted[2] = true
			r.findings[3] = Finding{}
		})
		time.Sleep(time.Hour)
		r.stop()
		want := []string{"1 repaired=false new=true", "2 repaired=false new=true", "3 repaired=false new=false", "1 repaired=true new=false"}
		if len(r.Problems()) > 0 || !slices.Equal(r.reports, want) {
			t.Errorf("got open problems %v and reports %q, want none and %q", r.Problems(), r.reports, want)
		}
	})
}

package partition_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// observation returns for how long a test watches a set, and how often a bad newcomer may get a partition in that time.
func observation(t *testing.T) (d time.Duration, trialsMax int) {
	return size.Choose(t, 12*ttl, 100*ttl), size.Choose(t, 4, 7)
}

func TestABadNewcomerStopsOnePartition(t *testing.T) {
	for name, fault := range map[string]func(*testing.T, *partition.Partition) error{
		"error": func(*testing.T, *partition.Partition) error { return errBroken },
		"panic": func(*testing.T, *partition.Partition) error { panic("broken") },
		"hang":  func(_ *testing.T, p *partition.Partition) error { return hang(p) },
		"hang for good": func(t *testing.T, _ *partition.Partition) error {
			<-t.Context().Done()
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, names(3), func(t *testing.T, f *fleet) {
				f.setFault(func(worker string, p *partition.Partition) error {
					if worker == "bad" {
						return fault(t, p)
					}
					return nil
				})
				bad := f.start("bad")
				d, trialsMax := observation(t)
				unserved := f.observe(d, func() {
					if bad.Ready() == nil {
						t.Fatal("the worker is ready")
					}
				})
				stats := bad.Stats()
				if trials := int(stats.MovesIn); unserved > 1 || trials < trialsMax-1 || trials > trialsMax || int(stats.LoadErrors) < trials-1 {
					t.Errorf("%d partitions were unserved at once, and the worker has %+v", unserved, stats)
				}
				wantError(t, bad.Ready(), nil, "the last error was for partition")
				f.wantLog("cannot open a partition")
				f.setFault(func(string, *partition.Partition) error { return nil })
				f.awaitReady(65*ttl, append(names(3), "bad")...)
			})
		})
	}
}

func TestNoCallFailsBecauseANewcomerDoes(t *testing.T) {
	withFleet(t, names(3), func(t *testing.T, f *fleet) {
		f.setFault(func(worker string, _ *partition.Partition) error { return map[string]error{"bad": errBroken}[worker] })
		stop := f.callAllPartitions(5*time.Millisecond, anything)
		bad := f.start("bad")
		time.Sleep(ttl + handOverMax)
		if slowest, trials := stop(), bad.Stats().MovesIn; slowest > handOverMax || trials != 2 {
			t.Errorf("a call has taken %v, in %d trials", slowest, trials)
		}
	})
}

func TestACrashLoopStopsOnePartition(t *testing.T) {
	for name, nameOf := range map[string]func(int) string{
		"one name":  func(int) string { return "bad" },
		"new names": func(n int) string { return fmt.Sprint("bad", n) },
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, names(3), func(t *testing.T, f *fleet) {
				var crashes atomic.Int64
				f.setFault(func(worker string, p *partition.Partition) error {
					if worker[0] == 'w' {
						return nil
					}
					crashes.Add(1)
					return f.crash(worker, p)
				})
				starts, bad := 0, fleetMember{}
				d, trialsMax := observation(t)
				unserved := f.observe(d, func() {
					if crashes.Load() == int64(starts) {
						bad, starts = f.start(nameOf(starts)), starts+1
					}
					if bad.Worker != nil && bad.Ready() == nil {
						t.Fatal("the worker is ready")
					}
				})
				if unserved > 1 || crashes.Load() != int64(trialsMax) {
					t.Errorf("%d partitions were unserved at once, in %d trials", unserved, crashes.Load())
				}
			})
		})
	}
}

func (f *fleet) reopen(id int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.holders[id].Reopen()
}

func TestAPartitionThatFailsEverywhereMovesAtMostOneOther(t *testing.T) {
	withFleet(t, names(4), func(t *testing.T, f *fleet) {
		var triedBy sync.Map
		f.setFault(func(worker string, p *partition.Partition) error {
			if p.ID() != 7 {
				return nil
			}
			triedBy.Store(worker, true)
			return errBroken
		})
		f.reopen(7)
		d, _ := observation(t)
		f.observe(d, func() {
			for _, name := range names(4) {
				check(t, f.member(name).Ready())
			}
		})
		if opens := f.takeOpens(); opens > 1 || f.unserved() != 1 {
			t.Errorf("%d other partitions have moved, and %d are unserved", opens, f.unserved())
		}
		for _, name := range names(4) {
			if _, hasTried := triedBy.Load(name); !hasTried {
				t.Errorf("%s has not tried the partition", name)
			}
		}
		wantError(t, f.do(t.Context(), f.follow(), 7, anything), errBroken, "open partition 7")
		f.setFault(func(string, *partition.Partition) error { return nil })
		f.awaitReady(3*ttl, names(4)...)
	})
}

func TestAPartitionKillsAtMostTwoWorkers(t *testing.T) {
	withFleet(t, names(4), func(t *testing.T, f *fleet) {
		var servingVictims atomic.Int64
		dead := make(chan string, 100)
		f.setFault(func(worker string, p *partition.Partition) error {
			if p.ID() != 7 {
				return nil
			}
			if len(f.held()[worker]) > 0 {
				servingVictims.Add(1)
			}
			dead <- worker
			return f.crash(worker, p)
		})
		f.reopen(7)
		f.observe(30*ttl, func() {
			if len(dead) > 0 {
				f.start(<-dead)
			}
		})
		if n := servingVictims.Load(); n != 2 || f.unserved() != 1 {
			t.Errorf("%d serving workers have died, and %d partitions are unserved", n, f.unserved())
		}
		wantError(t, f.do(t.Context(), f.follow(), 7, anything), partition.ErrParked, "partition 7")
		for _, name := range names(4) {
			check(t, f.member(name).Ready())
		}
		f.setFault(func(string, *partition.Partition) error { return nil })
		time.Sleep(8 * ttl)
		f.start("w4")
		f.awaitReady(ttl, names(5)...)
	})
}

func TestASlowLoadGetsMoreTime(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		f.onOpen = func(_ string, p *partition.Partition) error {
			select {
			case <-time.After(3 * time.Second):
			case <-p.Context().Done():
			}
			return p.Err()
		}
		o := f.options("a")
		o.OpenTimeout = time.Second
		w, err := f.tryJoin(f.client, o)
		check(t, err)
		wantError(t, w.Do(t.Context(), "key", anything), nil, "open has not returned within 1s")
		wait.WithinPromise(t, 6*time.Second, w.Ready)
		if stats := w.Stats(); stats != (partition.Stats{Owned: 1, Open: 1, MovesIn: 1, Loads: 1, LoadTime: 3 * time.Second, LoadErrors: 2}) {
			t.Errorf("got %+v", stats)
		}
	})
}

func TestALoneWorkersLoadHasNoTimeout(t *testing.T) {
	withFleet(t, nil, func(t *testing.T, f *fleet) {
		f.setFault(func(_ string, p *partition.Partition) error {
			if p.ID() == 7 {
				time.Sleep(10 * ttl)
			}
			return nil
		})
		w := f.start("w0")
		f.awaitReady(10*ttl+handOverMax, "w0")
		if stats := w.Stats(); stats.LoadErrors > 0 || f.log.count("takes longer than the TTL") != 1 {
			t.Errorf("got %+v, and %d warnings", stats, f.log.count("takes longer than the TTL"))
		}
	})
}

func TestAWorkerThatCanOpenNothingAnyMoreIsNotReady(t *testing.T) {
	withFleet(t, names(2), func(t *testing.T, f *fleet) {
		f.setFault(func(worker string, _ *partition.Partition) error { return map[string]error{"w0": errBroken}[worker] })
		for _, id := range f.held()["w0"] {
			f.reopen(id)
		}
		f.awaitBalance(handOverMax, "w1")
		time.Sleep(handOverMax)
		wantError(t, f.member("w0").Ready(), errBroken, `worker "w0"`)
		check(t, f.member("w1").Leave())
		wantError(t, f.member("w1").Ready(), nil, "has left")
	})
}

// slowLog delays a worker between the arrival of a partition and its report.
type slowLog struct{}

func (slowLog) Write(line []byte) (int, error) {
	time.Sleep(ttl / 20)
	return len(line), nil
}

func TestALoadIsReportedBeforeItBegins(t *testing.T) {
	withSet(t, 1, func(t *testing.T, f *fixture) {
		f.onOpen = func(string, *partition.Partition) error {
			if report, err := f.client.Get(t.Context(), "carts/{carts}/state/worker/a"); !bytes.Contains(report.Value, []byte(`"loading":[0]`)) {
				t.Errorf("the report is %s (error %v)", report.Value, err)
			}
			return nil
		}
		o := f.options("a")
		o.Logger = slog.New(slog.NewTextHandler(slowLog{}, nil))
		w, err := f.tryJoin(f.client, o)
		check(t, err)
		wait.WithinPromise(t, ttl, w.Ready)
	})
}

package partition_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestOnCloseLosesNoWrite has counters that are only in memory, and calls that go on after the context has ended.
func TestOnCloseLosesNoWrite(t *testing.T) {
	withFleet(t, nil, func(t *testing.T, f *fleet) {
		var counters sync.Map
		var acknowledged [96]atomic.Int64
		var handOvers atomic.Int64
		f.setFault(func(_ string, p *partition.Partition) error {
			item, err := f.client.Get(p.Context(), p.Prefix()+"state")
			if err != nil && !errors.Is(err, client.ErrNotFound) {
				return err
			}
			stored, _ := strconv.ParseInt(string(item.Value), 10, 64)
			if want := acknowledged[p.ID()].Load(); stored != want {
				t.Errorf("partition %d has %d increments, want %d", p.ID(), stored, want)
			}
			counter := new(atomic.Int64)
			counter.Store(stored)
			counters.Store(p, counter)
			saveOnClose(p, func() []byte {
				handOvers.Add(1)
				return fmt.Append(nil, counter.Load())
			})
			return nil
		})
		for _, name := range names(3) {
			f.start(name)
		}
		stop := f.callAllPartitions(time.Millisecond, func(p *partition.Partition, _ string) error {
			time.Sleep(10 * time.Millisecond)
			counter, _ := counters.Load(p)
			counter.(*atomic.Int64).Add(1)
			acknowledged[p.ID()].Add(1)
			return nil
		})
		for round := 0; handOvers.Load() < size.Choose[int64](t, 150, 1000); round++ {
			wait.WithinPromise(t, ttl, f.start(fmt.Sprint("w", round+3)).Ready)
			old := f.member(fmt.Sprint("w", round))
			if round%2 == 0 {
				check(t, old.Drain(t.Context()))
			}
			check(t, old.Leave())
		}
		stop()
	})
}

// The following tests do what an application's code might do, in each of its functions. Worker w0 has the only partition,
// and hands it over to w1.

// handOver is such a test.
type handOver struct {
	*fleet
	old fleetMember
	// saves counts the successful calls of the function that w0 has registered first, and so runs last.
	saves atomic.Int64
}

func withHandOver(t *testing.T, hook func(*handOver, context.Context, *partition.Partition) error, test func(*testing.T, *handOver)) {
	withFleet(t, nil, func(t *testing.T, f *fleet) {
		f.partitions = 1
		h := &handOver{fleet: f}
		f.setFault(func(worker string, p *partition.Partition) error {
			if worker == "w0" {
				p.OnClose(func(ctx context.Context) error {
					_, err := p.Commit(ctx, client.PutOp(p.Prefix()+"state", nil))
					if err == nil {
						h.saves.Add(1)
					}
					return err
				})
				p.OnClose(func(ctx context.Context) error { return hook(h, ctx, p) })
				p.OnClose(nil)
				p.Go(nil)
			}
			return nil
		})
		// The weight keeps the partition at w0.
		h.old = f.start("w0", func(o *partition.Options) { o.Weight = 2 })
		f.start("w1")
		f.awaitBalance(handOverMax, "w0")
		time.Sleep(handOverMax)
		test(t, h)
	})
}

func noHook(*handOver, context.Context, *partition.Partition) error { return nil }

// want checks that w1 gets the partition in time, and whether the state was saved.
func (h *handOver) want(limit time.Duration, isSaved bool) {
	h.t.Helper()
	h.awaitBalance(limit, "w1")
	saves, unsaved := h.saves.Load(), h.old.Stats().Unsaved
	if (isSaved && (saves != 1 || unsaved != 0)) || (!isSaved && (saves != 0 || unsaved != 1 || h.log.count("without its state being saved") != 1)) {
		h.t.Errorf("the state was saved %d times, and %d hand-overs count as unsaved", saves, unsaved)
	}
}

func TestAHookThatFailsIsRepeated(t *testing.T) {
	var calls atomic.Int64
	withHandOver(t, func(*handOver, context.Context, *partition.Partition) error {
		switch calls.Add(1) {
		case 1:
			return errBroken
		case 2:
			panic("broken")
		case 3:
			runtime.Goexit()
		}
		return nil
	}, func(t *testing.T, h *handOver) {
		check(t, h.old.Leave())
		h.want(handOverMax, true /* isSaved */)
	})
}

func TestAHookThatNeverSucceedsIsReported(t *testing.T) {
	for wantText, hook := range map[string]func(*handOver, context.Context, *partition.Partition) error{
		"partition 0: broken": func(*handOver, context.Context, *partition.Partition) error { return errBroken },
		"partition 0: the work on the partition has not ended": func(h *handOver, _ context.Context, _ *partition.Partition) error {
			<-h.t.Context().Done()
			return nil
		},
		"cannot call Do for its own partition": func(h *handOver, ctx context.Context, _ *partition.Partition) error {
			return h.old.Do(ctx, "key", anything)
		},
		"was not saved": func(h *handOver, _ context.Context, _ *partition.Partition) error { return h.old.Leave() },
	} {
		t.Run(wantText, func(t *testing.T) {
			withHandOver(t, hook, func(t *testing.T, h *handOver) {
				began := time.Now()
				wantError(t, h.old.Drain(t.Context()), nil, wantText)
				h.want(ttl+handOverMax-time.Since(began), false /* isSaved */)
				wantError(t, h.old.Leave(), nil, wantText)
			})
		})
	}
}

func TestAHookMayUseItsPartition(t *testing.T) {
	var lateWork atomic.Int64
	withHandOver(t, func(h *handOver, _ context.Context, p *partition.Partition) error {
		p.Go(func() {
			time.Sleep(ttl / 4)
			lateWork.Add(1)
		})
		p.OnClose(func(context.Context) error {
			lateWork.Add(1)
			return nil
		})
		h.old.Stats()
		return h.old.Ready()
	}, func(t *testing.T, h *handOver) {
		check(t, h.old.Drain(t.Context()))
		if h.want(handOverMax, true /* isSaved */); lateWork.Load() != 2 {
			t.Error("the hand-over has not waited for what the function has started")
		}
	})
}

func TestANestedCallDoesNotKeepTheStateFromBeingSaved(t *testing.T) {
	withHandOver(t, noHook, func(t *testing.T, h *handOver) {
		wantError(t, h.old.Do(t.Context(), "key", func(p *partition.Partition, _ string) error {
			go h.old.Leave()
			<-p.Context().Done()
			return h.old.Do(context.WithoutCancel(t.Context()), "key", anything)
		}), nil, "does not own partition 0")
		h.want(handOverMax, true /* isSaved */)
	})
}

// during calls f inside a call with the given context, when the hand-over has begun.
func (h *handOver) during(ctx context.Context, f func(*partition.Partition) error) error {
	return h.old.Do(ctx, "key", func(p *partition.Partition, _ string) error {
		go h.old.Leave()
		<-p.Context().Done()
		time.Sleep(time.Millisecond)
		return f(p)
	})
}

func TestANestedCallWithTheSameContextRunsInAHandOver(t *testing.T) {
	withHandOver(t, noHook, func(t *testing.T, h *handOver) {
		ctx, began := t.Context(), time.Now()
		check(t, h.during(ctx, func(outer *partition.Partition) error {
			return h.old.Do(ctx, "key", func(p *partition.Partition, state string) error {
				if p != outer || state != "w0" {
					t.Errorf("the nested call has the state %q, or another partition than the outer one", state)
				}
				_, err := p.Commit(ctx, client.PutOp(p.Prefix()+"nested", nil))
				return errors.Join(err, h.old.Do(ctx, "key", anything))
			})
		}))
		h.want(handOverMax-time.Since(began), true /* isSaved */)
	})
}

// Calls with one context overlap without a gap, and each outlasts the one that has let it in.
func TestNestedCallsCountAsWorkAndEndAfterHalfATTL(t *testing.T) {
	var running atomic.Int64
	withHandOver(t, func(*handOver, context.Context, *partition.Partition) error {
		if running.Load() != 0 {
			t.Error("the state is saved while a call runs")
		}
		return nil
	}, func(t *testing.T, h *handOver) {
		ctx, refusal := t.Context(), make(chan error, 1)
		var startNext func()
		startNext = func() {
			go func() {
				time.Sleep(ttl / 30)
				if err := h.old.Do(ctx, "key", func(*partition.Partition, string) error {
					running.Add(1)
					defer running.Add(-1)
					startNext()
					return nil
				}); err != nil {
					refusal <- err
				}
			}()
			time.Sleep(ttl / 20)
		}
		var began time.Time
		check(t, h.during(ctx, func(*partition.Partition) error {
			began = time.Now()
			startNext()
			return nil
		}))
		wantError(t, <-refusal, nil, "does not own partition 0")
		if took := time.Since(began); took < ttl/2-ttl/20 || took > ttl/2+ttl/20 {
			t.Errorf("calls were let in for %v, want half a TTL", took)
		}
		h.want(ttl/20+handOverMax, true /* isSaved */)
	})
}

type testKey struct{}

// sliceContext cannot be compared.
type sliceContext struct {
	context.Context
	_ []byte
}

func TestOtherCallsDoNotRunInAHandOver(t *testing.T) {
	nothing := func(*handOver, *partition.Partition) {}
	distinctive := func() context.Context { return context.WithValue(context.Background(), testKey{}, 1) }
	for name, test := range map[string]struct {
		ctx    context.Context
		before func(*handOver, *partition.Partition)
	}{
		"Background":        {context.Background(), nothing},
		"TODO":              {context.TODO(), nothing},
		"not comparable":    {sliceContext{Context: context.Background()}, nothing},
		"after half a TTL":  {distinctive(), func(*handOver, *partition.Partition) { time.Sleep(ttl / 2) }},
		"after Reopen":      {distinctive(), func(_ *handOver, p *partition.Partition) { p.Reopen() }},
		"without its lease": {distinctive(), func(h *handOver, _ *partition.Partition) { h.old.client.Close() }},
	} {
		t.Run(name, func(t *testing.T) {
			withHandOver(t, noHook, func(t *testing.T, h *handOver) {
				wantError(t, h.during(test.ctx, func(p *partition.Partition) error {
					test.before(h, p)
					return h.old.Do(test.ctx, "key", anything)
				}), nil, "does not own partition 0")
			})
		})
	}
}

func TestACallDoesNotRunBesideOnClose(t *testing.T) {
	var isSaving atomic.Bool
	withHandOver(t, func(*handOver, context.Context, *partition.Partition) error {
		isSaving.Store(true)
		time.Sleep(ttl / 10)
		return nil
	}, func(t *testing.T, h *handOver) {
		check(t, h.during(t.Context(), func(*partition.Partition) error { return nil }))
		wait.For(t, "the state is being saved", isSaving.Load)
		wantError(t, h.old.Do(t.Context(), "key", anything), nil, "does not own partition 0")
	})
}

func TestACallThatLeavesOrDrainsDelaysTheHandOverByATTL(t *testing.T) {
	for name, depart := range map[string]func(*handOver) error{
		"Leave": func(h *handOver) error { return h.old.Leave() },
		"Drain": func(h *handOver) error { return h.old.Drain(h.t.Context()) },
	} {
		t.Run(name, func(t *testing.T) {
			withHandOver(t, noHook, func(t *testing.T, h *handOver) {
				began := time.Now()
				wantError(t, h.old.Do(t.Context(), "key", func(*partition.Partition, string) error { return depart(h) }), nil, "was not saved")
				h.want(ttl+handOverMax-time.Since(began), false /* isSaved */)
			})
		})
	}
}

func TestASpoiledStateIsNotSaved(t *testing.T) {
	withHandOver(t, noHook, func(t *testing.T, h *handOver) {
		check(t, h.old.Do(t.Context(), "key", func(p *partition.Partition, _ string) error {
			p.Reopen()
			return nil
		}))
		left := make(chan error)
		check(t, h.old.Do(t.Context(), "key", func(p *partition.Partition, _ string) error {
			go func() { left <- h.old.Leave() }()
			<-p.Context().Done()
			p.Reopen()
			return nil
		}))
		wantError(t, <-left, nil, "the state may be wrong")
		h.want(handOverMax, false /* isSaved */)
	})
}

func TestACallThatPanicsDoesNotDelayTheHandOver(t *testing.T) {
	withHandOver(t, noHook, func(t *testing.T, h *handOver) {
		func() {
			defer func() { recover() }()
			h.old.Do(t.Context(), "key", func(*partition.Partition, string) error { panic("broken") })
			t.Error("the panic has not reached the caller")
		}()
		check(t, h.old.Leave())
		h.want(handOverMax, true /* isSaved */)
	})
}

func TestAPartitionThatCannotBeReopenedMoves(t *testing.T) {
	withHandOver(t, noHook, func(t *testing.T, h *handOver) {
		check(t, h.old.Do(t.Context(), "key", func(p *partition.Partition, _ string) error {
			p.Go(func() { <-t.Context().Done() })
			p.Reopen()
			return nil
		}))
		h.awaitBalance(2*ttl+handOverMax, "w1")
		// The old worker gets trials, and fails each at once.
		time.Sleep(10 * ttl)
		if stats := h.old.Stats(); stats.Loads != 1 || stats.MovesIn < 2 || h.unserved() > 0 {
			t.Errorf("got %+v, and %d unserved partitions", stats, h.unserved())
		}
	})
}

func TestOpenMayCallBack(t *testing.T) {
	for name, callBack := range map[string]func(fleetMember, *partition.Partition) error{
		"Do": func(m fleetMember, p *partition.Partition) error { return m.DoPartition(p.Context(), p.ID(), anything) },
		"Do without its context": func(m fleetMember, p *partition.Partition) error {
			return m.DoPartition(context.Background(), p.ID(), anything)
		},
		"Leave": func(m fleetMember, _ *partition.Partition) error { return m.Leave() },
		"Drain": func(m fleetMember, p *partition.Partition) error { return m.Drain(context.Background()) },
		"Reopen": func(_ fleetMember, p *partition.Partition) error {
			p.Reopen()
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, names(1), func(t *testing.T, f *fleet) {
				hasJoined := make(chan struct{})
				f.setFault(func(worker string, p *partition.Partition) error {
					if worker == "w0" {
						return nil
					}
					<-hasJoined
					return callBack(f.member(worker), p)
				})
				f.start("w1")
				close(hasJoined)
				wait.For(t, "a partition moves", func() bool { return f.unserved() == 1 })
				f.awaitBalance(4*ttl+handOverMax, "w0")
			})
		})
	}
}

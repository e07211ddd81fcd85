package partition_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	released "github.com/flotilla-kv/flotilla/client/partition/released"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestLongWorkersOfTheLastRelease runs this file.

// mixedSet has workers of this release and of 0.6.0. The names of the latter begin with "old".
type mixedSet struct {
	*fixture
	leave map[string]func() error
	// thawedAt is when a frozen worker is back in the set, or nil.
	thawedAt atomic.Pointer[time.Time]

	// holdersMu guards the fields below.
	holdersMu sync.Mutex
	latest    map[int]anyHolder
	owners    map[int]string
}

// anyHolder is a Partition of either release.
type anyHolder interface {
	ID() int
	Token() uint64
	Err() error
}

func withMixedSet(t *testing.T, test func(*testing.T, *mixedSet)) {
	withSet(t, 96, func(t *testing.T, f *fixture) {
		test(t, &mixedSet{fixture: f, leave: make(map[string]func() error), latest: make(map[int]anyHolder), owners: make(map[int]string)})
	})
}

func (s *mixedSet) opened(name string, p anyHolder) {
	s.holdersMu.Lock()
	defer s.holdersMu.Unlock()
	if former := s.latest[p.ID()]; former != nil && (former.Err() == nil || former.Token() >= p.Token()) {
		s.t.Errorf("%s has opened partition %d, but %s still holds it", name, p.ID(), s.owners[p.ID()])
	}
	s.latest[p.ID()], s.owners[p.ID()] = p, name
}

func (s *mixedSet) startOld(name string) {
	o := released.Options{Set: "carts", Partitions: s.partitions, Name: name, TTL: ttl, Logger: slog.New(slog.DiscardHandler)}
	w, err := released.Join(s.t.Context(), s.client, o, func(p *released.Partition) (any, error) {
		s.opened(name, p)
		return nil, nil
	})
	check(s.t, err)
	s.t.Cleanup(func() { w.Leave() })
	s.leave[name] = w.Leave
}

func (s *mixedSet) startNew(c *client.Client, name string) *partition.Worker[any] {
	w, err := partition.Join(s.t.Context(), c, s.options(name), func(p *partition.Partition) (any, error) {
		if strings.HasPrefix(name, "bad") {
			return nil, errBroken
		}
		s.opened(name, p)
		return nil, nil
	})
	check(s.t, err)
	s.t.Cleanup(func() { w.Leave() })
	s.leave[name] = w.Leave
	return w
}

func (s *mixedSet) shares() map[string]int {
	s.holdersMu.Lock()
	defer s.holdersMu.Unlock()
	shares := make(map[string]int)
	for id, p := range s.latest {
		if p.Err() == nil {
			shares[s.owners[id]]++
		}
	}
	return shares
}

func (s *mixedSet) awaitShares(limit time.Duration, workers ...string) {
	s.t.Helper()
	wait.WithinPromise(s.t, limit, func() error {
		shares := s.shares()
		for _, name := range workers {
			if shares[name] != s.partitions/len(workers) {
				return fmt.Errorf("the shares are %v", shares)
			}
		}
		return nil
	})
}

// checkRest checks that the workers write nothing but their leases, and whether the set is planned.
func (s *mixedSet) checkRest(isPlanned bool) {
	s.t.Helper()
	versions := func() (text string) {
		for _, prefix := range []string{"carts/{carts}/table/", "carts/{carts}/state/"} {
			for item, err := range s.client.Scan(s.t.Context(), client.Prefix(prefix)) {
				check(s.t, err)
				text += fmt.Sprintln(item.Key, item.Version, string(item.Value))
			}
		}
		return text
	}
	time.Sleep(ttl / 2)
	if at := s.thawedAt.Load(); at != nil {
		time.Sleep(time.Until(*at))
	}
	before := versions()
	time.Sleep(ttl)
	if after := versions(); after != before || strings.Contains(after, `"planned":true`) != isPlanned {
		s.t.Errorf("the keys were\n%s\nand then\n%s", before, after)
	}
}

// TestMixedDeploysWithAFrozenPlanner replaces the workers by old ones, and those by new ones. In each run, the oldest new
// worker freezes before another of its writes, for a time that its lease does or does not outlast.
func TestMixedDeploysWithAFrozenPlanner(t *testing.T) {
	for _, frozenFor := range []time.Duration{ttl / 2, 2 * ttl} {
		for frozenWrite, hasFrozen := int64(1), true; hasFrozen; frozenWrite++ {
			var writes atomic.Int64
			// The inner test is a parallel one, and the outer one waits for it.
			t.Run(fmt.Sprint(frozenFor, "-", frozenWrite), func(t *testing.T) {
				t.Run("set", func(t *testing.T) {
					withMixedSet(t, func(t *testing.T, s *mixedSet) {
						deployBothWays(s, s.newClient(onSend(func(encoded []byte) {
							if bytes.Contains(encoded, []byte(`"format":1`)) && writes.Add(1) == frozenWrite {
								s.thawedAt.Store(new(time.Now().Add(frozenFor + 2*ttl)))
								time.Sleep(frozenFor)
							}
						})))
					})
				})
			})
			if hasFrozen = writes.Load() >= frozenWrite; !hasFrozen && frozenWrite < 10 {
				t.Errorf("the planner has written only %d times", writes.Load())
			}
		}
	}
}

func deployBothWays(s *mixedSet, plannersClient *client.Client) {
	const limit = 6 * ttl
	s.startOld("old0")
	s.startNew(plannersClient, "planner")
	s.startNew(s.client, "new0")
	check(s.t, s.leave["old0"]())
	s.startNew(s.client, "new1")
	s.awaitShares(limit, "planner", "new0", "new1")
	s.checkRest(true /* isPlanned */)

	// An old worker joins while orders stand.
	s.startNew(s.client, "new2")
	time.Sleep(20 * time.Millisecond)
	s.startOld("old1")
	s.startOld("old2")
	s.awaitShares(limit, "planner", "new0", "new1", "new2", "old1", "old2")
	s.checkRest(false /* isPlanned */)
	for _, name := range []string{"new0", "new1", "new2", "planner"} {
		// A frozen worker may fail to leave in order.
		s.leave[name]()
	}
	s.awaitShares(limit, "old1", "old2")
	s.checkRest(false /* isPlanned */)
}

func TestMixedSetsLetWorkersStepAside(t *testing.T) {
	withMixedSet(t, func(t *testing.T, s *mixedSet) {
		s.startOld("old0")
		s.startOld("old1")
		bad := s.startNew(s.client, "bad")
		unserved := 0
		for range 1000 {
			if time.Sleep(ttl / 100); bad.Ready() == nil {
				t.Fatal("the bad worker is ready")
			}
			if shares := s.shares(); shares["old0"]+shares["old1"] < s.partitions {
				unserved++
			}
		}
		if unserved > 50 {
			t.Errorf("partitions were unserved for %d %% of the time", unserved/10)
		}
		check(t, bad.Leave())

		good := s.startNew(s.client, "good")
		wait.WithinPromise(t, handOverMax, good.Ready)
		s.awaitShares(0, "old0", "old1", "good")
		check(t, good.Drain(t.Context()))
		s.awaitShares(handOverMax, "old0", "old1")
		s.checkRest(false /* isPlanned */)

		// A drained worker serves again if it is the only one.
		check(t, s.leave["old0"]())
		check(t, s.leave["old1"]())
		s.awaitShares(ttl, "good")
		wantError(t, good.Drain(t.Context()), partition.ErrNoRoom, "good")
	})
}

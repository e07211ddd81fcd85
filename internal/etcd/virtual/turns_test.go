package virtual

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

// slowCluster holds back requests until the test completes them. A virtual etcd's group is the length of its name.
type slowCluster struct {
	t     *testing.T
	turns *Scheduler
	calls sync.WaitGroup

	// mu guards held.
	mu   sync.Mutex
	held []heldRequest
}

type heldRequest struct {
	etcd string
	done func(*flotillav1.Response, error)
}

func groupByNameLength(etcd string) raft.GroupID { return raft.GroupID(len(etcd)) }

// withTurns runs a test in virtual time, and then checks that all turns are free and no call is waiting. A turn is the
// right to have calls in flight to a group, and each group has turnsPerGroup of them.
func withTurns(t *testing.T, turnsPerGroup int, test func(*slowCluster)) {
	bubble.Test(t, func(t *testing.T) {
		c := &slowCluster{t: t, turns: NewScheduler(turnsPerGroup, groupByNameLength)}
		test(c)
		for c.endAll() != "" {
		}
		c.calls.Wait()
		for group, q := range c.turns.queues {
			if q.turnsInUse != 0 || len(q.waitingEtcds) != 0 || len(q.byName) != 0 {
				t.Errorf("group %d is left with %+v, want no turns in use and no waiters", group, *q)
			}
		}
	})
}

func (c *slowCluster) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	name, _ := store.NameOf(string(q.Ops[0].GetRun().Args[1]))
	if q.TimeoutMs != uint32(TimeoutMax.Milliseconds()) {
		c.t.Errorf("the request would free its turn after %d ms", q.TimeoutMs)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.held = append(c.held, heldRequest{name, done})
}

// put starts a call, and waits until it has returned or is blocked.
func (c *slowCluster) put(ctx context.Context, etcd string, value []byte) <-chan error {
	ended := make(chan error, 1)
	c.calls.Go(func() {
		_, err := Call(ctx, Etcd{Cluster: c, Name: etcd, Scheduler: c.turns}, store.Put, &pb.PutRequest{Value: value})
		ended <- err
	})
	synctest.Wait()
	return ended
}

// start starts a put for each name in etcds. Spaces separate the names.
func (c *slowCluster) start(etcds string) {
	for etcd := range strings.FieldsSeq(etcds) {
		c.put(c.t.Context(), etcd, nil)
	}
}

// endAll completes all held requests, and returns the sorted names of their virtual etcds.
func (c *slowCluster) endAll() (etcds string) {
	synctest.Wait()
	c.mu.Lock()
	held := c.held
	c.held = nil
	c.mu.Unlock()
	slices.SortFunc(held, func(a, b heldRequest) int { return strings.Compare(a.etcd, b.etcd) })
	for _, r := range held {
		etcds += r.etcd + " "
		r.done(new(flotillav1.Response), nil)
	}
	return etcds
}

// expect calls endAll once for each step, and checks that the cluster was holding requests for the etcds that the step
// names. No request may be left after the last step.
func (c *slowCluster) expect(steps ...string) {
	c.t.Helper()
	for i, want := range append(steps, "") {
		if got := c.endAll(); strings.TrimSpace(got) != strings.TrimSpace(want) {
			c.t.Errorf("step %d: the cluster has calls of %q, want %q", i, got, want)
		}
	}
}

func TestEachGroupHasItsTurns(t *testing.T) {
	withTurns(t, 2, func(c *slowCluster) {
		c.start("a b c aa")
		c.expect("a aa b", "c")
	})
}

func TestABusyEtcdStarvesNoOther(t *testing.T) {
	withTurns(t, 1, func(c *slowCluster) {
		fullTurn := strings.Repeat("a ", turnCallsMax)
		c.start(fullTurn + fullTurn + "a a b c b")
		c.expect(fullTurn, fullTurn, "b b", "c", "a a")
		c.start("a a b a")
		c.expect("a a", "b", "a")
	})
}

func TestAStalledEtcdLeavesTurnsToOthers(t *testing.T) {
	withTurns(t, 4, func(c *slowCluster) {
		twoFullTurns := strings.Repeat("a ", 2*turnCallsMax)
		c.start(twoFullTurns + "a a b c d")
		c.expect(twoFullTurns+"b c", "a a d")
	})
}

func TestACallWithoutATurnHasNoEffect(t *testing.T) {
	withTurns(t, 1, func(c *slowCluster) {
		c.start("a")
		began := time.Now()
		if err := <-c.put(c.t.Context(), "b", nil); !errors.Is(err, ErrNoAnswers) || time.Since(began) != waitMax {
			c.t.Errorf("while the group did not respond, a call ended after %v with %v; want ErrNoAnswers after waitMax", time.Since(began), err)
		}
		c.start("c")
		lateResult := c.put(c.t.Context(), "d", nil)
		c.endAll()
		if err := <-lateResult; !errors.Is(err, ErrOverloaded) {
			c.t.Errorf("after the group had responded, a call without a turn ended with %v, want ErrOverloaded", err)
		}
		c.expect("c")
	})
}

func TestACallWhoseCallerHasLeftIsNotSent(t *testing.T) {
	withTurns(t, 1, func(c *slowCluster) {
		ctx, cancel := context.WithCancel(c.t.Context())
		cancel()
		<-c.put(ctx, "a", nil)
		c.expect()
	})
}

// The cluster keeps working on a request after its caller has given up, so the turn must stay in use. Otherwise clients
// with short deadlines could bypass the limit.
func TestATurnOutlastsItsCaller(t *testing.T) {
	withTurns(t, 1, func(c *slowCluster) {
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Millisecond)
		defer cancel()
		runningResult, waitingResult := c.put(ctx, "a", nil), c.put(ctx, "b", nil)
		c.start("c")
		<-runningResult
		<-waitingResult
		c.expect("a", "c")
	})
}

// Callers give up just as they get a turn. No turn may be leaked or granted twice.
func TestTurnsWithCallersThatLeave(t *testing.T) {
	const turnsPerGroup = 3
	withTurns(t, turnsPerGroup, func(c *slowCluster) {
		var runningCount, servedCount atomic.Int64
		for etcd := range 26 {
			c.calls.Go(func() {
				for range 200 {
					ctx, cancel := context.WithTimeout(c.t.Context(), rand.N[time.Duration](8))
					if turn, err := c.turns.take(ctx, string(rune('a'+etcd))); err == nil {
						if n := runningCount.Add(1); n > turnsPerGroup {
							c.t.Errorf("%d etcds have a turn at once, want at most turnsPerGroup", n)
						}
						time.Sleep(time.Nanosecond)
						runningCount.Add(-1)
						servedCount.Add(1)
						c.turns.end(turn, true /* wasAnswered */)
					}
					cancel()
				}
			})
		}
		c.calls.Wait()
		if servedCount.Load() < 200 {
			c.t.Errorf("only %d calls got a turn, want at least 200", servedCount.Load())
		}
	})
}

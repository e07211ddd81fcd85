package shardkv

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// publishingGroup is a group whose commits, checks of leadership and deliveries of messages end when the test says so.
type publishingGroup struct {
	*fakeHost
	test *testServer
	// Each channel holds the functions that end the waiting operations of one kind.
	commits, deliveries chan func()
	checks              chan func(raft.Index, error)

	// waitChecks, if set, makes the requests take checks, and receives these.
	waitChecks chan *flotillav1.WaitCheck

	// mu guards term and sent.
	mu   sync.Mutex
	term raft.Term
	// sent lists the payloads of the sent messages. "late" follows those that are marked as late.
	sent []string
}

func withPublishingGroup(t *testing.T, test func(t *testing.T, g *publishingGroup)) {
	bubble.Test(t, func(t *testing.T) {
		const waitingMax = 8
		g := &publishingGroup{
			term:    1,
			commits: make(chan func(), waitingMax), deliveries: make(chan func(), waitingMax),
			checks: make(chan func(raft.Index, error), waitingMax),
		}
		g.test = newTestServer(t, testGroup, nil, func(o *Options) { o.Publish = g.publish })
		defer g.test.server.Close()
		g.test.assignShards(0, 1)
		g.fakeHost = g.test.host
		g.test.server.Attach(g)
		test(t, g)
	})
}

func (g *publishingGroup) Propose(id raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	g.commits <- func() { g.fakeHost.Propose(id, encoded, done) }
}

func (g *publishingGroup) ReadIndex(_ raft.GroupID, _ multiraft.ReadOptions, done func(raft.Index, error)) {
	g.checks <- done
}

func (g *publishingGroup) Leader(id raft.GroupID) (raft.Member, raft.Term, bool) {
	member, _, ok := g.fakeHost.Leader(id)
	g.mu.Lock()
	defer g.mu.Unlock()
	return member, g.term, ok
}

func (g *publishingGroup) publish(messages []keyspace.Message, done func(receivers []int)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range messages {
		g.sent = append(g.sent, string(m.Payload))
		if m.LateBy > 0 {
			g.sent = append(g.sent, "late")
		}
	}
	g.deliveries <- func() { done(make([]int, len(messages))) }
}

// submit starts a script without keys that publishes its sequence number. It returns once the script is proposed.
func (g *publishingGroup) submit(ctx context.Context, seq uint64, timeout time.Duration) <-chan *flotillav1.Response {
	script := fmt.Sprintf("redis.call('publish', 'news', %d)", seq)
	run := &flotillav1.Run{Args: [][]byte{[]byte("eval"), []byte(script), []byte("0")}}
	q := newRequest(&flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
	q.TimeoutMs = uint32(timeout.Milliseconds())
	q.Session = &flotillav1.Session{ClientId: 1, BirthMs: time.Now().Truncate(time.Hour).UnixMilli(), Seq: seq, Lowest: 1}
	q.Id = seq
	q.TakesWaitChecks = g.waitChecks != nil
	responses := make(chan *flotillav1.Response, 1)
	g.test.server.Submit(ctx, []*flotillav1.Request{q}, func(r *flotillav1.Response) {
		if r.WaitCheck != nil {
			g.waitChecks <- r.WaitCheck
			return
		}
		responses <- r
	})
	synctest.Wait()
	return responses
}

func (g *publishingGroup) wantSent(want string) {
	g.test.Helper()
	synctest.Wait()
	g.mu.Lock()
	defer g.mu.Unlock()
	if got := fmt.Sprint(g.sent); got != want {
		g.test.Fatalf("the sent messages are %s, want %s", got, want)
	}
}

func TestAMessageIsLateOnlyIfAnotherLeaderMayHaveAnswered(t *testing.T) {
	const slow, quick = abandonedAgeMin, abandonedAgeMin / 2
	for name, c := range map[string]struct {
		commitTime                    time.Duration
		timesOut, disconnects, isLate bool
		term                          raft.Term
		checkErr                      error
	}{
		"a planned change of leader":       {commitTime: quick, term: 2, checkErr: multiraft.ErrNotLeader},
		"a slow commit":                    {commitTime: slow, term: 1},
		"a timeout":                        {commitTime: quick, term: 1, timesOut: true},
		"the leader was paused":            {commitTime: slow, term: 1, checkErr: multiraft.ErrNotLeader, isLate: true},
		"the leader was elected again":     {commitTime: slow, term: 3, isLate: true},
		"a change and a timeout":           {commitTime: quick, term: 2, checkErr: multiraft.ErrNotLeader, timesOut: true, isLate: true},
		"a change and a broken connection": {commitTime: quick, term: 2, checkErr: multiraft.ErrNotLeader, disconnects: true, isLate: true},
	} {
		t.Run(name, func(t *testing.T) {
			withPublishingGroup(t, func(t *testing.T, g *publishingGroup) {
				ctx, disconnect := context.WithCancel(t.Context())
				defer disconnect()
				timeout := time.Minute
				if c.timesOut {
					timeout = quick / 2
				}
				g.submit(ctx, 1, timeout)
				time.Sleep(c.commitTime)
				if c.disconnects {
					disconnect()
				}
				g.mu.Lock()
				g.term = c.term
				g.mu.Unlock()
				(<-g.commits)()
				if len(g.checks) > 0 {
					(<-g.checks)(0, c.checkErr)
				}
				if c.isLate {
					g.wantSent("[1 late]")
				} else {
					g.wantSent("[1]")
				}
			})
		})
	}
}

func TestMessagesKeepTheOrderOfCommitsWhileTheLeaderIsChecked(t *testing.T) {
	withPublishingGroup(t, func(t *testing.T, g *publishingGroup) {
		g.submit(t.Context(), 1, time.Minute)
		time.Sleep(abandonedAgeMin)
		g.submit(t.Context(), 2, time.Minute)
		(<-g.commits)()
		(<-g.commits)()
		g.wantSent("[]")
		(<-g.checks)(0, nil)
		g.wantSent("[1 2]")
	})
}

func TestAMessageBecomesLateWhileItWaitsForTheCheckOfAnother(t *testing.T) {
	withPublishingGroup(t, func(t *testing.T, g *publishingGroup) {
		g.submit(t.Context(), 1, time.Minute)
		time.Sleep(abandonedAgeMin)
		g.submit(t.Context(), 2, time.Minute)
		g.submit(t.Context(), 3, time.Minute)
		for range 3 {
			(<-g.commits)()
		}
		time.Sleep(abandonedAgeMin)
		(<-g.checks)(0, multiraft.ErrNotLeader)
		g.wantSent("[1 late]")
		(<-g.checks)(0, multiraft.ErrNotLeader) // One check serves both batches.
		g.wantSent("[1 late 2 late 3 late]")
	})
}

func TestAFormerLeaderAsksItsClientsWhetherTheyWait(t *testing.T) {
	withPublishingGroup(t, func(t *testing.T, g *publishingGroup) {
		g.waitChecks = make(chan *flotillav1.WaitCheck, 2)
		confirm := func(check *flotillav1.WaitCheck) {
			g.test.wantCode(g.test.do(&flotillav1.Request{WaitToken: check.Token}), flotillav1.Code_OK)
		}
		for seq := range uint64(3) {
			g.submit(t.Context(), seq+1, time.Minute)
		}
		time.Sleep(abandonedAgeMin)
		for range 3 {
			(<-g.commits)()
		}
		(<-g.checks)(0, multiraft.ErrNotLeader)
		confirm(<-g.waitChecks)
		g.wantSent("[1]")

		(<-g.checks)(0, multiraft.ErrNotLeader)
		ignored := <-g.waitChecks
		confirm(<-g.waitChecks)
		time.Sleep(abandonedAgeMin)
		g.wantSent("[1 2 late]") // The third client's confirmation is too old by now.
		confirm(ignored)
		g.wantSent("[1 2 late]")
		confirm(<-g.waitChecks)
		g.wantSent("[1 2 late 3]")
	})
}

func TestACommitWithMessagesIsExtendedForALimitedTime(t *testing.T) {
	withPublishingGroup(t, func(t *testing.T, g *publishingGroup) {
		g.waitChecks = make(chan *flotillav1.WaitCheck, 2*extensionsMax)
		g.test.wantCode(<-g.submit(t.Context(), 1, time.Second), flotillav1.Code_UNKNOWN)
		if len(g.waitChecks) != extensionsMax {
			t.Errorf("the client was asked %d times to wait, want %d", len(g.waitChecks), extensionsMax)
		}
	})
}

func TestARetryWaitsForTheMessagesOfTheFirstAttempt(t *testing.T) {
	withPublishingGroup(t, func(t *testing.T, g *publishingGroup) {
		first := g.submit(t.Context(), 1, time.Minute)
		retry := g.submit(t.Context(), 1, time.Minute)
		impatient := g.submit(t.Context(), 1, time.Second)
		for range 3 {
			(<-g.commits)()
		}
		g.wantSent("[1]")
		g.test.wantCode(<-impatient, flotillav1.Code_UNKNOWN)
		if len(first)+len(retry) > 0 {
			t.Fatal("an attempt was answered before its message was delivered")
		}
		(<-g.deliveries)()
		g.test.wantCode(<-first, flotillav1.Code_OK)
		g.test.wantCode(<-retry, flotillav1.Code_OK)

		later := g.submit(t.Context(), 1, time.Minute)
		(<-g.commits)()
		g.test.wantCode(<-later, flotillav1.Code_OK)
		g.wantSent("[1]")
	})
}

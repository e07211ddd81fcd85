package shardkv

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// votedMove is a comparedMove whose source has two further voters. They vote like the leader, unless the test says otherwise.
type votedMove struct {
	*comparedMove
	// followers, if set, is the ballot of both followers.
	followers atomic.Pointer[flotillav1.Ballot]
	// isLastPending is true while the last voter computes its digest.
	isLastPending      atomic.Bool
	votes, urgentVotes atomic.Int32
	// pages counts the pages of the copy that the source has sent.
	pages atomic.Int32

	logMu sync.Mutex // logMu guards log.
	log   bytes.Buffer
}

func serveVotedMove(t *testing.T, method machine.Verification, test func(m *votedMove), optionChanges ...func(*Options)) {
	m := new(votedMove)
	serveComparedMove(t, method, func(c *comparedMove) {
		m.comparedMove = c
		test(m)
	}, append(optionChanges, func(o *Options) {
		o.AskVoters = m.askVoters
		o.Logger = slog.New(slog.NewTextHandler(m, nil))
		o.Limits.PageBytes = 1
	})...)
}

func (m *votedMove) Write(line []byte) (int, error) {
	m.logMu.Lock()
	defer m.logMu.Unlock()
	return m.log.Write(line)
}

func (m *votedMove) askVoters(q *flotillav1.PullRequest, done func([]*flotillav1.PullResponse)) {
	m.pulls.Go(func() {
		m.votes.Add(1)
		if q.Urgent {
			m.urgentVotes.Add(1)
		}
		own := m.ballotOf(1, q)
		other := own
		if b := m.followers.Load(); b != nil {
			other = &flotillav1.PullResponse{Ballot: b}
		}
		last := other
		if m.isLastPending.Load() {
			last = &flotillav1.PullResponse{Ballot: &flotillav1.Ballot{Kind: flotillav1.Ballot_KIND_PENDING}}
		}
		done([]*flotillav1.PullResponse{own, other, last})
	})
}

func (m *votedMove) ballotOf(replica uint64, q *flotillav1.PullRequest) *flotillav1.PullResponse {
	q = proto.CloneOf(q)
	q.Replica = replica
	r, _ := m.source.server.Pull(context.Background(), q)
	return r
}

// start is like comparedMove.start, and counts the pages.
func (m *votedMove) start(tamper func(*flotillav1.PullRequest, *flotillav1.PullResponse)) {
	m.comparedMove.start(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
		if q.Want == flotillav1.PullRequest_WANT_SCAN && r.Code == flotillav1.Code_OK {
			m.pages.Add(1)
		}
		if tamper != nil {
			tamper(q, r)
		}
	})
}

// putKeys adds the keys with the given suffixes to the source's shard.
func (m *votedMove) putKeys(suffixes ...string) {
	for _, suffix := range suffixes {
		m.put(taggedKey(suffix))
	}
}

func taggedKey(suffix string) string { return "{" + keyIn(0) + "}" + suffix }

// setStored changes a record of shard 0 behind the back of the state machine. A nil record deletes it.
func (b *testServer) setStored(key string, record []byte) {
	b.host.withLock(func() {
		r := b.host.replica
		storeKey := machine.AppendValueKey(nil, 0, r.shard(0).Incarnation, []byte(key))
		batch := r.replica.NewBatch()
		if record == nil {
			batch.Delete(storeKey)
		} else {
			batch.Set(storeKey, record)
		}
		batch.SetApplied(r.index, 1, raft.Membership{})
		if err := batch.Commit(); err != nil {
			b.Error(err)
		}
	})
}

func TestAMoveByDigestsSendsEachPageOnceAndComparesNoRecords(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.putKeys("a", "b")
		m.start(nil)
		m.waitDone()
		m.wantSteps(0, m.source, "")
		if pages, votes := m.pages.Load(), m.votes.Load(); pages != 3 || votes != 2 {
			t.Errorf("a move of 3 pages has sent %d, and has voted %d times; want 3 and 2", pages, votes)
		}
	})
}

func TestNoPageIsSentBeforeTheVoteConfirms(t *testing.T) {
	for name, test := range map[string]struct {
		ballot    *flotillav1.Ballot
		wantSteps bool
	}{
		"the voters still compute": {ballot: &flotillav1.Ballot{Kind: flotillav1.Ballot_KIND_PENDING}},
		"the voters are down":      {ballot: new(flotillav1.Ballot)},
		"the voters differ":        {ballot: &flotillav1.Ballot{Kind: flotillav1.Ballot_KIND_DIGEST}, wantSteps: true},
	} {
		serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
			m.followers.Store(test.ballot)
			m.isDisputed.Store(true)
			m.start(nil)
			time.Sleep(100 * time.Millisecond)
			m.stepsMu.Lock()
			if pages := m.pages.Load(); pages > 0 || (len(m.steps) > 0) != test.wantSteps {
				t.Errorf("%s: the source has sent %d pages, after the comparisons %v", name, pages, m.steps)
			}
			m.stepsMu.Unlock()
			m.followers.Store(nil)
			m.isDisputed.Store(false)
			m.waitDone()
		})
	}
}

func TestTheSourceVotesAgainBeforeItDeletes(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.start(func(_ *flotillav1.PullRequest, r *flotillav1.PullResponse) {
			if r.Handed != nil {
				m.followers.Store(new(flotillav1.Ballot))
			}
		})
		m.waitHeld(machine.ShardHandedOff, "move finish")
		m.followers.Store(nil)
		m.waitDone()
	})
}

// TestANewDigestNeedsANewVote makes the leader compute its digest again after the vote. It may have read other records.
func TestANewDigestNeedsANewVote(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.putKeys("a", "b")
		m.start(func(*flotillav1.PullRequest, *flotillav1.PullResponse) {
			if export, _ := m.source.host.replica.machine.currentMoves().FindExport(0); m.pages.Load() == 1 && m.followers.Load() == nil {
				m.followers.Store(new(flotillav1.Ballot))
				export.Export.DiscardDigest()
			}
		})
		m.waitHeld(machine.ShardExporting, "move cancel")
		if pages := m.pages.Load(); pages != 1 {
			t.Errorf("the source has sent %d pages, want only the one before the new digest", pages)
		}
	})
}

// TestAWrongCopyNeedsAComparison corrupts a record of the source's leader after the vote. Its running digest does not show
// that, so the second attempt must not rely on a vote.
func TestAWrongCopyNeedsAComparison(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.putKeys("a")
		corrupt := sync.OnceFunc(func() { m.source.setStored(taggedKey("a"), encodeRecord(2, "wrong")) })
		m.isDisputed.Store(true)
		m.start(func(*flotillav1.PullRequest, *flotillav1.PullResponse) {
			if m.pages.Load() > 0 {
				corrupt()
			}
		})
		m.waitUntil("the source serves again", func() bool { return m.source.shard(0).Generation == 3 })
	})
}

func TestOtherScansDoNotHoldUpASmallMove(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		defer m.source.blockScans(2)()
		defer m.target.blockScans(2)()
		m.start(nil)
		m.waitDone()
	})
}

// TestTheCatchUpDoesNotWaitForAllVoters gives the source a new leader after the first copy, while a voter computes its
// digest. The other two are a majority.
func TestTheCatchUpDoesNotWaitForAllVoters(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.start(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
			if q.Want == flotillav1.PullRequest_WANT_SCAN && r.Done {
				m.isLastPending.Store(true)
				m.source.host.withLock(func() { m.source.host.replica.restart(m) })
			}
		})
		m.waitUntil("the target serves the shard", func() bool { return m.target.shard(0).State == machine.ShardOwned })
		m.isLastPending.Store(false)
		m.waitDone()
	})
}

// TestAnOutvotedDigestIsComputedAgain has a client overwrite a record that became wrong after the leader's scan. All
// stored records are then right, but Activate would fail with that digest.
func TestAnOutvotedDigestIsComputedAgain(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		m.putKeys("a")
		m.source.host.commit(machine.EncodeCommand(&machine.MoveEntry{Kind: machine.MoveBeginExport, ID: 1, Generation: 1, Peer: m.target.id}))
		m.source.setStored(taggedKey("a"), encodeRecord(2, "wrong"))
		m.putKeys("a")
		m.followers.Store(&flotillav1.Ballot{Kind: flotillav1.Ballot_KIND_DIGEST})
		m.start(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) {
			if q.Round > 0 {
				t.Error("the shard is copied a second time")
			}
		})
		m.waitDone()
	})
}

func TestABallotDescribesItsReplica(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		q := m.beginExport()
		m.source.host.withLock(func() { m.source.host.leader = selfNode + 1 })
		for _, isMarked := range []bool{false, true} {
			if err := m.source.host.replica.replica.SetUnconfirmed(isMarked); err != nil {
				t.Fatal(err)
			}
			if b := m.ballotOf(1, q).GetBallot(); b.GetKeys().GetCount() != 1 || b.GetUnconfirmed() != isMarked {
				t.Errorf("the ballot of a follower is %v, want one key and the mark %t", b, isMarked)
			}
		}
		if b := m.ballotOf(2, q).GetBallot(); b != nil {
			t.Errorf("a replica has voted in the name of another: %v", b)
		}
	})
}

// TestADifferenceAtTheTargetIsFoundAndNamed changes the target's stored copy before it is verified. The source must keep
// its copy, and the log must say what differs. A client has deleted the first key, which is no difference.
func TestADifferenceAtTheTargetIsFoundAndNamed(t *testing.T) {
	wrong := encodeRecord(1, "wrong")
	for name, test := range map[string]struct {
		suffix string
		record []byte
		write  *flotillav1.Op
		want   string
	}{
		"a changed key":      {suffix: "b", record: wrong, write: wireDeleteKey(taggedKey("a")), want: `}b\""`},
		"a surplus key":      {suffix: "bb", record: wrong, write: wirePut(taggedKey("aa"), "new"), want: `}bb\""`},
		"a last surplus key": {suffix: "z", record: wrong, write: wirePut(taggedKey("aa"), "new"), want: `}z\""`},
		"a lost key":         {suffix: "b", write: wirePut(taggedKey("a"), "new"), want: `}b\" is the first key that is missing`},
		"an overwritten key": {suffix: "b", record: wrong, write: wirePut(taggedKey("b"), "new"), want: "overwritten"},
		"a deleted key":      {suffix: "b", record: wrong, write: wireDeleteKey(taggedKey("b")), want: `}b\" is the first key that is missing`},
	} {
		serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
			m.putKeys("a", "b", "c")
			unblock := m.target.blockScans(scansMax)
			defer unblock()
			m.start(nil)
			m.waitUntil("the target serves the shard", func() bool { return m.target.shard(0).State == machine.ShardOwned })
			m.target.setStored(taggedKey(test.suffix), test.record)
			q := newRequest(test.write)
			q.Group = uint64(m.target.id)
			m.target.wantCode(m.target.do(q), flotillav1.Code_OK)
			unblock()
			m.waitHeld(machine.ShardHandedOff, "has received other data")
			m.logMu.Lock()
			defer m.logMu.Unlock()
			if !strings.Contains(m.log.String(), test.want) {
				t.Errorf("%s: the log lacks %s:\n%s", name, test.want, &m.log)
			}
		})
	}
}

func wireDeleteKey(key string) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: []byte(key)}}}
}

// TestAMoveEndsWhileTheLevelRises raises the level of one group or both at each response of the source. The move
// began in an old data directory, and must keep its method.
func TestAMoveEndsWhileTheLevelRises(t *testing.T) {
	for _, raised := range []string{"source", "target", "both"} {
		for at, responses := int32(1), int32(1); at <= responses; at++ {
			serveVotedMove(t, machine.ByPages, func(m *votedMove) {
				m.putKeys("a", "b")
				raise := func() {
					for name, group := range map[string]*testServer{"source": m.source, "target": m.target} {
						if raised == name || raised == "both" {
							group.host.commit(machine.EncodeCommand(&machine.RaiseLevel{Level: protocol.Highest}))
						}
					}
				}
				var count atomic.Int32
				m.start(func(*flotillav1.PullRequest, *flotillav1.PullResponse) {
					if count.Add(1) == at {
						raise()
					}
				})
				m.waitDone()
				responses = count.Load()
				const wantPages = 2 * 3 // Each page is copied, and then compared.
				if got := m.pages.Load(); got != wantPages {
					t.Errorf("%s raised at response %d: the source has sent %d pages, want %d", raised, at, got, wantPages)
				}
			})
		}
	}
}

// A request may wait for a vote while its replica is removed. If the target then dropped the move, the group would export
// the shard forever.
func TestARemovedReplicaDoesNotEndAMove(t *testing.T) {
	serveVotedMove(t, machine.ByDigests, func(m *votedMove) {
		q := &flotillav1.PullRequest{Group: uint64(m.source.id), Migration: 1, Generation: 1}
		p := &pullRequest{PullRequest: q, server: m.source.server, group: m.source.server.group(m.source.id)}
		if r, err := p.readPage(nil); !r.GetEnded() {
			t.Errorf("an intact replica without the move responds with %v, %v; want Ended", r, err)
		}
		if err := p.group.replica.Destroy(); err != nil {
			t.Error(err)
		}
		if r, err := p.readPage(nil); r.GetEnded() || r.GetCode() != flotillav1.Code_UNAVAILABLE {
			t.Errorf("a removed replica responds with %v, %v; want UNAVAILABLE", r, err)
		}
	})
}

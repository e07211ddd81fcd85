package routing

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
)

const fullStalenessMs = uint32(fetchStalenessMax / time.Millisecond)

// expectStaleness checks the bound of a request. 0 means that it must be linearizable.
func (b *bench) expectStaleness(q *flotillav1.Request, wantMs uint32) {
	b.t.Helper()
	if isStale := q.Consistency == flotillav1.Consistency_STALE; isStale != (wantMs > 0) || q.StalenessMs != wantMs {
		b.t.Fatalf("sent %v, want a staleness of %d ms", q, wantMs)
	}
}

// takeFetches removes and returns the fetches of shards 0 and 3, and checks their bounds.
func (b *bench) takeFetches(lowMs, highMs uint32) (low, high *flotillav1.Request) {
	b.t.Helper()
	low, high = b.takeReads(false /* isCheck */, 0)
	b.expectStaleness(low, lowMs)
	b.expectStaleness(high, highMs)
	return low, high
}

// answerAttempt answers the fetches and the checks of shards 0 and 3.
func (b *bench) answerAttempt(lowMs, highMs uint32, hasLowChanged bool) {
	b.t.Helper()
	low, high := b.takeFetches(lowMs, highMs)
	b.answer(low, flotillav1.Code_OK, withVersion(7, 0))
	b.answer(high, flotillav1.Code_OK, withVersion(7, 3))
	low, high = b.takeReads(true /* isCheck */, 7)
	b.expectStaleness(low, 0)
	b.expectStaleness(high, 0)
	b.answer(low, flotillav1.Code_OK, checkResult(0, hasLowChanged))
	b.answer(high, flotillav1.Code_OK, checkResult(3, false /* hasChanged */))
}

// readBoth reads shards 0 and 3 in one attempt.
func (b *bench) readBoth(lowMs, highMs uint32) {
	b.t.Helper()
	b.submit(gets(0, 3))
	b.answerAttempt(lowMs, highMs, false /* hasLowChanged */)
	b.expectSuccess()
}

func TestAStaleFetchStaysOnItsNodeAndTheCheckGoesToTheLeader(t *testing.T) {
	b := wideBench(t)
	b.readBoth(fullStalenessMs, fullStalenessMs)
	g := b.r.routes.group(b.r.routes.owner(0))
	leader, follower := g.members[0].Node, g.members[1].Node
	b.r.options.Self = func() raft.NodeID { return follower }
	b.submit(gets(0, 3))
	for _, want := range []raft.NodeID{follower, leader} {
		var got raft.NodeID
		for _, s := range b.sends {
			if s.Request.Shard == 0 && s.Request.Nearby == (want == follower) {
				got = s.To.Node
			}
		}
		if got != want {
			t.Fatalf("sent %v, want shard 0 at node %d, and Nearby only at the follower", b.sends, want)
		}
		b.answer(b.stepToShard(0, flotillav1.Txn_READ), flotillav1.Code_OK, withVersion(7, 0))
		b.answer(b.stepToShard(3, flotillav1.Txn_READ), flotillav1.Code_OK, withVersion(7, 3))
	}
	b.expectSuccess()
}

func TestAFetchIsStaleOnlyIfTheCheckSeesEveryChange(t *testing.T) {
	b := wideBench(t)
	unchecked, hidden, leased := gets(0, 3), gets(0, 3), gets(0, 3)
	unchecked.SkipSnapshot = true
	hidden.Ops[0].GetGet().Key = keyname.Receipt(keyIn(0), []byte("id"))
	leased.Consistency = flotillav1.Consistency_LEASE
	for _, q := range []*flotillav1.Request{unchecked, hidden, leased} {
		b.submit(q)
		b.takeFetches(0, 0)
	}
	b = newBench(t)
	b.submit(gets(1, 3)) // They are in one group.
	b.expectStaleness(b.takeRequest(2), 0)
}

func TestAStaleFetchIncludesTheWritesOfItsRouter(t *testing.T) {
	b := wideBench(t)
	b.submit(put(0))
	write := b.stepToShard(0, flotillav1.Txn_STEP_UNSPECIFIED)
	b.readBoth(0, fullStalenessMs)
	b.answer(write, flotillav1.Code_OK)
	b.expectSuccess()
	b.readBoth(0, fullStalenessMs)
	b.now = b.now.Add(70 * time.Millisecond)
	b.readBoth(70, fullStalenessMs)
}

func TestAMissPausesTheStaleFetchesOfItsGroup(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 3))
	b.answerAttempt(fullStalenessMs, fullStalenessMs, true /* hasLowChanged */)
	b.answerAttempt(0, 0, false /* hasLowChanged */)
	b.expectSuccess()
	for range freshFetchesAfterMiss {
		b.readBoth(0, fullStalenessMs)
	}
	b.readBoth(fullStalenessMs, fullStalenessMs)
}

func TestTheSizeOfStaleValuesEndsNoRead(t *testing.T) {
	for name, c := range map[string]struct {
		replyBytes uint64
		code       flotillav1.Code
		fill       func(*flotillav1.Response)
	}{
		"withheld":             {10, flotillav1.Code_BUSY, func(p *flotillav1.Response) { p.NeedBytes = 100 }},
		"over the reply limit": {10, flotillav1.Code_OK, withValueSize(100, 0)},
		"over the limit":       {0, flotillav1.Code_OK, withValueSize(limits.RequestResultBytesMax+1, 0)},
	} {
		t.Run(name, func(t *testing.T) {
			b := wideBench(t)
			q := gets(0, 3)
			q.ReplyBytes = c.replyBytes
			b.submit(q)
			low, high := b.takeFetches(fullStalenessMs, fullStalenessMs)
			b.answer(low, c.code, c.fill)
			b.answer(high, flotillav1.Code_OK, withVersion(6, 3)) // Its attempt has ended.
			b.answerAttempt(0, 0, false /* hasLowChanged */)
			b.expectSuccess()
			b.readBoth(0, 0)
		})
	}
}

func TestARefusedStaleFetchIsRepeated(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 3))
	low, _ := b.takeFetches(fullStalenessMs, fullStalenessMs)
	b.answer(low, flotillav1.Code_INVALID)
	low = b.stepToShard(0, flotillav1.Txn_READ)
	b.expectStaleness(low, 0)
	b.answer(low, flotillav1.Code_INVALID)
	b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
}

// A leader without a majority still answers stale reads. Transactions must not lock keys because of such an answer.
func TestAStaleFetchDoesNotConfirmTheLeader(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 3))
	low, _ := b.takeFetches(fullStalenessMs, fullStalenessMs)
	b.now = b.now.Add(1)
	b.answer(low, flotillav1.Code_OK, withVersion(7, 0))
	if b.r.routes.group(raft.GroupID(low.Group)).answeredAt.Equal(b.now) {
		t.Error("the answer counts as the leader's")
	}
}

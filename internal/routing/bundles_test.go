package routing

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// bundleBench is a wideBench whose groups have all responded, and whose router bundles regardless of the load.
func bundleBench(t *testing.T) *bench {
	b := wideBench(t)
	b.r.bundler.scheduler.CallsMin, b.r.bundler.scheduler.IsEager = 1, true
	for shard := range shardmap.ShardID(4) {
		b.warmUp(shard)
	}
	return b
}

// answerReads answers one round of reads or checks, and returns the number of requests. The results in a shard have the
// versions 1, 2 and so on, and values of ten bytes.
func (b *bench) answerReads(changedShards ...uint64) int {
	sends := b.sends
	b.sends = nil
	for _, s := range sends {
		b.answer(s.Request, flotillav1.Code_OK, func(p *flotillav1.Response) {
			for _, part := range s.Request.Txn.Parts {
				answer := &flotillav1.TxnAnswer{Shard: part.Shard}
				for i := range part.Ops {
					answer.Results = append(answer.Results, &flotillav1.Result{Version: uint64(i + 1), Value: make([]byte, 10)})
				}
				for _, shard := range changedShards {
					answer.Changed = answer.Changed || shard == part.Shard
				}
				p.Parts = append(p.Parts, answer)
			}
		})
	}
	return len(sends)
}

// bundleReads submits reads behind another one, and completes that. So they have just been sent as one bundle.
func (b *bench) bundleReads(requests ...*flotillav1.Request) (members []*Call) {
	b.t.Helper()
	b.submit(gets(0, 1, 2, 3))
	for _, q := range requests {
		members = append(members, b.submit(q))
	}
	b.answerReads()
	b.answerReads()
	b.expectSuccess()
	return members
}

// deliveryOf removes and returns the delivery of a call.
func (b *bench) deliveryOf(c *Call) Delivery {
	b.t.Helper()
	for i, d := range b.deliveries {
		if d.Call == c {
			b.deliveries = append(b.deliveries[:i:i], b.deliveries[i+1:]...)
			return d
		}
	}
	b.t.Fatalf("the call %v has not ended", c.Request)
	return Delivery{}
}

func (b *bench) expectVersions(c *Call, want ...uint64) {
	b.t.Helper()
	d := b.deliveryOf(c)
	if len(d.Response.GetResults()) != len(want) {
		b.t.Fatalf("ended with the failure %+v and the response %v, want the versions %v", d.Failure, d.Response, want)
	}
	for i, result := range d.Response.Results {
		if result.Version != want[i] {
			b.t.Fatalf("got %v, want the versions %v", d.Response, want)
		}
	}
}

func (b *bench) expectIdle() {
	b.t.Helper()
	b.expectQuiet()
	if n := b.r.Calls(); n != 0 {
		b.t.Fatalf("the router still has %d calls", n)
	}
}

func TestReadsInABundleGetTheirOwnResults(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleReads(gets(0, 1, 2), gets(3, 2, 1), gets(2, 0, 3))
	b.do(func() { b.r.Cancel(b.now, members[1], ReasonCancelled) })
	b.expectFailure(ReasonCancelled, false /* mayHaveEffect */)
	if n := b.answerReads() + b.answerReads(); n != 8 {
		t.Errorf("the bundle took %d requests, want two for each group", n)
	}
	b.expectVersions(members[0], 1, 1, 1)
	b.expectVersions(members[2], 3, 2, 2)
	b.expectIdle()
}

func TestOnlyTheMembersOfAChangedShardReadAgain(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleReads(gets(0, 1, 2), gets(1, 2, 3))
	b.answerReads()
	b.answerReads(0)
	b.expectVersions(members[1], 2, 2, 1)
	if len(b.deliveries) != 0 || b.answerReads() != 3 {
		t.Fatal("the member with the changed key does not read its three groups again")
	}
	b.answerReads()
	b.expectVersions(members[0], 1, 1, 1)
	b.expectIdle()
}

// lendShard1 moves shard 1 to the group of shard 0. The result moves it back to its own group.
func (b *bench) lendShard1() (moveBack func()) {
	m := wideMap(11)
	m.Shards[1] = shardmap.Assignment{Group: 2, Generation: 2}
	b.do(func() { b.r.MapChanged(b.now, m) })
	return func() {
		m := wideMap(12)
		m.Shards[1].Generation = 3
		b.do(func() { b.r.MapChanged(b.now, m) })
	}
}

// changeUntilLocked reports changes in shard 0 until all reads lock their keys. It returns the first Prepare.
func (b *bench) changeUntilLocked() (first *flotillav1.Request) {
	b.t.Helper()
	for round := 0; len(b.sends) > 0; round++ {
		if round > 4*readAttemptsMax {
			b.t.Fatal("the reads do not lock")
		}
		if i := slices.IndexFunc(b.sends, func(s Send) bool { return s.Request.Txn.Step == flotillav1.Txn_PREPARE }); i >= 0 && first == nil {
			first = b.stepToShard(0, flotillav1.Txn_PREPARE)
		}
		b.answerReads(0)
	}
	return first
}

func TestReadersOfAChangingKeyLockItTogether(t *testing.T) {
	b := bundleBench(t)
	readers := []*Call{b.submit(gets(0, 3)), b.submit(gets(0, 3)), b.submit(gets(3, 0))}
	first := b.changeUntilLocked()
	b.submit(puts(0, 3))
	b.stepToShard(0, flotillav1.Txn_PREPARE)

	b.answer(first, flotillav1.Code_OK, comparesHold)
	b.commit(b.stepToShard(3, flotillav1.Txn_DECIDE))
	b.expectVersions(readers[0], 1, 31)
	b.commit(b.acceptPrepares(0, 3))
	b.expectVersions(readers[1], 1, 31)
	b.expectVersions(readers[2], 32, 2)
}

func TestLockingReadsDoNotWaitForTheKeysOfOneThatHasLeft(t *testing.T) {
	b := bundleBench(t)
	readers := []*Call{b.submit(gets(0, 3)), b.submit(gets(0, 3)), b.submit(gets(0, 3)), b.submit(gets(0, 3))}
	b.answer(b.changeUntilLocked(), flotillav1.Code_OK, comparesHold)
	b.commit(b.stepToShard(3, flotillav1.Txn_DECIDE))
	b.expectSuccess()
	b.expectPrepares(3)
	b.cancel(readers[1], false /* mayHaveEffect */)
	b.acceptAbort()
	b.expectPrepares(2)
}

// The map changes while the bundle fills. Its first member would then need a third group.
func TestABundleOfLockingReadsDoesNotFollowAShard(t *testing.T) {
	b := bundleBench(t)
	moveBack := b.lendShard1()
	b.submit(gets(0, 3))
	b.submit(gets(0, 3))
	b.submit(gets(0, 1, 3))
	first := b.changeUntilLocked()
	moveBack()
	b.answer(first, flotillav1.Code_OK, comparesHold)
	b.commit(b.stepToShard(3, flotillav1.Txn_DECIDE))
	b.expectPrepares(1, 1)
}

func TestEachReadInABundleHasItsOwnReplyLimit(t *testing.T) {
	b := bundleBench(t)
	tight, roomy := gets(0, 1, 2), gets(0, 1, 2)
	tight.ReplyBytes, roomy.ReplyBytes = 29, 100
	tight.Owner, roomy.Owner = 7, 8
	members := b.bundleReads(tight, roomy)
	if q := b.sends[0].Request; q.ReplyBytes != 129 || q.Owner != 0 {
		t.Errorf("sent %v, want the sum of the limits and no owner", q)
	}
	b.answerReads()
	b.answerReads()
	if p := b.deliveryOf(members[0]).Response; p.GetNeedBytes() != 30 || len(p.Results) > 0 {
		t.Errorf("got %v, want only the size of 30 bytes", p)
	}
	b.expectVersions(members[1], 2, 2, 2)
}

func TestARefusedBundleOfReadsDissolves(t *testing.T) {
	for code, needBytes := range map[flotillav1.Code]uint64{flotillav1.Code_INVALID: 0, flotillav1.Code_BUSY: 2 << 20} {
		b := bundleBench(t)
		members := b.bundleReads(gets(0, 1, 2), gets(1, 2, 3))
		for range 2 { // The first fetch may be stale, and is then repeated.
			refused := b.stepToShard(0, flotillav1.Txn_READ)
			b.answerReads()
			b.answer(refused, code, func(p *flotillav1.Response) { p.NeedBytes = needBytes })
			if members[0].state != stateInBundle {
				break
			}
		}
		for range 3 {
			b.answerReads()
		}
		b.expectVersions(members[0], 1, 1, 1)
		b.expectVersions(members[1], 1, 1, 1)
		b.expectIdle()
	}
}

func TestASilentGroupDelaysOtherReadsOnlyBriefly(t *testing.T) {
	b := bundleBench(t)
	began := b.now
	members := b.bundleReads(gets(0, 1, 2), gets(1, 2, 3))
	b.stepToShard(0, flotillav1.Txn_READ)
	b.answerReads()
	b.advanceTime()
	b.stepToShard(0, flotillav1.Txn_READ)
	b.answerReads()
	b.answerReads()
	b.expectVersions(members[1], 1, 1, 1)
	if took := b.now.Sub(began); took > 250*time.Millisecond {
		t.Errorf("the read took %v", took)
	}

	b.now = b.now.Add(time.Second)
	for shard := range shardmap.ShardID(3) {
		b.warmUp(1 + shard)
	}
	if c := b.submit(gets(0, 1, 2)); c.state == stateInBundle {
		t.Error("a read of a silent group has joined a bundle")
	}
}

func TestWhichReadsStayOutOfBundles(t *testing.T) {
	for name, edit := range map[string]func(*flotillav1.Request){
		"compare":     func(q *flotillav1.Request) { q.Compares = []*flotillav1.Compare{{Key: keyIn(0)}} },
		"stale":       func(q *flotillav1.Request) { q.Consistency = flotillav1.Consistency_STALE },
		"no snapshot": func(q *flotillav1.Request) { q.SkipSnapshot = true },
		"ticket":      func(q *flotillav1.Request) { q.Ticket = 1 },
		"times":       func(q *flotillav1.Request) { q.Times = true },
		"write":       func(q *flotillav1.Request) { q.Ops = append(q.Ops, put(0).Ops...) },
	} {
		q := gets(0, 1, 2)
		edit(q)
		if c := bundleBench(t).submit(q); c.state == stateInBundle {
			t.Errorf("%s: the call has joined a bundle", name)
		}
	}
}

func TestClosingEndsTheMembersOfBundles(t *testing.T) {
	b := bundleBench(t)
	members := append(b.bundleReads(gets(0, 1, 2), gets(1, 2, 3)), b.submit(gets(0, 1, 2)))
	b.sends = nil
	b.do(func() { b.r.CancelAll(b.now, ReasonClosed) })
	for _, c := range members {
		if f := b.deliveryOf(c).Failure; f == nil || f.Reason != ReasonClosed {
			t.Errorf("ended with %+v, want ReasonClosed", f)
		}
	}
	b.expectIdle()
}

package routing

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// withVersion fills in the response to a transaction's read, with the given version for one key in each shard.
func withVersion(version uint64, shards ...uint64) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) {
		for _, s := range shards {
			p.Parts = append(p.Parts, &flotillav1.TxnAnswer{Shard: s, Results: versions(version), Writes: version})
		}
	}
}

// checkResult fills in the response to a check for changed keys.
func checkResult(shard shardmap.ShardID, hasChanged bool) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) {
		p.Parts = []*flotillav1.TxnAnswer{{Shard: uint64(shard), Changed: hasChanged}}
	}
}

// takeReads removes and returns the reads of shards 0 and 3. If isCheck is true, they must be checks for changes since
// the given version.
func (b *bench) takeReads(isCheck bool, sinceVersion uint64) (low, high *flotillav1.Request) {
	b.t.Helper()
	low, high = b.stepToShard(0, flotillav1.Txn_READ), b.stepToShard(3, flotillav1.Txn_READ)
	for _, q := range []*flotillav1.Request{low, high} {
		if p := q.Txn.Parts[0]; q.Session != nil || len(p.Ops) != 1 || p.Check != isCheck || p.Since != sinceVersion {
			b.t.Fatalf("sent %v, want check %v since %d", q, isCheck, sinceVersion)
		}
	}
	b.expectQuiet()
	return low, high
}

func TestAReadOfSeveralGroupsIsChecked(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(3, 0))
	low, high := b.takeReads(false /* isCheck */, 0)
	b.answer(high, flotillav1.Code_OK, withVersion(7, 3))
	b.expectQuiet()
	b.answer(low, flotillav1.Code_OK, withVersion(7, 0))
	low, high = b.takeReads(true /* isCheck */, 7)
	b.answer(low, flotillav1.Code_OK, checkResult(0, true /* hasChanged */))
	b.answer(high, flotillav1.Code_OK, checkResult(3, false /* hasChanged */))

	// A key has changed, so both shards are read again.
	low, high = b.takeReads(false /* isCheck */, 0)
	b.answer(low, flotillav1.Code_OK, withVersion(8, 0))
	b.answer(high, flotillav1.Code_OK, withVersion(8, 3), func(p *flotillav1.Response) { p.Parts[0].Results[0].Version = 9 })
	low, high = b.takeReads(true /* isCheck */, 8)
	b.answer(low, flotillav1.Code_OK, checkResult(0, false /* hasChanged */))
	b.answer(high, flotillav1.Code_OK, checkResult(3, false /* hasChanged */))
	d := b.takeDelivery()
	if d.Failure != nil || !d.Response.Compared || d.Response.Results[0].Version != 9 || d.Response.Results[1].Version != 8 {
		t.Fatalf("ended with the failure %+v and the response %v, want the versions 9 and 8", d.Failure, d.Response)
	}
}

func TestAReadOfOneGroupNeedsOneMessage(t *testing.T) {
	b := newBench(t)
	b.submit(gets(1, 3))
	b.answer(b.takeRequest(2), flotillav1.Code_OK, withVersion(4, 1, 3))
	if d := b.takeDelivery(); d.Failure != nil || len(d.Response.Results) != 2 {
		t.Fatalf("ended with the failure %+v and the response %v, want 2 results", d.Failure, d.Response)
	}
}

func TestKeysThatChangeAllTheTimeAreLocked(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 3))
	b.answerAttempt(fullStalenessMs, fullStalenessMs, true /* hasLowChanged */) // A stale attempt does not count.
	for range readAttemptsMax {
		low, high := b.takeReads(false /* isCheck */, 0)
		b.answer(low, flotillav1.Code_OK, withVersion(7, 0))
		b.answer(high, flotillav1.Code_OK, withVersion(7, 3))
		low, high = b.takeReads(true /* isCheck */, 7)
		b.answer(low, flotillav1.Code_OK, checkResult(0, true /* hasChanged */))
		b.answer(high, flotillav1.Code_OK, checkResult(3, false /* hasChanged */))
	}
	decide := b.acceptPrepares(0, 3)
	if !decide.Txn.Results {
		t.Fatalf("sent %v, want a Decide that asks for results", decide)
	}
	b.answer(decide, flotillav1.Code_OK, committedBy(0))
	b.expectSuccess()
}

// TestAReadNeverMayHaveHadAnEffect checks that a read never has an unknown outcome, even if it locks keys.
func TestAReadNeverMayHaveHadAnEffect(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	q := gets(0, 3)
	q.Compares = []*flotillav1.Compare{{Key: keyIn(0)}}
	c := b.submit(q)
	b.acceptPrepares(0, 3)
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	if f := b.expectFailure(ReasonCancelled, false /* mayHaveEffect */); f.Write != (WriteID{}) {
		t.Errorf("a read has the write ID %+v", f.Write)
	}
	// The participant is not released, because the home may have decided.
	b.expectQuiet()
}

func TestAReadFollowsItsShards(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 3))
	low, high := b.takeReads(false /* isCheck */, 0)
	b.answer(high, flotillav1.Code_OK, withVersion(7, 3))
	b.answer(low, flotillav1.Code_MOVED, ownerIs(5))
	q := b.takeRequest(1)
	if q.Group != 5 || len(q.Txn.Parts) != 2 {
		t.Fatalf("sent %v, want one read of both shards at group 5", q)
	}
	b.answer(q, flotillav1.Code_OK, withVersion(7, 0, 3))
	b.expectSuccess()
}

func TestStaleReadsAreSplit(t *testing.T) {
	b := wideBench(t)
	q := gets(3, 0, 3)
	q.Consistency = flotillav1.Consistency_STALE
	q.StalenessMs = 50
	b.submit(q)
	for i, shard := range []shardmap.ShardID{0, 3} {
		q := b.stepToShard(shard, flotillav1.Txn_STEP_UNSPECIFIED)
		if q.Txn != nil || q.Consistency != flotillav1.Consistency_STALE || q.StalenessMs != 50 || len(q.Ops) != i+1 {
			t.Fatalf("sent %v, want a plain stale read with %d operations", q, i+1)
		}
		if shard == 0 {
			b.answer(q, flotillav1.Code_MOVED, ownerIs(2+1))
			q = b.sends[len(b.sends)-1].Request
			b.sends = b.sends[:len(b.sends)-1]
		}
		b.answer(q, flotillav1.Code_OK, func(p *flotillav1.Response) {
			for j := range p.Results {
				p.Results[j] = &flotillav1.Result{Version: uint64(10*i + j)}
			}
		})
	}
	d := b.takeDelivery()
	for i, want := range []uint64{10, 0, 11} {
		if got := d.Response.GetResults()[i].GetVersion(); got != want {
			t.Errorf("result %d has version %d, want %d", i, got, want)
		}
	}
}

// TestAnIncompleteReadIsAFault answers a read of shard 0 with no shard, with another shard, and with one too many.
func TestAnIncompleteReadIsAFault(t *testing.T) {
	for _, p := range []func(*flotillav1.Response){withVersion(1), withVersion(1, 1), withVersion(1, 0, 3)} {
		b := wideBench(t)
		b.submit(gets(0, 3))
		b.answer(b.stepToShard(0, flotillav1.Txn_READ), flotillav1.Code_OK, p)
		b.expectFailure(ReasonInternal, false /* mayHaveEffect */)
	}
}

func TestAReadAcrossShardsEndsAtItsDeadline(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 3))
	b.takeReads(false /* isCheck */, 0)
	b.now = b.now.Add(time.Minute)
	b.do(func() { b.r.Tick(b.now) })
	b.expectFailure(ReasonDeadline, false /* mayHaveEffect */)
	if b.r.Calls() != 0 || len(b.r.inFlight) != 0 {
		t.Fatalf("%d calls and %d attempts are left", b.r.Calls(), len(b.r.inFlight))
	}
}

// withValueSize fills in the response to a read with a value of the given size in each shard.
func withValueSize(bytes int, shards ...uint64) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) {
		withVersion(7, shards...)(p)
		for _, part := range p.Parts {
			part.Results[0].Value = make([]byte, bytes)
		}
	}
}

func TestAReadOfAllGroupsHasOneLimit(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 3))
	b.answerAttempt(fullStalenessMs, fullStalenessMs, true /* hasLowChanged */)
	low, high := b.takeReads(false /* isCheck */, 0)
	b.answer(low, flotillav1.Code_OK, withValueSize(limits.RequestResultBytesMax/2, 0))
	b.answer(high, flotillav1.Code_OK, withValueSize(limits.RequestResultBytesMax/2+1, 3))
	if f := b.expectFailure(ReasonInvalid, false /* mayHaveEffect */); f.Message != overLimitMessage(limits.RequestResultBytesMax) {
		t.Errorf("failed with %q, want the message about the size limit", f.Message)
	}
	b.expectQuiet()
}

// TestLargeValuesThatChangeAllTheTimeAreReadAgain checks that the router does not fall back to locking, because a
// transaction with such large results would be refused.
func TestLargeValuesThatChangeAllTheTimeAreReadAgain(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 3))
	b.answerAttempt(fullStalenessMs, fullStalenessMs, true /* hasLowChanged */)
	attempt := func(hasChanged bool) {
		low, high := b.takeReads(false /* isCheck */, 0)
		b.answer(low, flotillav1.Code_OK, withValueSize(limits.EntryResultBytesMax/2, 0))
		b.answer(high, flotillav1.Code_OK, withValueSize(limits.EntryResultBytesMax/2+1, 3))
		low, high = b.takeReads(true /* isCheck */, 7)
		b.answer(low, flotillav1.Code_OK, checkResult(0, hasChanged))
		b.answer(high, flotillav1.Code_OK, checkResult(3, false /* hasChanged */))
	}
	for i := range 2 * readAttemptsMax {
		attempt(true /* hasChanged */)
		if i+1 >= readAttemptsMax {
			b.expectQuiet()
			b.advanceTime()
		}
	}
	attempt(false /* hasChanged */)
	b.expectSuccess()
}

func TestALargeReadSaysWhyItTookTooLong(t *testing.T) {
	b := wideBench(t)
	c := b.submit(gets(0, 3))
	b.answerAttempt(fullStalenessMs, fullStalenessMs, true /* hasLowChanged */)
	for range readAttemptsMax {
		low, high := b.takeReads(false /* isCheck */, 0)
		b.answer(low, flotillav1.Code_OK, withValueSize(limits.EntryResultBytesMax, 0))
		b.answer(high, flotillav1.Code_OK, withValueSize(1, 3))
		low, high = b.takeReads(true /* isCheck */, 7)
		b.answer(low, flotillav1.Code_OK, checkResult(0, true /* hasChanged */))
		b.answer(high, flotillav1.Code_OK, checkResult(3, true /* hasChanged */))
	}
	b.now = c.Deadline
	b.do(func() { b.r.Tick(b.now) })
	if f := b.expectFailure(ReasonDeadline, false /* mayHaveEffect */); f.Message != msgKeysChanging || f.Last != Cause(flotillav1.Code_BUSY) {
		t.Errorf("failed with %v %q, want busy with msgKeysChanging", f.Last, f.Message)
	}
}

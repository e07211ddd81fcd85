package routing

import (
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// sharedBench has a group for each shard. The home of shared transactions has just responded, and keys are in demand.
func sharedBench(t *testing.T, level uint32) *bench {
	b, m := emptyBench(t), wideMap(10)
	m.Level = level
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.warmUp(sharedHome)
	b.warmUp(3)
	b.r.routes.sharedLeft = sharedAfterConflict
	return b
}

func sharedPuts(shards ...shardmap.ShardID) *flotillav1.Request {
	q := puts(shards...)
	q.Shared = true
	return q
}

func TestASharedTransactionIsDecidedInShardZero(t *testing.T) {
	b := sharedBench(t, protocol.Level9)
	b.submit(sharedPuts(0, 3))
	decide := b.acceptPrepares(0, 3, sharedHome)
	if txn := decide.Txn; !txn.Shared || !slices.Equal(txn.Groups, []uint64{2, 5}) || len(txn.Parts) != 1 || len(txn.Parts[0].Ops) != 0 {
		t.Fatalf("the Decide is %v, want both groups as participants", txn)
	}
	b.answer(decide, flotillav1.Code_OK, committedBy(0, 3), func(p *flotillav1.Response) { p.Results = nil })
	b.expectSuccess()
}

func TestATransactionTakesLocksIfItCannotBeShared(t *testing.T) {
	for name, begin := range map[string]func() *bench{
		"below level 9": func() *bench {
			b := sharedBench(t, protocol.Level8)
			b.submit(sharedPuts(1, 3))
			return b
		},
		"if no key is in demand": func() *bench {
			b := sharedBench(t, protocol.Level9)
			b.r.routes.sharedLeft = 0
			b.submit(sharedPuts(1, 3))
			return b
		},
		"with a result": func() *bench {
			b, q := sharedBench(t, protocol.Level9), sharedPuts(1, 3)
			q.Ops[0].GetPut().Previous = true
			b.submit(q)
			return b
		},
		"if the home is silent": func() *bench {
			b := sharedBench(t, protocol.Level9)
			b.now = b.now.Add(2 * answerAgeMax)
			b.submit(sharedPuts(1, 3))
			return b
		},
		"if the home is busy": func() *bench {
			b := sharedBench(t, protocol.Level9)
			b.submit(sharedPuts(1, 3))
			b.answer(b.acceptPrepares(1, 3, sharedHome), flotillav1.Code_BUSY)
			for _, shard := range []shardmap.ShardID{1, 3} {
				b.answer(b.stepToShard(shard, flotillav1.Txn_RESOLVE), flotillav1.Code_OK)
			}
			b.advanceTime()
			return b
		},
		"if the home has no majority": func() *bench {
			b := sharedBench(t, protocol.Level9)
			b.submit(sharedPuts(1, 3))
			b.answer(b.acceptPrepares(1, 3, sharedHome), flotillav1.Code_NO_QUORUM)
			for b.sends[0].Request.GetTxn().GetStep() == flotillav1.Txn_DECIDE { // The router tries the other nodes.
				b.answer(b.stepToShard(sharedHome, flotillav1.Txn_DECIDE), flotillav1.Code_NO_QUORUM)
			}
			for _, shard := range []shardmap.ShardID{1, 3} {
				b.answer(b.stepToShard(shard, flotillav1.Txn_RESOLVE), flotillav1.Code_OK)
			}
			b.advanceTime()
			return b
		},
	} {
		if prepare := begin().stepToShard(1, flotillav1.Txn_PREPARE).Txn; prepare.Shared || prepare.Home.Shard != 3 {
			t.Errorf("%s, the Prepare is %v, want an ordinary one", name, prepare)
		}
	}
}

func TestAConflictMakesTransactionsShared(t *testing.T) {
	b := sharedBench(t, protocol.Level9)
	b.r.routes.sharedLeft = 0
	b.submit(sharedPuts(1, 3))
	b.answer(b.stepToShard(1, flotillav1.Txn_PREPARE), flotillav1.Code_BUSY, keyIsLocked)
	if retry := b.stepToShard(1, flotillav1.Txn_PREPARE).Txn; !retry.Shared || !retry.Wait {
		t.Errorf("the second Prepare is %v, want a shared one that waits", retry)
	}
	b.submit(sharedPuts(1, 3))
	if next := b.stepToShard(3, flotillav1.Txn_PREPARE).Txn; !next.Shared || next.Wait {
		t.Errorf("the Prepare of the next transaction is %v, want a shared one that does not wait", next)
	}
}

// TestALaneTakesLocksAfterAnUnknownSharedTransaction has a Decide that may still arrive, at a home that may be down.
func TestALaneTakesLocksAfterAnUnknownSharedTransaction(t *testing.T) {
	b, lane := sharedBench(t, protocol.Level9), new(Lane)
	c := b.submitIn(lane, sharedPuts(1, 3))
	b.acceptPrepares(1, 3, sharedHome)
	b.do(func() { b.r.Cancel(b.now, c, ReasonDeadline) })
	b.expectFailure(ReasonDeadline, true /* mayHaveEffect */)

	b.submitIn(lane, sharedPuts(1, 3))
	decide := b.acceptPrepares(1, 3)
	if decide.Txn.Shared {
		t.Fatal("the next transaction is shared, so it could be decided first")
	}
	b.answer(decide, flotillav1.Code_OK, committedBy(1))
	b.expectSuccess()

	b.answer(b.stepToShard(sharedHome, noStep), flotillav1.Code_OK)
	b.submitIn(lane, sharedPuts(1, 3))
	if !b.acceptPrepares(1, 3, sharedHome).Txn.Shared {
		t.Error("the lane does not share again after the home has closed the number")
	}
}

func TestASilentHomeIsProbedAndDelaysNoTransactionForLong(t *testing.T) {
	for _, isHomeUp := range []bool{true, false} {
		b := sharedBench(t, protocol.Level9)
		b.now = b.now.Add(2 * answerAgeMax)
		b.submit(sharedPuts(1, 3))
		probe, prepare := b.stepToShard(sharedHome, flotillav1.Txn_READ), b.stepToShard(1, flotillav1.Txn_PREPARE)
		if isHomeUp {
			b.answer(prepare, flotillav1.Code_BUSY, keyIsLocked)
			b.answer(probe, flotillav1.Code_OK)
			b.advanceTime()
		} else {
			b.now = b.now.Add(answerAgeMax / 2)
			b.answer(prepare, flotillav1.Code_BUSY, keyIsLocked)
		}
		if retry := b.stepToShard(1, flotillav1.Txn_PREPARE).Txn; retry.Shared != isHomeUp {
			t.Errorf("the home is up: %t, and the second Prepare is %v", isHomeUp, retry)
		}
	}
}

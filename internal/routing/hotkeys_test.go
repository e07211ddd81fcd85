package routing

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// benchAfterOffer has a transaction on the shards 0 and 3, which the group of shard 0 has just offered to decide.
func benchAfterOffer(t *testing.T) (b *bench, prepare *flotillav1.Request) {
	b = wideBench(t)
	b.warmUp(0)
	b.warmUp(3)
	b.submit(puts(0, 3, 3))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_BUSY, keyIsLocked)
	queued := b.stepToShard(0, flotillav1.Txn_PREPARE)
	if !queued.Txn.TakesOffer || len(queued.Txn.OtherKeys) != 1 {
		t.Fatalf("sent %v, want a Prepare that takes an offer and names one other key", queued)
	}
	b.answer(queued, flotillav1.Code_BUSY, keyIsLocked, func(p *flotillav1.Response) { p.OffersToDecide = true })
	return b, b.stepToShard(3, flotillav1.Txn_PREPARE)
}

func TestAnOfferChangesTheHome(t *testing.T) {
	b, prepare := benchAfterOffer(t)
	if txn := prepare.Txn; !txn.Yields || txn.Wait || txn.Home.Shard != 0 {
		t.Fatalf("sent %v, want a Prepare that yields, does not wait, and has its home in shard 0", prepare)
	}
	b.answer(prepare, flotillav1.Code_OK, comparesHold)
	b.stepToShard(0, flotillav1.Txn_DECIDE)
	b.advanceTime()
	if keepAlive := b.stepToShard(3, flotillav1.Txn_PREPARE); !keepAlive.Txn.Yields {
		t.Errorf("sent %v, want it to tell a new leader that the locks yield", keepAlive)
	}
}

func TestACallTakesOnlyOneOffer(t *testing.T) {
	b, prepare := benchAfterOffer(t)
	b.answer(prepare, flotillav1.Code_BUSY, keyIsLocked)
	if q := b.stepToShard(0, flotillav1.Txn_PREPARE); !q.Txn.Wait || q.Txn.TakesOffer || q.Txn.Yields {
		t.Errorf("sent %v, want a Prepare that stays in the queue", q)
	}
}

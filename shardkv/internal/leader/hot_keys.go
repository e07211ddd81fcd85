package leader

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
)

// A participant locks a key for two log writes and the messages between them, so transactions on one key run one by one.
// A home locks nothing, and its transactions share log writes. So if a queue is slow, the group refuses the Prepares in
// it, and offers to be their home.
//
// Such a transaction waits here while it has locks in groups with higher IDs, which could deadlock. So these locks
// yield: see askTimer.isDue.

const (
	// offerAfter is how long a Prepare waits before it gets an offer. In a faster queue, starting again does not pay.
	offerAfter = 150 * time.Millisecond
	// hotQueueMin is how many Prepares must wait for a key before any gets an offer.
	hotQueueMin = 5
)

// offerToDecide makes offers in the longest queue behind each transaction that holds keys.
func (g *Group) offerToDecide() {
	for _, txn := range g.holdingTxns() {
		if !txn.IsWaitedFor() {
			continue
		}
		var longest []*tableEntry
		for _, key := range txn.Keys {
			if waiters := g.lockTable.WaitersOf(key); len(waiters) > len(longest) {
				longest = waiters
			}
		}
		if offered := preparesToOffer(longest, g.now.Time); len(offered) > 0 {
			offer := g.refusalFor(&txn.holder)
			offer.OffersToDecide = true
			g.refuseAll(offered, offer)
		}
	}
}

// preparesToOffer returns the Prepares in a key's queue that get an offer now. The first gets none, because its turn is
// next. Nor do those that also share a key in another group, because they would only queue there instead. If more than
// a quarter do, the keys of the rest are probably in demand too.
func preparesToOffer(waiters []*tableEntry, now time.Time) []*tableEntry {
	queue := slices.DeleteFunc(slices.Clone(waiters), func(w *tableEntry) bool { return w.Mode != locks.Lock })
	if len(queue) < hotQueueMin {
		return nil
	}
	independent := withoutSharedKeys(queue)
	if 4*len(independent) < 3*len(queue) {
		return nil
	}
	return slices.DeleteFunc(independent, func(w *tableEntry) bool {
		isRecent := now.Sub(w.LockHolder.Owner.txn.arrivedAt) < offerAfter
		return w == queue[0] || isRecent || !w.Owner.request.Txn.TakesOffer
	})
}

// withoutSharedKeys returns the Prepares whose keys in other groups no other of them uses.
func withoutSharedKeys(prepares []*tableEntry) []*tableEntry {
	users := make(map[uint32]int)
	for _, w := range prepares {
		for _, hash := range w.Owner.request.Txn.OtherKeys {
			users[hash]++
		}
	}
	return slices.DeleteFunc(slices.Clone(prepares), func(w *tableEntry) bool {
		return slices.ContainsFunc(w.Owner.request.Txn.OtherKeys, func(hash uint32) bool { return users[hash] > 1 })
	})
}

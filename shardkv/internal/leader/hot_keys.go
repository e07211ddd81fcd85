package leader

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/shardkv/internal/locks"
)

// This file speeds up transactions on several groups that queue for one key. The group that decides a transaction is its
// home, and the others are participants. A participant locks a key for two log writes and the messages between them, so
// transactions on one key run one by one. A home locks nothing, and its transactions share log writes. So if a queue is
// slow, the group refuses the Prepares (requests for locks) in it, with the offer to be their home when they try again.
//
// Such a transaction waits here while it has locks in groups with higher IDs, which could deadlock. So it is aborted if
// another request waits for those locks; see askTimer.isDue.

const (
	// offerAfter is how long a Prepare waits before it gets an offer. In a faster queue, starting again does not pay.
	offerAfter = 150 * time.Millisecond
	// hotQueueMin is how many Prepares must wait for a key before any gets an offer.
	hotQueueMin = 5
)

// makeOffers makes offers in the longest queue behind each transaction or full fence that holds keys.
func (g *Group) makeOffers() {
	for _, h := range slices.Clone(g.lockTable.Holders()) {
		if !h.IsWaitedFor() || (h.Owner.txn == nil && !isFullFence(h)) {
			continue
		}
		var longest []*tableEntry
		for _, key := range h.Keys {
			if waiters := g.lockTable.WaitersOf(key); len(waiters) > len(longest) {
				longest = waiters
			}
		}
		queue := slices.DeleteFunc(slices.Clone(longest), func(w *tableEntry) bool { return w.Mode != locks.Lock })
		if offered := preparesToOffer(queue, g.now.Time); len(offered) > 0 {
			offer := g.refusalFor(h)
			offer.OffersToDecide = true
			g.refuseAll(offered, offer)
		}
	}
}

// preparesToOffer returns the Prepares in a queue that get an offer now: those that share no key in another group, where they
// would only queue instead. The first gets none, because its turn is next. If more than a quarter do share such a key, the
// keys of the rest are probably in demand too.
func preparesToOffer(queue []*tableEntry, now time.Time) []*tableEntry {
	if len(queue) < hotQueueMin {
		return nil
	}
	independent := withoutSharedKeys(queue)
	if 4*len(independent) < 3*len(queue) {
		return nil
	}
	return slices.DeleteFunc(independent, func(w *tableEntry) bool {
		return w == queue[0] || now.Sub(w.LockHolder.Owner.txn.arrivedAt) < offerAfter || !w.Owner.request.Txn.TakesOffer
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

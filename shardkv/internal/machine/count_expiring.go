package machine

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// expiringSampleMin is how many expiring keys a sample of shards needs for an error of about 10%.
const expiringSampleMin = 100

// recountExpiring reads up to budget/entriesDivisor entries of the expiry index, and looks up the keys of up to
// budget/lookupsDivisor of them.
const (
	entriesDivisor = 8
	lookupsDivisor = 128
)

// recountExpiring corrects c.Expiring from the expiry index, which is accurate even if only a tiny share of the keys
// expire. Index entries can be stale, so they are checked against their keys. If there are many entries, only an evenly
// spaced sample is checked.
func (c *Census) recountExpiring(view *statestore.View, servedCopies []Copy, budget int) error {
	entries, factor, err := c.readExpiryIndex(view, budget/entriesDivisor)
	if err != nil {
		return err
	}
	isServed := make(map[Copy]bool, len(servedCopies))
	for _, shardCopy := range servedCopies {
		isServed[shardCopy] = true
	}
	var sampleCount, estimate KeyCount
	lookups := min(len(entries), max(budget/lookupsDivisor, 1))
	checkedCount := 0
	for costLimit := c.Cost + budget/2; checkedCount < lookups && c.Cost <= costLimit; checkedCount++ {
		entry := entries[checkedCount*len(entries)/lookups]
		expires, key, ok := splitExpiryKey(entry)
		if !ok || keyname.IsHidden(key) || !isServed[copyOfKey(entry)] {
			continue
		}
		shardCopy := copyOfKey(entry)
		r, exists, err := ReadKey(view, shardCopy.Shard, shardCopy.Incarnation, key)
		if err != nil {
			return err
		}
		c.Cost += ReadCost(1, len(r.Value))
		if db, _ := keyname.Split(key); exists && r.Expires == expires {
			sampleCount[db]++
		}
	}
	estimate.add(&sampleCount, factor*float64(len(entries))/float64(max(checkedCount, 1)))
	for db, n := range estimate {
		if checkedCount < len(entries) {
			// Stale entries may dominate a sample, so a sample never lowers the count.
			n = max(n, c.Expiring[db])
		}
		c.Expiring[db] = min(n, c.Keys[db])
	}
	return nil
}

// readExpiryIndex returns as many of the first entries of the expiry index as the budget allows. It also estimates by
// what factor the whole index is larger than these entries.
func (c *Census) readExpiryIndex(view *statestore.View, budget int) ([][]byte, float64, error) {
	lo, hi := allExpiries()
	it := view.NewIter(lo, hi)
	var entries [][]byte
	costLimit := c.Cost + budget
	for it.First(); it.Valid() && c.Cost < costLimit; it.Next() {
		entries = append(entries, bytes.Clone(it.Key()))
		c.Cost += ReadCost(1, len(it.Key()))
	}
	if !it.Valid() {
		return entries, 1, it.Close()
	}
	unreadCount := 0.0
	err := view.SampleKeys(it.Key(), hi, budget, func(_ []byte, weight float64) { unreadCount += weight })
	return entries, 1 + unreadCount/float64(max(len(entries), 1)), errors.Join(err, it.Close())
}

// copyOfKey returns the shard and the incarnation from the prefix of a store key.
func copyOfKey(stored []byte) Copy {
	shard := shardmap.ShardID(binary.BigEndian.Uint32(stored[kindBytes:]))
	return Copy{shard, Incarnation(binary.BigEndian.Uint64(stored[kindBytes+shardBytes:]))}
}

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

// The budget of CountKeys is divided by these to limit the entries of the expiry index that are read, and those of
// them whose keys are looked up.
const (
	entriesDivisor = 8
	lookupsDivisor = 128
)

// recountExpiring corrects c.Expiring with the expiry index, which finds a few expiring keys among any number of
// others. Entries of the index can be outdated, so it checks them against their keys: all if they are few, and otherwise
// an even sample.
func (c *Census) recountExpiring(replica *statestore.Replica, view *statestore.View, served []Copy, budget int) error {
	entries, factor, err := c.readExpiryIndex(replica, view, budget/entriesDivisor)
	if err != nil {
		return err
	}
	serves := make(map[Copy]bool, len(served))
	for _, of := range served {
		serves[of] = true
	}
	var found, estimate KeyCount
	lookups, done := min(len(entries), max(budget/lookupsDivisor, 1)), 0
	for end := c.Cost + budget/2; done < lookups && c.Cost <= end; done++ {
		entry := entries[done*len(entries)/lookups]
		at, key, ok := splitExpiryKey(entry)
		if !ok || keyname.Hidden(key) || !serves[copyOfKey(entry)] {
			continue
		}
		of := copyOfKey(entry)
		r, there, err := ReadKey(view, of.Shard, of.Incarnation, key)
		if err != nil {
			return err
		}
		c.Cost += ReadCost(1, len(r.Value))
		if db, _ := keyname.Split(key); there && r.Expires == at {
			found[db]++
		}
	}
	estimate.add(&found, factor*float64(len(entries))/float64(max(done, 1)))
	for db, n := range estimate {
		if done < len(entries) { // outdated entries may have crowded out the others
			n = max(n, c.Expiring[db])
		}
		c.Expiring[db] = min(n, c.Keys[db])
	}
	return nil
}

// readExpiryIndex returns the first entries of the expiry index, and about how many times as large the whole index is.
func (c *Census) readExpiryIndex(replica *statestore.Replica, view *statestore.View, budget int) ([][]byte, float64, error) {
	lo, hi := []byte{kindExpiry}, []byte{kindExpiry + 1}
	it := view.NewIter(lo, hi)
	var entries [][]byte
	end := c.Cost + budget
	for it.First(); it.Valid() && c.Cost < end; it.Next() {
		entries = append(entries, bytes.Clone(it.Key()))
		c.Cost += ReadCost(1, len(it.Key()))
	}
	if !it.Valid() {
		return entries, 1, it.Close()
	}
	part, err := replica.EstimateBytes(lo, it.Key())
	whole, wholeErr := replica.EstimateBytes(lo, hi)
	return entries, sizeRatio(whole, part), errors.Join(err, wholeErr, it.Close())
}

// copyOfKey reads what appendSpace wrote.
func copyOfKey(stored []byte) Copy {
	shard := shardmap.ShardID(binary.BigEndian.Uint32(stored[kindBytes:]))
	return Copy{shard, Incarnation(binary.BigEndian.Uint64(stored[kindBytes+shardBytes:]))}
}

package machine

import (
	"bytes"
	"errors"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// KeyCount is a number of keys for each database.
type KeyCount [keyname.DatabaseCount]int64

// add adds a multiple of another count.
func (c *KeyCount) add(other *KeyCount, factor float64) {
	for db, n := range other {
		c[db] += int64(math.Round(float64(n) * factor))
	}
}

func (c *KeyCount) sum() (total int64) {
	for _, n := range c {
		total += n
	}
	return total
}

// Census is the result of CountKeys.
type Census struct {
	Keys KeyCount
	// Expiring counts the keys that have an expiry time.
	Expiring KeyCount
	// Cost is how much of the budget the count has used.
	Cost int
}

// add adds a multiple of the keys of another census.
func (c *Census) add(other *Census, factor float64) {
	c.Keys.add(&other.Keys, factor)
	c.Expiring.add(&other.Expiring, factor)
}

// A sample must cover at least sampleShardsMin shards and sampleKeysMin keys, and use at least 1/sampleDivisor of the
// budget.
const (
	sampleShardsMin = 3
	sampleKeysMin   = 256
	sampleDivisor   = 32
)

// CountKeys returns how many keys the served shards have, including expired ones that are not removed yet. budget is a
// rough limit on the work, in reads of small keys; see [ReadCost]. The result is exact if reading all keys costs at
// most budget/2.
//
// Otherwise it extrapolates from the first shards, because hashing spreads keys evenly. If those shards have similar
// sizes, a small sample is enough. It reads one shard for at most half of the budget, and then as much again for a
// sample of the rest of that shard.
func CountKeys(view *statestore.View, budget int) (Census, error) {
	var copies []Copy
	err := EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		if record.State.Serves() {
			copies = append(copies, Copy{shard, record.Incarnation})
		}
	})
	if err != nil {
		return Census{}, err
	}
	c := keyCounter{view: view, costMin: math.MaxInt, iter: view.NewIter([]byte{kindValue}, []byte{kindValue + 1})}
	c.iter.First()
	unreadCopies := copies
	for len(unreadCopies) > 0 && !c.hasEnough(budget, len(copies)) && err == nil {
		err = c.countShard(unreadCopies[0], budget/2)
		unreadCopies = unreadCopies[1:]
	}
	total := c.total(len(unreadCopies))
	total.Cost = c.cost
	// The first keys of a large shard are a biased sample, because keys that expire often share a prefix.
	isSampleTooSmall := len(unreadCopies) > 0 && c.small.census.Expiring.sum() < expiringSampleMin
	needsRecount := c.large.shards > 0 || isSampleTooSmall
	if err == nil && needsRecount {
		err = total.recountExpiring(view, copies, budget)
	}
	return total, errors.Join(err, c.iter.Close())
}

// hasEnough reports whether the count should stop: either the budget is used up, or the shards read so far have similar
// sizes and show that the group has too many keys for an exact count.
func (c *keyCounter) hasEnough(budget, shards int) bool {
	if c.cost >= budget {
		return true
	}
	if c.large.shards > 0 || c.small.shards < sampleShardsMin || c.cost < budget/sampleDivisor ||
		c.small.census.Keys.sum() < sampleKeysMin {
		return false
	}
	// Tiny shards may differ by this many keys and still count as similar.
	const tolerance = 16
	mean := c.cost / c.small.shards
	areSimilar := c.costMin >= mean/2-tolerance && c.costMax <= mean*3/2+tolerance
	// Stop if reading all shards would cost more than half of the budget. The extra 1/16 covers the error of the sample.
	return areSimilar && c.cost*shards/c.small.shards > budget*9/16
}

// keyCounter counts the keys of shards in ascending shard order.
type keyCounter struct {
	view *statestore.View
	iter *statestore.Iter
	// cost is how much of the budget has been used; see ReadCost.
	cost int
	// keyPrefix is the store prefix of the current shard's keys.
	keyPrefix []byte

	// small covers the shards that were read completely, and large covers those that were read in part.
	small, large shardSample
	// costMin and costMax are the lowest and the highest cost of reading a small shard.
	costMin, costMax int
}

// shardSample is the total key count of a number of shards.
type shardSample struct {
	shards int
	census Census
}

// countShard counts the keys of a shard's copy. It stops reading once it has used costMax of the budget.
func (c *keyCounter) countShard(shardCopy Copy, costMax int) error {
	c.keyPrefix = appendSpace(c.keyPrefix[:0], kindValue, shardCopy.Shard, shardCopy.Incarnation)
	if c.iter.Valid() && bytes.Compare(c.iter.Key(), c.keyPrefix) < 0 {
		c.iter.SeekGE(c.keyPrefix)
	}
	var census Census
	costBefore := c.cost
	for costLimit := c.cost + costMax; c.iter.Valid() && bytes.HasPrefix(c.iter.Key(), c.keyPrefix); {
		name := c.iter.Key()[spaceBytes:]
		if db, _ := keyname.Split(name); keyname.IsHidden(name) {
			c.cost++
			c.skipInternal(shardCopy, name)
		} else if c.cost >= costLimit {
			return c.addLarge(shardCopy, &census, c.iter.Key(), costMax)
		} else {
			census.Keys[db]++
			if r, _ := decodeRecord(c.iter.Value()); r.Expires != 0 {
				census.Expiring[db]++
			}
			c.cost += ReadCost(1, len(c.iter.Value()))
			c.iter.Next()
		}
	}
	c.small.shards++
	c.costMin = min(c.costMin, c.cost-costBefore)
	c.costMax = max(c.costMax, c.cost-costBefore)
	if census != (Census{}) {
		c.small.census.add(&census, 1)
	}
	return nil
}

// skipInternal advances the iterator past an internal record. It skips all pages of the copy with one seek.
func (c *keyCounter) skipInternal(shardCopy Copy, name []byte) {
	if hidden := internalRange(shardCopy); bytes.Compare(name, hidden.lo[spaceBytes:]) >= 0 {
		c.iter.SeekGE(hidden.hi)
	} else {
		c.iter.Next()
	}
}

// internalRange returns the store range of a copy's pages and cleanup markers.
func internalRange(shardCopy Copy) storedRange {
	from, _ := keyname.PageRange()
	_, to := keyname.ReservedRange()
	return storedRange{valueKey(shardCopy.Shard, shardCopy.Incarnation, from), valueKey(shardCopy.Shard, shardCopy.Incarnation, to)}
}

// addLarge adds a copy that was read only up to stopKey, with the counts in firstPart. It estimates the other keys from
// a sample of about sampleKeys, and assumes that the same share of them expires.
func (c *keyCounter) addLarge(shardCopy Copy, firstPart *Census, stopKey []byte, sampleKeys int) error {
	var otherKeys [keyname.DatabaseCount]float64
	for _, r := range visibleRanges(shardCopy, stopKey) {
		err := c.view.SampleKeys(r.lo, r.hi, sampleKeys, func(key []byte, weight float64) {
			if name := key[spaceBytes:]; !keyname.IsHidden(name) {
				db, _ := keyname.Split(name)
				otherKeys[db] += weight
			}
		})
		if err != nil {
			return err
		}
	}
	c.large.shards++
	for db, readKeys := range firstPart.Keys {
		keys := readKeys + int64(math.Round(otherKeys[db]))
		c.large.census.Keys[db] += keys
		c.large.census.Expiring[db] += firstPart.Expiring[db] * keys / max(readKeys, 1)
	}
	return nil
}

// visibleRanges returns the store ranges of a copy from the key start on, without its internalRange.
func visibleRanges(shardCopy Copy, start []byte) []storedRange {
	hidden, end := internalRange(shardCopy), successor(start[:spaceBytes])
	if bytes.Compare(start, hidden.lo) >= 0 {
		return []storedRange{{start, end}}
	}
	return []storedRange{{start, hidden.lo}, {hidden.hi, end}}
}

// total returns the count of all shards, including an estimate for the unread ones. The estimate is the average of the
// small shards or of the large shards, whichever were more common. So one shard with a popular hash tag does not skew
// it.
func (c *keyCounter) total(unreadShards int) Census {
	total := c.small.census
	majority := &c.small
	total.add(&c.large.census, 1)
	if c.large.shards > c.small.shards {
		majority = &c.large
	}
	if unreadShards > 0 {
		total.add(&majority.census, float64(unreadShards)/float64(majority.shards))
	}
	return total
}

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
type KeyCount [keyname.Databases]int64

// add adds a multiple of another count.
func (c *KeyCount) add(other *KeyCount, factor float64) {
	for db, n := range other {
		c[db] += int64(math.Round(float64(n) * factor))
	}
}

func (c *KeyCount) sum() (all int64) {
	for _, n := range c {
		all += n
	}
	return all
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

// CountKeys returns how many keys the served shards have, including expired ones that are not removed yet. It reads
// roughly budget keys at most; see [ReadCost]. The result is exact if the group has at most budget/2 keys.
//
// Otherwise it extrapolates from the first shards, because hashing spreads keys evenly. If those shards have similar
// sizes, a small sample is enough. It spends at most half of the budget on one shard, and estimates the rest of that
// shard from its size in the store.
func CountKeys(replica *statestore.Replica, view *statestore.View, budget int) (Census, error) {
	var copies []Copy
	err := EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		if record.State.Serves() {
			copies = append(copies, Copy{shard, record.Incarnation})
		}
	})
	if err != nil {
		return Census{}, err
	}
	c := keyCounter{replica: replica, costMin: math.MaxInt, keys: view.NewIter([]byte{kindValue}, []byte{kindValue + 1})}
	c.keys.First()
	unread := copies
	for len(unread) > 0 && !c.hasEnough(budget, len(copies)) && err == nil {
		err = c.shard(unread[0], budget/2)
		unread = unread[1:]
	}
	total := c.total(len(unread))
	total.Cost = c.read
	// The first keys of a large shard are a biased sample, because keys that expire often share a prefix.
	unsure := c.large.shards > 0 || len(unread) > 0 && c.small.keys.Expiring.sum() < expiringSampleMin
	if err == nil && unsure {
		err = total.recountExpiring(replica, view, copies, budget)
	}
	return total, errors.Join(err, c.keys.Close())
}

// hasEnough reports whether the count should stop: either the budget is used up, or the shards read so far have similar
// sizes and show that the group has too many keys for an exact count.
func (c *keyCounter) hasEnough(budget, shards int) bool {
	if c.read >= budget {
		return true
	}
	if c.large.shards > 0 || c.small.shards < sampleShardsMin || c.read < budget/sampleDivisor ||
		c.small.keys.Keys.sum() < sampleKeysMin {
		return false
	}
	// Tiny shards may differ by this many keys and still count as similar.
	const chance = 16
	mean := c.read / c.small.shards
	alike := c.costMin >= mean/2-chance && c.costMax <= mean*3/2+chance
	// The margin above half of the budget covers the error of the sample.
	return alike && c.read*shards/c.small.shards > budget*9/16
}

// keyCounter counts the keys of shards in ascending shard order.
type keyCounter struct {
	replica *statestore.Replica
	keys    *statestore.Iter
	read    int
	// space is the store prefix of the current shard's keys.
	space []byte

	// small covers the shards that were read completely, and large covers those that were read in part.
	small, large shardSample
	// costMin and costMax are the lowest and the highest cost of reading a small shard.
	costMin, costMax int
}

// shardSample is the total key count of a number of shards.
type shardSample struct {
	shards int
	keys   Census
}

// shard counts the keys of a shard's copy. It reads at most limit keys.
func (c *keyCounter) shard(of Copy, limit int) error {
	c.space = appendSpace(c.space[:0], kindValue, of.Shard, of.Incarnation)
	if c.keys.Valid() && bytes.Compare(c.keys.Key(), c.space) < 0 {
		c.keys.SeekGE(c.space)
	}
	var found Census
	began := c.read
	for end := c.read + limit; c.keys.Valid() && bytes.HasPrefix(c.keys.Key(), c.space); {
		name := c.keys.Key()[spaceBytes:]
		if db, _ := keyname.Split(name); keyname.Hidden(name) {
			c.read++
			c.skipHidden(of, name)
		} else if c.read >= end {
			return c.addLarge(of, &found, c.keys.Key())
		} else {
			found.Keys[db]++
			if r, _ := decodeRecord(c.keys.Value()); r.Expires != 0 {
				found.Expiring[db]++
			}
			c.read += ReadCost(1, len(c.keys.Value()))
			c.keys.Next()
		}
	}
	c.small.shards++
	c.costMin = min(c.costMin, c.read-began)
	c.costMax = max(c.costMax, c.read-began)
	if found != (Census{}) {
		c.small.keys.add(&found, 1)
	}
	return nil
}

// skipHidden advances the iterator past an internal record. It skips all pages of the copy with one seek.
func (c *keyCounter) skipHidden(of Copy, name []byte) {
	if hidden := hiddenIn(of); bytes.Compare(name, hidden.lo[spaceBytes:]) >= 0 {
		c.keys.SeekGE(hidden.hi)
	} else {
		c.keys.Next()
	}
}

// hiddenIn returns the store range of a copy's pages and cleanup markers.
func hiddenIn(of Copy) storedRange {
	from, _ := keyname.Pages()
	_, to := keyname.Span()
	return storedRange{valueKey(of.Shard, of.Incarnation, from), valueKey(of.Shard, of.Incarnation, to)}
}

// addLarge adds a copy that was read only up to the store key next. It scales found to the size of the whole copy.
func (c *keyCounter) addLarge(of Copy, found *Census, next []byte) error {
	part, err := c.bytesBefore(of, next)
	whole, wholeErr := c.bytesBefore(of, successor(c.space))
	c.large.shards++
	c.large.keys.add(found, sizeRatio(whole, part))
	return errors.Join(err, wholeErr)
}

// sizeRatio returns whole/part, but at least 1. part can be 0, because size estimates omit keys that are not flushed
// yet.
func sizeRatio(whole, part int64) float64 {
	if part <= 0 {
		return 1
	}
	return max(1, float64(whole)/float64(part))
}

// bytesBefore estimates the size of a copy's keys before the store key end, excluding pages.
func (c *keyCounter) bytesBefore(of Copy, end []byte) (int64, error) {
	hidden := hiddenIn(of)
	if bytes.Compare(end, hidden.lo) <= 0 {
		return c.replica.EstimateBytes(c.space, end)
	}
	before, err := c.replica.EstimateBytes(c.space, hidden.lo)
	after, afterErr := c.replica.EstimateBytes(hidden.hi, end)
	return before + after, errors.Join(err, afterErr)
}

// total returns the count of all shards, including an estimate for the unread ones. The estimate is the average of the
// small shards or of the large shards, whichever were more common. So one shard with a popular hash tag does not skew
// it.
func (c *keyCounter) total(unread int) Census {
	total := c.small.keys
	usual := &c.small
	total.add(&c.large.keys, 1)
	if c.large.shards > c.small.shards {
		usual = &c.large
	}
	if unread > 0 {
		total.add(&usual.keys, float64(unread)/float64(usual.shards))
	}
	return total
}

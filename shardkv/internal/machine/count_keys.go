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

// CountKeys returns how many keys the served shards have, including expired ones that are not removed yet. It reads
// little more than budget keys; see [ReadCost]. With up to half as many in the group, the result is exact.
//
// Otherwise the first shards stand for all, because a hash spreads the keys. Of one shard it reads half of the budget
// at most, and estimates the rest by its size in the store.
func CountKeys(replica *statestore.Replica, view *statestore.View, budget int) (KeyCount, error) {
	var copies []Copy
	err := EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		if record.State.Serves() {
			copies = append(copies, Copy{shard, record.Incarnation})
		}
	})
	if err != nil {
		return KeyCount{}, err
	}
	c := keyCounter{replica: replica, keys: view.NewIter([]byte{kindValue}, []byte{kindValue + 1})}
	c.keys.First()
	for len(copies) > 0 && c.read < budget && err == nil {
		err, copies = c.shard(copies[0], budget/2), copies[1:]
	}
	return c.total(len(copies)), errors.Join(err, c.keys.Close())
}

// keyCounter counts the keys of shards, in their order.
type keyCounter struct {
	replica *statestore.Replica
	keys    *statestore.Iter
	read    int
	space   []byte // scratch memory

	small, large shardSample // shards that were read to their end, and the others
}

// shardSample is the sum of some shards.
type shardSample struct {
	shards int
	keys   KeyCount
}

// shard counts the keys of a copy. It reads at most so many.
func (c *keyCounter) shard(of Copy, most int) error {
	c.space = appendSpace(c.space[:0], kindValue, of.Shard, of.Incarnation)
	if c.keys.Valid() && bytes.Compare(c.keys.Key(), c.space) < 0 {
		c.keys.SeekGE(c.space)
	}
	var found KeyCount
	for end := c.read + most; c.keys.Valid() && bytes.HasPrefix(c.keys.Key(), c.space); {
		name := c.keys.Key()[spaceBytes:]
		if db, _ := keyname.Split(name); keyname.Hidden(name) {
			c.read++
			c.skipHidden(of, name)
		} else if c.read >= end {
			return c.addLarge(of, &found, c.keys.Key())
		} else {
			found[db]++
			c.read += ReadCost(1, len(c.keys.Value()))
			c.keys.Next()
		}
	}
	c.small.shards++
	if found != (KeyCount{}) {
		c.small.keys.add(&found, 1)
	}
	return nil
}

// skipHidden moves on from a name that is no key. It passes all pages of the copy in one step.
func (c *keyCounter) skipHidden(of Copy, name []byte) {
	if hidden := hiddenIn(of); bytes.Compare(name, hidden.lo[spaceBytes:]) >= 0 {
		c.keys.SeekGE(hidden.hi)
	} else {
		c.keys.Next()
	}
}

// hiddenIn is where the pages of a copy are stored, and what deleted collections have left.
func hiddenIn(of Copy) storedRange {
	from, _ := keyname.Pages()
	_, to := keyname.Span()
	return storedRange{valueKey(of.Shard, of.Incarnation, from), valueKey(of.Shard, of.Incarnation, to)}
}

// addLarge adds a copy of which only the keys before next were read. The others count as keys of the same databases.
func (c *keyCounter) addLarge(of Copy, found *KeyCount, next []byte) error {
	part, err := c.bytesBefore(of, next)
	whole, wholeErr := c.bytesBefore(of, successor(c.space))
	factor := 1.0 // if the keys are still in memory
	if part > 0 {
		factor = max(1, float64(whole)/float64(part))
	}
	c.large.shards++
	c.large.keys.add(found, factor)
	return errors.Join(err, wholeErr)
}

// bytesBefore estimates the size of a copy's keys before a place in the store, without pages.
func (c *keyCounter) bytesBefore(of Copy, end []byte) (int64, error) {
	hidden := hiddenIn(of)
	if bytes.Compare(end, hidden.lo) <= 0 {
		return c.replica.EstimateBytes(c.space, end)
	}
	before, err := c.replica.EstimateBytes(c.space, hidden.lo)
	after, afterErr := c.replica.EstimateBytes(hidden.hi, end)
	return before + after, errors.Join(err, afterErr)
}

// total adds so many shards that were not read. They count like the kind that most of the others were, so that a
// single shard with a popular tag does not stand for them.
func (c *keyCounter) total(unread int) KeyCount {
	total, usual := c.small.keys, &c.small
	total.add(&c.large.keys, 1)
	if c.large.shards > c.small.shards {
		usual = &c.large
	}
	if unread > 0 {
		total.add(&usual.keys, float64(unread)/float64(usual.shards))
	}
	return total
}

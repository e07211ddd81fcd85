package shardkv

import (
	"cmp"
	"slices"
	"sync"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// These constants limit the work of one listing, which is one call of ShardStatuses. When its budget is spent, the
// remaining shards are reported with their last count, or with an estimate.
const (
	// countedKeysMax is the budget of a listing, in the unit of machine.ReadCost.
	countedKeysMax = 200_000
	// A shard larger than countedBytesMax gets only an estimate of its bytes.
	countedBytesMax = countedKeysMax * machine.ReadCostBytes
	// estimateCost is what one estimate costs, as the number of keys that could be read in the same time.
	estimateCost = 1_000
)

// shardCounts caches the size of each shard, with the shard's write count at that time. A
// listing counts only the shards that have changed.
type shardCounts struct {
	// mu guards the fields below. It is held while keys are counted, which delays only other
	// listings.
	mu           sync.Mutex
	byShard      map[shardmap.ShardID]shardCount
	listingCount uint64

	// applied is the index at which the write counts below were read.
	applied raft.Index
	writes  map[shardmap.ShardID]uint64
}

// shardCount is the size of a shard at a given write count.
type shardCount struct {
	writes uint64
	// listing is the number of the listing that made this count.
	listing uint64
	size    machine.Size
	// estimated is true if the keys were not counted, and the bytes are an estimate.
	estimated bool
}

// ShardStatuses lists the shards of a group with their sizes, including expired keys that are
// not removed yet. It reads the store and may take long.
func (s *Server) ShardStatuses(id raft.GroupID) []*flotillav1.ShardStatus {
	g := s.group(id)
	if g == nil {
		return nil
	}
	g.shardCounts.mu.Lock()
	defer g.shardCounts.mu.Unlock()
	if g.shardCounts.byShard == nil {
		g.shardCounts.byShard = make(map[shardmap.ShardID]shardCount)
	}
	view, err := g.replica.View()
	if err != nil {
		return nil
	}
	defer view.Close()
	if err := g.shardCounts.readWrites(view); err != nil {
		s.logger.Error("cannot read the write counts of a group", "group", id, "error", err)
		return nil
	}
	var all []*flotillav1.ShardStatus
	var changedCopies []machine.Copy
	err = machine.EachShard(view, func(shard shardmap.ShardID, record machine.ShardRecord) {
		if cached, isCached := g.shardCounts.byShard[shard]; !isCached || cached.writes != g.shardCounts.writes[shard] {
			changedCopies = append(changedCopies, machine.Copy{Shard: shard, Incarnation: record.Incarnation})
		}
		all = append(all, &flotillav1.ShardStatus{
			Shard: uint64(shard), Group: uint64(id), Generation: record.Generation, State: record.State.String(),
		})
	})
	if err != nil {
		s.logger.Error("cannot list the shards of a group", "group", id, "error", err)
	}
	g.recount(view, changedCopies)
	for _, status := range all {
		g.addSize(status)
	}
	return all
}

// recount counts as many shards as one listing may, those with the oldest counts first.
func (g *group) recount(view *statestore.View, changedCopies []machine.Copy) {
	c := &g.shardCounts
	c.listingCount++
	slices.SortStableFunc(changedCopies, func(a, b machine.Copy) int {
		return cmp.Compare(c.byShard[a.Shard].listing, c.byShard[b.Shard].listing)
	})
	total, _ := g.replica.EstimateBytes(nil, nil) // If the store fails, counting will fail too.
	budget, mayBeLarge := countedKeysMax, total > countedBytesMax
	for ; len(changedCopies) > 0 && budget > 0; changedCopies = changedCopies[1:] {
		if count, err := g.countShard(view, changedCopies[0], mayBeLarge, &budget); err == nil {
			count.writes = c.writes[changedCopies[0].Shard]
			count.listing = c.listingCount
			c.byShard[changedCopies[0].Shard] = count
		}
	}
}

// addSize fills in what is known about the size of a shard.
func (g *group) addSize(status *flotillav1.ShardStatus) {
	cached, isCached := g.shardCounts.byShard[shardmap.ShardID(status.Shard)]
	status.Keys = -1
	status.Bytes = cached.size.Bytes
	if !isCached {
		status.Bytes = g.size.shardBytes(shardmap.ShardID(status.Shard))
	}
	if !isCached || cached.estimated {
		return
	}
	status.Keys = 0
	for db, keys := range cached.size.Keys {
		status.Keys += keys
		if db > 0 && keys > 0 {
			status.Others = cached.size.Keys[1:]
		}
	}
}

// readWrites reads the write count of each shard, unless nothing was applied since the last
// call.
func (c *shardCounts) readWrites(view *statestore.View) error {
	applied, _, _, err := view.Applied()
	if err != nil {
		return err
	}
	if c.writes != nil && applied == c.applied {
		return nil
	}
	writes, err := machine.ShardWrites(view)
	if err == nil {
		c.applied = applied
		c.writes = writes
	}
	return err
}

// countShard counts the keys of a shard, and subtracts the cost from the budget. mayBeLarge is true if the
// shard may be too large to count.
func (g *group) countShard(view *statestore.View, c machine.Copy, mayBeLarge bool, budget *int) (shardCount, error) {
	if mayBeLarge {
		*budget -= estimateCost
		if bytes, err := machine.EstimateCopy(g.replica, c); err != nil || bytes > countedBytesMax {
			return shardCount{size: machine.Size{Bytes: bytes}, estimated: true}, err
		}
	}
	size, err := machine.Measure(view, c.Shard, c.Incarnation)
	*budget -= machine.ReadCost(int(size.Records), int(size.Bytes))
	return shardCount{size: size}, err
}

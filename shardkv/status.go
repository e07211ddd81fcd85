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

// Limits of one listing of a group. Further shards are reported with their last count, or with an estimate.
const (
	countedKeysMax  = 200_000                                // see machine.ReadCost
	countedBytesMax = countedKeysMax * machine.ReadCostBytes // a larger shard has only an estimate of its bytes
	estimateCost    = 1_000                                  // keys that can be read in the time of an estimate
)

// counts remembers the size of each shard, and how many writes the shard had had then. A
// listing counts only shards that have changed.
type counts struct {
	mu       sync.Mutex // guards what follows; held while keys are counted, which delays only other listings
	byShard  map[shardmap.ShardID]count
	listings uint64

	applied raft.Index // the index at which writes was read
	writes  map[shardmap.ShardID]uint64
}

// count is the size of a shard after so many writes.
type count struct {
	writes    uint64
	listing   uint64 // which has counted it
	size      machine.Size
	estimated bool // only the bytes are known
}

// ShardStatuses lists the shards of a group with their sizes, including expired keys that are
// not removed yet. It reads the store and may take long.
func (s *Server) ShardStatuses(id raft.GroupID) []*flotillav1.ShardStatus {
	g := s.group(id)
	if g == nil {
		return nil
	}
	g.counts.mu.Lock()
	defer g.counts.mu.Unlock()
	if g.counts.byShard == nil {
		g.counts.byShard = make(map[shardmap.ShardID]count)
	}
	view, err := g.replica.View()
	if err != nil {
		return nil
	}
	defer view.Close()
	if err := g.counts.readWrites(view); err != nil {
		s.logger.Error("cannot read the write counts of a group", "group", id, "error", err)
		return nil
	}
	var all []*flotillav1.ShardStatus
	var changed []machine.Copy
	err = machine.EachShard(view, func(shard shardmap.ShardID, record machine.ShardRecord) {
		if known, counted := g.counts.byShard[shard]; !counted || known.writes != g.counts.writes[shard] {
			changed = append(changed, machine.Copy{Shard: shard, Incarnation: record.Incarnation})
		}
		all = append(all, &flotillav1.ShardStatus{
			Shard: uint64(shard), Group: uint64(id), Generation: record.Generation, State: record.State.String(),
		})
	})
	if err != nil {
		s.logger.Error("cannot list the shards of a group", "group", id, "error", err)
	}
	g.recount(view, changed)
	for _, line := range all {
		g.addSize(line)
	}
	return all
}

// recount counts as many shards as one listing may, those with the oldest counts first.
func (g *group) recount(view *statestore.View, changed []machine.Copy) {
	c := &g.counts
	c.listings++
	slices.SortStableFunc(changed, func(a, b machine.Copy) int {
		return cmp.Compare(c.byShard[a.Shard].listing, c.byShard[b.Shard].listing)
	})
	whole, _ := g.replica.EstimateBytes(nil, nil) // if the store fails, so does counting
	budget, large := countedKeysMax, whole > countedBytesMax
	for ; len(changed) > 0 && budget > 0; changed = changed[1:] {
		if now, err := g.countShard(view, changed[0], large, &budget); err == nil {
			now.writes, now.listing = c.writes[changed[0].Shard], c.listings
			c.byShard[changed[0].Shard] = now
		}
	}
}

// addSize fills in what is known about the size of a shard.
func (g *group) addSize(line *flotillav1.ShardStatus) {
	known, counted := g.counts.byShard[shardmap.ShardID(line.Shard)]
	line.Keys, line.Bytes = -1, known.size.Bytes
	if !counted {
		line.Bytes = g.size.ofShard(shardmap.ShardID(line.Shard))
	}
	if !counted || known.estimated {
		return
	}
	line.Keys = 0
	for db, keys := range known.size.Keys {
		line.Keys += keys
		if db > 0 && keys > 0 {
			line.Others = known.size.Keys[1:]
		}
	}
}

// readWrites reads how many writes each shard has had, unless nothing was applied since the
// last time.
func (c *counts) readWrites(view *statestore.View) error {
	applied, _, _, err := view.Applied()
	if err != nil || c.writes != nil && applied == c.applied {
		return err
	}
	writes, err := machine.ShardWrites(view)
	if err == nil {
		c.applied, c.writes = applied, writes
	}
	return err
}

// countShard counts what a shard has, and subtracts that from the budget. large means that the shard may be too
// large for this.
func (g *group) countShard(view *statestore.View, c machine.Copy, large bool, budget *int) (count, error) {
	if large {
		*budget -= estimateCost
		if bytes, err := machine.EstimateCopy(g.replica, c); err != nil || bytes > countedBytesMax {
			return count{size: machine.Size{Bytes: bytes}, estimated: true}, err
		}
	}
	size, err := machine.Measure(view, c.Shard, c.Incarnation)
	*budget -= machine.ReadCost(int(size.Records), int(size.Bytes))
	return count{size: size}, err
}

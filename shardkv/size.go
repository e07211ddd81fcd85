package shardkv

import (
	"cmp"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Limits of what the size of a group costs to measure and to report.
const (
	sizeEvery = 5 * time.Second
	// sizeStep: the shards are measured again when the whole has changed by this fraction (1/32), and by
	// sizeStepBytes.
	sizeStep      = 32
	sizeStepBytes = 16 << 10
	// A shard is unusual if it differs from the median by half of that, and by unusualBytes.
	unusualBytes = 512 << 10
	unusualMax   = 256
)

// measuredSize is the last estimate of a group's size.
type measuredSize struct {
	mu    sync.Mutex // guards what follows; held while the store is asked, which delays only other reports
	at    time.Time  // when the whole was last looked at
	whole int64      // when the shards were last measured
	moves *movesView // likewise
	size  *flotillav1.GroupSize
}

// Size estimates what the replica of a group takes on the disk; nil if that is not known. The result must not
// be modified. It stays the same pointer until the size has changed by some percent.
func (s *Server) Size(id raft.GroupID) *flotillav1.GroupSize {
	g := s.group(id)
	if g == nil || !g.machine.Born() {
		return nil
	}
	m, now := &g.size, s.now()
	m.mu.Lock()
	defer m.mu.Unlock()
	if since := now.Sub(m.at); m.size == nil || since < 0 || since >= sizeEvery {
		m.at = now
		if err := g.measureSize(); err != nil {
			s.logger.Warn("cannot estimate the size of a group", "group", id, "error", err)
		}
	}
	return m.size
}

// measureSize updates g.size, whose lock the caller holds.
func (g *group) measureSize() error {
	m, moves := &g.size, g.machine.moves.Load()
	whole, err := g.replica.EstimateBytes(nil, nil)
	whole += g.replica.BufferedBytes()
	if err != nil || m.size != nil && moves == m.moves && distance(whole, m.whole) <= max(m.whole/sizeStep, sizeStepBytes) {
		return err
	}
	view, err := g.replica.View()
	if err != nil {
		return err
	}
	defer view.Close()
	served, others, err := machine.EstimateShards(g.replica, view)
	if err != nil {
		return err
	}
	m.whole, m.moves = whole, moves
	m.size = &flotillav1.GroupSize{Bytes: uint64(max(0, whole-others)), Shards: uint64(len(served)), Unusual: unusualShards(served)}
	return nil
}

// unusualShards returns the shards that differ most from the median, in ascending order. It reorders its argument.
func unusualShards(shards []machine.ShardBytes) (unusual []*flotillav1.ShardSize) {
	if len(shards) == 0 {
		return nil
	}
	slices.SortStableFunc(shards, func(a, b machine.ShardBytes) int { return cmp.Compare(a.Bytes, b.Bytes) })
	median := shards[len(shards)/2].Bytes
	shards = slices.DeleteFunc(shards, func(s machine.ShardBytes) bool { return distance(s.Bytes, median) < max(median/2, unusualBytes) })
	slices.SortStableFunc(shards, func(a, b machine.ShardBytes) int {
		return cmp.Compare(distance(b.Bytes, median), distance(a.Bytes, median))
	})
	for _, s := range shards[:min(len(shards), unusualMax)] {
		unusual = append(unusual, &flotillav1.ShardSize{Shard: uint64(s.Shard), Bytes: uint64(s.Bytes)})
	}
	slices.SortFunc(unusual, func(a, b *flotillav1.ShardSize) int { return cmp.Compare(a.Shard, b.Shard) })
	return unusual
}

func distance(a, b int64) int64 { return max(a-b, b-a) }

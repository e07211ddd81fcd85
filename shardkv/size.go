package shardkv

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// These constants limit the cost of measuring and reporting the size of a group.
const (
	sizeInterval = 5 * time.Second
	// The interval between two estimates is also at least sizePauseFactor times the duration of the earlier one.
	sizePauseFactor = 20
	// sizeWait is how long a report waits for a new estimate before it uses the previous
	// one.
	sizeWait = 20 * time.Millisecond
	// The shards are measured again when the total has changed by more than 1/sizeStep and
	// by more than sizeStepBytes.
	sizeStep      = 32
	sizeStepBytes = 16 << 10
	// A shard is unusual, and so is reported individually, if its size differs from the median by at least half the
	// median and by at least unusualBytes.
	unusualBytes     = 512 << 10
	unusualShardsMax = 256
)

// measuredSize is the last estimate of a group's size. An estimate visits each shard in
// each file, which takes seconds while compactions are behind. So it runs in the
// background.
type measuredSize struct {
	size atomic.Pointer[flotillav1.GroupSize]
	// shards is sorted by shard ID.
	shards atomic.Pointer[[]machine.ShardBytes]

	mu sync.Mutex // mu guards the fields below.
	// startedAt is the start of the last estimate.
	startedAt   time.Time
	duration    time.Duration
	isMeasuring bool

	// totalBytes and moves are the group's size and moves when the shards were last measured.
	// Only the running estimate uses them.
	totalBytes int64
	moves      *movesView
	// etcdsIndex is the applied index at which the virtual etcds were last measured, and etcdsDueAt is the earliest time
	// to do so again. Only the running estimate uses them.
	etcdsIndex raft.Index
	etcdsDueAt time.Time
}

// startIfDue reports whether an estimate is due, and if so records that it starts.
func (m *measuredSize) startIfDue(now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	elapsed := now.Sub(m.startedAt)
	if m.isMeasuring {
		return false
	}
	if m.size.Load() != nil && elapsed >= 0 && elapsed < max(sizeInterval, sizePauseFactor*m.duration) {
		return false
	}
	m.startedAt = now
	m.isMeasuring = true
	return true
}

func (m *measuredSize) end(now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.duration = now.Sub(m.startedAt)
	m.isMeasuring = false
}

// shardBytes returns the last estimate of a shard's bytes, or -1 if there is none.
func (m *measuredSize) shardBytes(shard shardmap.ShardID) int64 {
	if all := m.shards.Load(); all != nil {
		byShard := func(s machine.ShardBytes, id shardmap.ShardID) int { return cmp.Compare(s.Shard, id) }
		if i, found := slices.BinarySearchFunc(*all, shard, byShard); found {
			return (*all)[i].Bytes
		}
	}
	return -1
}

// Size estimates the disk space of a group's replica. It returns nil if that is not known.
// The result must not be modified. Size returns the same pointer until the size has changed
// by a few percent, a shard moves, or a virtual etcd that is nearly full changes.
func (s *Server) Size(id raft.GroupID) *flotillav1.GroupSize {
	g := s.group(id)
	if g == nil || !g.machine.Born() {
		return nil
	}
	if g.size.startIfDue(s.now()) {
		s.estimates.runAndWait(sizeWait, func() {
			if s.ctx.Err() != nil {
				return
			}
			err := g.measureSize()
			if err == nil {
				err = g.measureEtcds(s.now())
			}
			if err != nil {
				s.logger.Warn("cannot estimate the size of a group", "group", id, "error", err)
			}
			g.size.end(s.now())
		})
	}
	return g.size.size.Load()
}

// measureSize updates g.size.
func (g *group) measureSize() error {
	m, moves := &g.size, g.machine.moves.Load()
	total, err := g.replica.EstimateBytes(nil, nil)
	total += g.replica.BufferedBytes()
	if err != nil {
		return err
	}
	if moves == m.moves && distance(total, m.totalBytes) <= max(m.totalBytes/sizeStep, sizeStepBytes) {
		return nil
	}
	view, err := g.replica.View()
	if err != nil {
		return err
	}
	defer view.Close()
	served, otherBytes, err := machine.EstimateShards(g.replica, view)
	if err != nil {
		return err
	}
	m.totalBytes = total
	m.moves = moves
	m.shards.Store(&served)
	bytes := uint64(max(0, total-otherBytes))
	oldSize := m.size.Load()
	m.size.Store(&flotillav1.GroupSize{Bytes: bytes, Shards: uint64(len(served)), Unusual: unusualShards(slices.Clone(served)),
		NearlyFullEtcds: oldSize.GetNearlyFullEtcds(), FullestEtcds: oldSize.GetFullestEtcds()})
	return nil
}

// unusualShards returns the shards whose size differs most from the median, sorted by ID. It overwrites its argument.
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
	for _, s := range shards[:min(len(shards), unusualShardsMax)] {
		unusual = append(unusual, &flotillav1.ShardSize{Shard: uint64(s.Shard), Bytes: uint64(s.Bytes)})
	}
	slices.SortFunc(unusual, func(a, b *flotillav1.ShardSize) int { return cmp.Compare(a.Shard, b.Shard) })
	return unusual
}

func distance(a, b int64) int64 { return max(a-b, b-a) }

package shardkv

import (
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/names"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
)

// ScanStats describes the scans of several shards, and the cache of names that serves them.
type ScanStats struct {
	// Merged counts the merged pages. Declined counts the requests for one that got a page for each shard instead.
	Merged, Declined uint64
	// Seeks counts the shards in which scans of several shards and loads of the cache had to seek.
	Seeks uint64
	// NamesRead counts the names that were read from the store because they were not cached.
	NamesRead uint64
	// CacheBytes is the memory of the cache, CacheBytesMax its limit, and CachedNames the number of its names.
	CacheBytes, CacheBytesMax, CachedNames int64
	// Loads and Drops count the ranges that have entered and left the cache.
	Loads, Drops uint64
}

// scanState is what the scans of a node share.
type scanState struct {
	names                           machine.NameCaches
	merged, declined, shardsScanned atomic.Uint64
	// periodBegunAt is when the current period of the cache began. Only dropIdleNames uses it.
	periodBegunAt time.Time
	// otherRequestAt is when the last request arrived that had nothing to do with a scan, in Unix milliseconds.
	otherRequestAt atomic.Int64
}

// othersLinger is how long scans yield after another request. It is short, so that rare requests cost them little.
const othersLinger = 100 * time.Millisecond

func (s *scanState) noteRequest(now time.Time, q *flotillav1.Request) {
	isOther := q.GetSnapshot() == nil && (len(q.GetOps()) != 1 || q.Ops[0].GetScan() == nil)
	if ms := now.UnixMilli(); isOther && s.otherRequestAt.Load() != ms {
		s.otherRequestAt.Store(ms)
	}
}

// millicores returns flotillav1.Response.ScanMillicores: half of the node's processors. describe may be nil.
func (s *scanState) millicores(now time.Time, describe func() pace.Machine) uint32 {
	if describe == nil || now.Sub(time.UnixMilli(s.otherRequestAt.Load())).Abs() > othersLinger {
		return 0
	}
	m := describe()
	return uint32(max(1000*m.Cores/float64(max(m.Nodes, 1))/2, 1))
}

func (s *scanState) stats() ScanStats {
	cache := s.names.Budget.Stats()
	return ScanStats{
		Merged: s.merged.Load(), Declined: s.declined.Load(), Seeks: s.shardsScanned.Load() + s.names.Seeks.Load(),
		NamesRead:  s.names.NamesRead.Load(),
		CacheBytes: cache.Bytes, CacheBytesMax: cache.BytesMax, CachedNames: cache.Names, Loads: cache.Loads, Drops: cache.Drops,
	}
}

func (s *scanState) dropIdleNames(now time.Time) {
	if now.Sub(s.periodBegunAt) >= names.Period {
		s.periodBegunAt = now
		s.names.Budget.EndPeriod()
	}
}

func (s *scanState) count(load *reads.Load) {
	if load.IsMerged {
		s.merged.Add(1)
	}
	if load.IsDeclined {
		s.declined.Add(1)
	}
	if load.Seeks > 0 {
		s.shardsScanned.Add(uint64(load.Seeks))
	}
}

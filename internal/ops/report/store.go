package report

import (
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// stallShownMin is the total duration of recent write stalls from which the status mentions them.
const stallShownMin = time.Second

// Store describes the state store of a node. The counters begin when the node starts.
type Store struct {
	CompactionDebtBytes uint64 `json:"compaction_debt_bytes"`
	// WriteLimitBytes is the rate per second to which writers are throttled, or 0 if they are not.
	WriteLimitBytes  uint64 `json:"write_limit_bytes"`
	Stalls           uint64 `json:"stalls"`
	StalledMs        uint64 `json:"stalled_ms"`
	KeyCacheHits     uint64 `json:"key_cache_hits"`
	KeyCacheMisses   uint64 `json:"key_cache_misses"`
	BlockCacheHits   uint64 `json:"block_cache_hits"`
	BlockCacheMisses uint64 `json:"block_cache_misses"`
}

// StoreOf returns nil if the node has not reported on its store.
func StoreOf(n *flotillav1.NodeStatus) *Store {
	v := n.Vitals.GetStore()
	if v == nil {
		return nil
	}
	return &Store{
		CompactionDebtBytes: v.DebtBytes,
		WriteLimitBytes:     v.WriteLimitBytes,
		Stalls:              v.Stalls,
		StalledMs:           v.StalledMs,
		KeyCacheHits:        v.KeyCacheHits,
		KeyCacheMisses:      v.KeyCacheMisses,
		BlockCacheHits:      v.BlockCacheHits,
		BlockCacheMisses:    v.BlockCacheMisses,
	}
}

// StoreNotes returns a line for each node whose store has recently blocked writes. It skips nodes that throttle their
// writers, because these report a warning with the same figures.
func StoreNotes(s *flotillav1.ClusterStatus) (lines []string) {
	hitPercent := func(hits, misses uint64) uint64 { return 100 * hits / max(hits+misses, 1) }
	for _, n := range s.GetNodes() {
		v, stalled := n.Vitals.GetStore(), milliseconds(int64(n.Vitals.GetRecent().GetStoreStalledMs()))
		if v == nil || stalled < stallShownMin || v.WriteLimitBytes > 0 {
			continue
		}
		lines = append(lines, fmt.Sprintf("%s: writes have stalled for %v in the last %s (compaction debt %s, cache hits %d%% of keys and %d%% of blocks)",
			nameOf(n.Node), stalled.Round(time.Second), RoughDuration(concern.LongPeriod), bytesize.Text(v.DebtBytes),
			hitPercent(v.KeyCacheHits, v.KeyCacheMisses), hitPercent(v.BlockCacheHits, v.BlockCacheMisses)))
	}
	return lines
}

package vitals

import (
	"fmt"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/bytesize"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Sources has the counters from which the vitals are computed. All count from the node's start.
type Sources struct {
	Admission *admit.Gate
	Store     *statestore.Store
	// Host returns nil before the node has an identity.
	Host func() *multiraft.Host
	// Requests counts the requests of clients at all ports.
	Requests func() requeststats.Counts
	// Syncs counts the syncs of the log.
	Syncs func() (all, slow uint64)
	// Damage counts how often damage was found and repaired.
	Damage func() (found, repaired uint64)

	ConnectionRefusals, SpaceRefusals func() uint64
	// ArchivesOverdue returns how late each archive is, by location.
	ArchivesOverdue func(now time.Time) map[string]time.Duration
	// TLS is nil if the node runs without TLS.
	TLS *tlsfiles.Files
	// SharedBy is the number of nodes in the process. Zero means one.
	SharedBy int
	// InVirtualTime omits the busy cores. Processor time is real, so the machine's speed would steer the planner.
	InVirtualTime bool
}

// Recorder measures a node's vitals: figures about its recent health, such as memory use, failed requests and slow syncs.
// The node reports them to the config group, and the cluster's status turns them into warnings.
type Recorder struct {
	sources Sources
	history history
}

// NewRecorder returns a recorder that has no samples yet.
func NewRecorder(s Sources) *Recorder {
	return &Recorder{sources: s, history: history{inVirtualTime: s.InVirtualTime, sharedBy: s.SharedBy}}
}

// Measure is called for each report of the node.
func (r *Recorder) Measure() *flotillav1.Vitals {
	now, memory := time.Now(), r.sources.Admission.Stats()
	store, totals := r.storeVitals(), r.totals()
	totals.StoreStalledMs = store.StalledMs
	v := r.history.record(now, totals, memory.MemoryWaiters > 0)
	v.Store = store
	v.MemoryLimitBytes = uint64(memory.Limit)
	v.MemoryReservedBytes = uint64(memory.Standing)
	if r.sources.TLS != nil {
		v.CertificateExpiresMs = r.sources.TLS.Expires().UnixMilli()
		count, digest := r.sources.TLS.Revoked()
		v.RevokedCertificates, v.RevokedDigest = uint32(count), digest
	}
	v.ArchivesOverdueMs = make(map[string]int64)
	for location, delay := range r.sources.ArchivesOverdue(now) {
		v.ArchivesOverdueMs[strings.ToValidUTF8(location, "?")] = delay.Milliseconds()
	}
	return v
}

func (r *Recorder) storeVitals() *flotillav1.StoreVitals {
	s := r.sources.Store.Stats()
	return &flotillav1.StoreVitals{
		DebtBytes:        s.DebtBytes,
		WriteLimitBytes:  uint64(r.sources.Store.WriteRate()),
		Stalls:           s.Stalls,
		StalledMs:        uint64(s.Stalled.Milliseconds()),
		KeyCacheHits:     s.KeyHits,
		KeyCacheMisses:   s.KeyMisses,
		BlockCacheHits:   s.BlockHits,
		BlockCacheMisses: s.BlockMisses,
	}
}

// totals returns the counts since the node started.
func (r *Recorder) totals() *flotillav1.RecentCounts {
	counts := r.sources.Requests()
	syncs, slowSyncs := r.sources.Syncs()
	damageFindings, _ := r.sources.Damage()
	readsAndWrites := counts[requeststats.Read].Plus(counts[requeststats.Write])
	t := &flotillav1.RecentCounts{
		ReadsAndWrites:     readsAndWrites.All(),
		SlowReadsAndWrites: readsAndWrites.Above(concern.SlowRequest),
		MemoryRefusals:     uint64(r.sources.Admission.Stats().Refusals),
		ConnectionRefusals: r.sources.ConnectionRefusals(),
		SpaceRefusals:      r.sources.SpaceRefusals(),
		Syncs:              syncs,
		SlowSyncs:          slowSyncs,
		DamageFindings:     damageFindings,
	}
	for _, count := range counts {
		t.Requests += count.All()
		t.FailedRequests += count.Failed
	}
	if host := r.sources.Host(); host != nil {
		counters := host.Counters()
		t.BusyRefusals = counters.Busy
		t.Standstills = counters.Standstills
	}
	return t
}

// CompactionWarnings warns if writers are slowed down. rate is their limit in bytes a second, or 0 if there is none.
func CompactionWarnings(stats func() statestore.Stats, rate int64) []string {
	if rate == 0 {
		return nil
	}
	s := stats()
	percent := func(hits, misses uint64) uint64 { return 100 * hits / max(hits+misses, 1) }
	return []string{fmt.Sprintf("compactions are %s behind, so writes are limited to %s a second "+
		"(since the start: stalled for %v, cache hits %d%% of keys and %d%% of blocks): add nodes or use a faster disk",
		bytesize.Text(int64(s.DebtBytes)), bytesize.Text(rate), s.Stalled.Round(time.Second),
		percent(s.KeyHits, s.KeyMisses), percent(s.BlockHits, s.BlockMisses))}
}

package statestore

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// Stats describe the files and the caches of a store. Counts begin when it opens.
type Stats struct {
	// Depth is the number of overlapping files in level 0. A read may have to look into each of them.
	Depth int
	// DebtBytes estimates how much data waits for compactions. It includes the values in blob files, although
	// compactions do not copy those.
	DebtBytes uint64
	// BlobBytes is the size of the files with large values, and GarbageBytes the part of it that is no longer needed.
	BlobBytes, GarbageBytes uint64
	// PinnedBytes is the size of the files that compactions have replaced, but that a snapshot or an iterator still
	// keeps. A snapshot of one replica keeps the files of all replicas.
	PinnedBytes uint64
	// Stalls counts how often Pebble has blocked all writes, and Stalled is the total time for which it has done so.
	Stalls  uint64
	Stalled time.Duration
	// KeyHits and KeyMisses count the lookups in the hot table, the store's cache of keys.
	KeyHits, KeyMisses uint64
	// BlockHits and BlockMisses count the lookups in the block cache, by all stores that share it.
	BlockHits, BlockMisses uint64
}

// Stats returns recent figures. It does not wait for the disk.
func (s *Store) Stats() Stats {
	e, ok := s.engine.(*pebbleEngine)
	if !ok {
		return Stats{}
	}
	stats := e.gauges.current()
	stats.KeyHits, stats.KeyMisses = e.buffers.hot.lookups()
	if release, err := e.life.KeepOpen(); err == nil { // The cache may be gone after Close.
		defer release()
		cache := e.options.Cache.Metrics()
		stats.BlockHits = uint64(cache.Hits)
		stats.BlockMisses = uint64(cache.Misses)
	}
	return stats
}

// WriteRate returns how many bytes a second the caller should commit at most, because compactions lag behind the
// writes. Zero means no limit. The store does not enforce it, but blocks all commits if compactions fall much further
// behind. The call is cheap.
func (s *Store) WriteRate() int64 {
	if e, ok := s.engine.(*pebbleEngine); ok {
		return e.gauges.writeRate.Load()
	}
	return 0
}

// The write rate falls as level 0 gets deeper. So on any disk, the depth settles at the point where
// compactions keep up with the writes.
const (
	// pacedDepth is the depth at which the limit begins. At that depth, Pebble runs the
	// maximum number of compactions.
	pacedDepth = 20
	// pacedCoreRate is the limit at pacedDepth, in bytes a second for each core.
	pacedCoreRate = 64 << 20
	// The limit halves each time the depth grows by halvingDepth.
	halvingDepth = 6
	writeRateMin = 1 << 20
)

func writeRateAt(depth, cores int) int64 {
	if depth < pacedDepth {
		return 0
	}
	return max(int64(float64(cores)*pacedCoreRate*math.Exp2(float64(pacedDepth-depth)/halvingDepth)), writeRateMin)
}

// measurePause is the minimum time between two reads of Pebble's metrics, which take its
// lock.
const measurePause = 100 * time.Millisecond

// gauges holds Pebble's latest metrics about its files.
type gauges struct {
	cores int
	// changed wakes measureLoop.
	changed   chan struct{}
	writeRate atomic.Int64

	// mu guards the following fields.
	mu    sync.Mutex
	stats Stats
	// stalledSince is zero unless writes are blocked.
	stalledSince time.Time
}

func (g *gauges) current() Stats {
	g.mu.Lock()
	defer g.mu.Unlock()
	stats := g.stats
	if !g.stalledSince.IsZero() {
		stats.Stalled += time.Since(g.stalledSince)
	}
	return stats
}

// listener returns the events that the gauges need.
func (g *gauges) listener() pebble.EventListener {
	l := onTablesChanged(func() { wakeup.Send(g.changed) })
	l.BlobFileRewriteEnd = func(pebble.BlobFileRewriteInfo) { wakeup.Send(g.changed) }
	l.TableDeleted = func(pebble.TableDeleteInfo) { wakeup.Send(g.changed) }
	l.BlobFileDeleted = func(pebble.BlobFileDeleteInfo) { wakeup.Send(g.changed) }
	l.WriteStallBegin = func(pebble.WriteStallBeginInfo) { g.setStalled(true) }
	l.WriteStallEnd = func() { g.setStalled(false) }
	return l
}

// onTablesChanged returns a listener that calls changed after each flush, compaction and ingest. It ignores failures,
// which another listener handles.
func onTablesChanged(changed func()) pebble.EventListener {
	return pebble.EventListener{
		BackgroundError: func(error) {},
		DataCorruption:  func(pebble.DataCorruptionInfo) {},
		FlushEnd:        func(pebble.FlushInfo) { changed() },
		CompactionEnd:   func(pebble.CompactionInfo) { changed() },
		TableIngested:   func(pebble.TableIngestInfo) { changed() },
	}
}

func (g *gauges) setStalled(stalled bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.stalledSince.IsZero() {
		g.stats.Stalled += time.Since(g.stalledSince)
	}
	g.stalledSince = time.Time{}
	if stalled {
		g.stats.Stalls++
		g.stalledSince = time.Now()
	}
}

func (g *gauges) update(m *pebble.Metrics) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stats.Depth = int(m.Levels[0].Sublevels)
	g.stats.DebtBytes = m.Compact.EstimatedDebt
	g.stats.BlobBytes = m.BlobFiles.LiveSize
	g.stats.GarbageBytes = uint64(garbageShare(m) * float64(m.BlobFiles.LiveSize))
	g.stats.PinnedBytes = m.Table.ZombieSize + m.BlobFiles.ZombieSize
	g.writeRate.Store(writeRateAt(g.stats.Depth, g.cores))
}

// measureLoop updates the gauges whenever the files have changed, until the store closes.
func (g *gauges) measureLoop(db *pebble.DB, life *lifetime) {
	wakeup.Send(g.changed)
	life.onEach(g.changed, func() {
		if !life.Sleep(measurePause) {
			return
		}
		_ = life.stop.Try(func() error { // A store that has failed keeps its last figures.
			g.update(db.Metrics())
			return nil
		})
	})
}

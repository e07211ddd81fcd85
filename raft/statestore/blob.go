package statestore

import (
	"math"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

const (
	// separatedBytesMin is the size from which a value goes to a blob file. Scans of smaller values would be
	// three times slower if they were in blob files.
	separatedBytesMin = 4 << 10
	// referenceDepthMax limits the number of blob files that one table refers to. Above the
	// limit, a compaction copies the values. Each reference takes about 60 bytes of memory.
	referenceDepthMax = 1000
	// garbageMax is the share of dead values in all blob files above which Pebble rewrites the file with the most dead
	// values.
	garbageMax = 0.2
	// garbageMaxReclaiming replaces garbageMax during Reclaim.
	garbageMaxReclaiming = 0.02
)

// separation is the state behind the policy that decides which values Pebble stores in blob files, separately from
// their keys. Pebble reads the policy under its lock, so nothing here may block.
type separation struct {
	level     *featureLevel
	damageMap *currentDamageMap
	// bytesMin is separatedBytesMin, except in tests.
	bytesMin int
	// mayRewrite is true while Pebble may rewrite blob files. A failed rewrite clears it, because Pebble would otherwise
	// retry at once.
	mayRewrite atomic.Bool
	// reclaiming is true while Reclaim waits for rewrites.
	reclaiming atomic.Bool
	// due wakes blobCollector.run.
	due chan struct{}
}

func (s *separation) policy() pebble.ValueSeparationPolicy {
	policy := pebble.ValueSeparationPolicy{
		Enabled: s.level.allowsBlobs.Load(), MinimumSize: s.bytesMin, MaxBlobReferenceDepth: referenceDepthMax, TargetGarbageRatio: garbageMax,
	}
	if len(s.damageMap.Load().files) > 0 {
		policy.MaxBlobReferenceDepth = math.MaxInt // Compactions then copy no values, so a damaged value cannot make them fail.
	}
	switch {
	case !s.mayRewrite.Load():
		policy.TargetGarbageRatio = 1
	case s.reclaiming.Load():
		policy.TargetGarbageRatio = garbageMaxReclaiming
	}
	return policy
}

// pauseRewrites keeps Pebble from repeating a failed rewrite, until blobCollector resumes the rewrites.
func (s *separation) pauseRewrites() {
	s.mayRewrite.Store(false)
	wakeup.Send(s.due)
}

// compressBlobsOnly is the compression profile for all levels except the last. Tables of
// those levels are soon merged into others, so only their long-lived blob files are worth
// compressing.
func compressBlobsOnly() *sstable.CompressionProfile {
	profile := *sstable.NoCompression // The copy keeps the name, because Pebble refuses unknown names.
	profile.ValueBlocks = sstable.SnappyCompression.ValueBlocks
	profile.MinReductionPercent = sstable.SnappyCompression.MinReductionPercent
	return &profile
}

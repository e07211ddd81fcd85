package statestore

import (
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable/blob"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// Pebble estimates a range by the blocks that it touches, and adds a proportional share of
// each table's separated values. But one block may refer to hundreds of megabytes, which
// would be charged to every shard with a key in that block. So if a table is small compared
// to its separated values, the store reads its records and adds up the value lengths.

// countRatioMin is the ratio of separated bytes to table bytes above which the store reads the records.
const countRatioMin = 4

// separatedSize is the size of a table's separated values.
type separatedSize struct{ storedBytes, uncompressedBytes float64 }

func (e *pebbleEngine) estimateBytes(lo, hi []byte) (int64, error) {
	s := span.Of(lo, hi)
	if s.IsEmpty() {
		return 0, nil
	}
	if !e.separation.enabled.Load() {
		return e.estimateByBlocks(s)
	}
	var bytes int64
	err := e.stop.Try(func() (err error) { // The estimate needs Pebble's lock, which a failed store never releases.
		bytes, err = e.estimateWithBlobs(s)
		return err
	})
	if err != nil {
		return 0, err
	}
	return bytes, nil
}

func (e *pebbleEngine) estimateByBlocks(s span.Span) (int64, error) {
	n, err := e.db.EstimateDiskUsage(s.Lo, s.Hi)
	e.reportError(err)
	return int64(n), err
}

// estimateTriesMax limits how often an estimate restarts because a compaction has replaced
// its tables.
const estimateTriesMax = 3

func (e *pebbleEngine) estimateWithBlobs(s span.Span) (int64, error) {
	for range estimateTriesMax {
		sizes, isBlockEstimateGood := e.separatedSizes(s)
		if isBlockEstimateGood {
			break
		}
		if bytes, ok := e.estimateByRecords(s, sizes); ok {
			return bytes, nil
		}
	}
	return e.estimateByBlocks(s)
}

// separatedSizes returns an entry for each table that overlaps a span. isBlockEstimateGood is true if Pebble's estimate
// by blocks is good enough.
func (e *pebbleEngine) separatedSizes(s span.Span) (sizes map[pebble.TableNum]separatedSize, isBlockEstimateGood bool) {
	version, release := pinVersion(e.db, e.db.DebugCurrentVersion)
	defer release()
	if version.BlobFiles.Count() == 0 {
		return nil, true
	}
	sizes = make(map[pebble.TableNum]separatedSize)
	isBlockEstimateGood = true
	keys := pebble.KeyRange{Start: s.Lo, End: s.Hi}
	for level := range version.Levels {
		for t := range version.Overlaps(level, keys.UserKeyBounds()).All() {
			size := separatedSize{storedBytes: float64(t.EstimatedReferenceSize())}
			for _, reference := range t.BlobReferences {
				size.uncompressedBytes += float64(reference.ValueSize)
			}
			if t.Virtual { // For a cut table, Pebble has scaled down only the uncompressed size.
				size.storedBytes = 0
				for _, reference := range t.BlobReferences {
					file, _ := version.BlobFiles.LookupPhysical(reference.FileID)
					size.storedBytes += float64(reference.ValueSize) * float64(file.Size) / float64(file.ValueSize)
				}
			}
			sizes[t.TableNum] = size
			isBlockEstimateGood = isBlockEstimateGood && !size.needsRecordScan(pebble.SSTableInfo{TableInfo: t.TableInfo(), Virtual: t.Virtual}, s)
		}
	}
	return sizes, isBlockEstimateGood
}

// needsRecordScan reports whether the records of a table have to be read to estimate a span.
func (size separatedSize) needsRecordScan(t pebble.SSTableInfo, s span.Span) bool {
	bounds := boundsOf(t)
	return size.storedBytes > countRatioMin*float64(t.Size) && (t.Virtual || !bounds.Within(s).Equal(bounds))
}

// estimateByRecords estimates a span by the value lengths in its records. It returns false if a table
// cannot be read, or was created after the map of sizes was made.
func (e *pebbleEngine) estimateByRecords(s span.Span, sizes map[pebble.TableNum]separatedSize) (_ int64, ok bool) {
	levels, err := e.db.SSTables(pebble.WithKeyRangeFilter(s.Lo, s.Hi), pebble.WithApproximateSpanBytes())
	var bytes float64
	for _, t := range slices.Concat(levels...) {
		size, known := sizes[t.FileNum]
		if !known {
			return 0, false
		}
		if !size.needsRecordScan(t, s) {
			bytes += float64(t.ApproximateSpanBytes) * (1 + size.storedBytes/float64(t.Size))
			continue
		}
		storedPerValueByte := (size.storedBytes + float64(t.Size)) / size.uncompressedBytes
		var valueBytes float64
		if e.eachSeparated(t, s, func(_ []byte, value blob.Handle, _ bool) { valueBytes += storedPerValueByte * float64(value.ValueLen) }) != nil {
			return 0, false
		}
		bytes += max(valueBytes, float64(t.ApproximateSpanBytes))
	}
	return int64(bytes), err == nil
}

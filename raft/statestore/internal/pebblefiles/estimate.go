package pebblefiles

import (
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable/blob"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// This file estimates the disk space of a key range. Pebble counts the blocks that the range touches, and adds a
// proportional share of each table's separated values (those in blob files). But one block may refer to hundreds of
// megabytes, which would be charged to every shard with a key in that block. So if a table is small compared to its
// separated values, the store reads its records and adds up the value lengths.

// countRatioMin is the ratio of separated bytes to table bytes above which the store reads the records.
const countRatioMin = 4

// SeparatedSize is the size of a table's separated values.
type SeparatedSize struct{ StoredBytes, UncompressedBytes float64 }

// EstimateByBlocks estimates the disk space of a span by the blocks that it touches. It reads only indexes. Pebble
// counts a table whose index is unreadable as empty, so an estimate never reveals damage.
func (f *Files) EstimateByBlocks(s span.Span) (int64, error) {
	n, err := f.db.EstimateDiskUsage(s.Lo, s.Hi)
	return int64(n), err
}

// estimateTriesMax limits how often an estimate restarts because a compaction has replaced
// its tables.
const estimateTriesMax = 3

// EstimateWithBlobs is like EstimateByBlocks for a store that may have blob files. It takes Pebble's lock.
func (f *Files) EstimateWithBlobs(s span.Span) (int64, error) {
	for range estimateTriesMax {
		sizes, isBlockEstimateGood := f.SeparatedSizes(s)
		if isBlockEstimateGood {
			break
		}
		if bytes, ok := f.estimateByRecords(s, sizes); ok {
			return bytes, nil
		}
	}
	return f.EstimateByBlocks(s)
}

// SeparatedSizes returns an entry for each table that overlaps a span. isBlockEstimateGood is true if Pebble's estimate
// by blocks is good enough.
func (f *Files) SeparatedSizes(s span.Span) (sizes map[pebble.TableNum]SeparatedSize, isBlockEstimateGood bool) {
	version, release := pinVersion(f.db, f.db.DebugCurrentVersion)
	defer release()
	if version.BlobFiles.Count() == 0 {
		return nil, true
	}
	sizes = make(map[pebble.TableNum]SeparatedSize)
	isBlockEstimateGood = true
	keys := pebble.KeyRange{Start: s.Lo, End: s.Hi}
	for level := range version.Levels {
		for t := range version.Overlaps(level, keys.UserKeyBounds()).All() {
			size := SeparatedSize{StoredBytes: float64(t.EstimatedReferenceSize())}
			for _, reference := range t.BlobReferences {
				size.UncompressedBytes += float64(reference.ValueSize)
			}
			if t.Virtual { // For a cut table, Pebble has scaled down only the uncompressed size.
				size.StoredBytes = 0
				for _, reference := range t.BlobReferences {
					file, _ := version.BlobFiles.LookupPhysical(reference.FileID)
					size.StoredBytes += float64(reference.ValueSize) * float64(file.Size) / float64(file.ValueSize)
				}
			}
			sizes[t.TableNum] = size
			isBlockEstimateGood = isBlockEstimateGood && !size.needsRecordScan(pebble.SSTableInfo{TableInfo: t.TableInfo(), Virtual: t.Virtual}, s)
		}
	}
	return sizes, isBlockEstimateGood
}

// needsRecordScan reports whether the records of a table have to be read to estimate a span.
func (size SeparatedSize) needsRecordScan(t pebble.SSTableInfo, s span.Span) bool {
	bounds := Bounds(t)
	return size.StoredBytes > countRatioMin*float64(t.Size) && (t.Virtual || !bounds.Within(s).Equal(bounds))
}

// estimateByRecords estimates a span by the value lengths in its records. It returns false if a table
// cannot be read, or was created after the map of sizes was made.
func (f *Files) estimateByRecords(s span.Span, sizes map[pebble.TableNum]SeparatedSize) (_ int64, ok bool) {
	levels, err := f.db.SSTables(pebble.WithKeyRangeFilter(s.Lo, s.Hi), pebble.WithApproximateSpanBytes())
	var bytes float64
	for _, t := range slices.Concat(levels...) {
		size, known := sizes[t.FileNum]
		if !known {
			return 0, false
		}
		if !size.needsRecordScan(t, s) {
			bytes += float64(t.ApproximateSpanBytes) * (1 + size.StoredBytes/float64(t.Size))
			continue
		}
		storedPerValueByte := (size.StoredBytes + float64(t.Size)) / size.UncompressedBytes
		var valueBytes float64
		if f.eachSeparated(t, s, func(_ []byte, value blob.Handle, _ bool) { valueBytes += storedPerValueByte * float64(value.ValueLen) }) != nil {
			return 0, false
		}
		bytes += max(valueBytes, float64(t.ApproximateSpanBytes))
	}
	return int64(bytes), err == nil
}

const (
	// batchHeaderBytes is the size of the header of a Pebble batch.
	batchHeaderBytes = 12
	// batchRecordBytes is the maximum size of an entry's kind and lengths in a Pebble batch.
	batchRecordBytes = 11
)

// BatchBytes returns the maximum size of a Pebble batch whose keys and values have dataBytes in total.
func BatchBytes(records, dataBytes int) int {
	return batchHeaderBytes + dataBytes + records*batchRecordBytes
}

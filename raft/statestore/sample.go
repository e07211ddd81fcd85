package statestore

import (
	"bytes"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// This file estimates the number of keys in a range from a sample. Sizes on disk would be a poor guide: only the last level
// is compressed, the others hold deleted and overwritten keys, and the newest keys are in no file. So the files only divide
// the range into parts, at the ends of their blocks. The sample counts the live keys of some evenly spaced parts, and
// weights each part with the inverse of its chance to be chosen. Compactions change the parts, but not the expected result.

const (
	// A sample reads one part for each two blocks that it may read, within these limits.
	samplePartsMin = 4
	samplePartsMax = 24
	// keysPerBlock is about how many small keys a block holds.
	keysPerBlock = 256
	// indexedBytes is about how many bytes of tables a sample divides into blocks for each part, which takes reading
	// their indexes. A larger span is first divided at the ends of tables.
	indexedBytes = 16 << 20
)

// SampleKeys calls visit with a sample of the keys in [lo, hi). The weight of a key is the number of keys that it
// stands for, so the sum of the weights estimates their number. The key is valid only during the call.
//
// It reads no separated values, and about as much as keysMax small keys, besides keys that are not in files yet. If
// that covers the range, it visits every key with the weight 1.
func (v *View) SampleKeys(lo, hi []byte, keysMax int, visit func(key []byte, weight float64)) error {
	var whole span.Span
	whole.Lo, whole.Hi = v.replica.bounds(lo, hi)
	if whole.IsEmpty() {
		return nil
	}
	parts := []samplePart{{whole, 1}} // The model has no blocks.
	if e, ok := v.replica.engine.(*pebbleEngine); ok {
		var err error
		parts, err = sampler{e.files, indexedBytes}.choose(whole, keysMax/keysPerBlock)
		if err != nil {
			return err
		}
	}
	for _, part := range parts {
		iter, err := v.raw.newIter(part.Lo, part.Hi)
		if err != nil {
			return err
		}
		for ok := iter.First(); ok; ok = iter.Next() {
			visit(iter.Key()[prefixBytes:], part.weight)
		}
		if err := errors.Join(iter.Error(), iter.Close()); err != nil {
			return err
		}
	}
	return nil
}

// samplePart is a span whose keys are counted.
type samplePart struct {
	span.Span
	// weight is how many such spans it stands for.
	weight float64
}

// boundary is a key at which a span may be divided.
type boundary struct {
	key []byte
	// size is the amount of data that ends at the key, in any unit.
	size uint64
	// separatedBytes is the size of the separated values of that data. Only a Drawer sets it.
	separatedBytes uint64
}

// sampler chooses the parts of a sample.
type sampler struct {
	files *pebblefiles.Files
	// indexedBytes is the constant of this name, or less in tests.
	indexedBytes uint64
}

// choose returns the parts of a span that a sample reads. Together they have about the given number of blocks.
func (s sampler) choose(whole span.Span, blocks int) (parts []samplePart, err error) {
	partCount := min(max(blocks/2, samplePartsMin), samplePartsMax)
	partBlocks := max(blocks/partCount, 1)
	err = s.files.WithTables(whole, func(tables []pebble.SSTableInfo) error {
		regions := spread(whole, tableEnds(whole, tables), s.indexedBytes, partCount)
		for _, region := range regions {
			ends, err := s.blockEndsIn(region.Span, tables)
			if err != nil {
				return err
			}
			for _, part := range spread(region.Span, ends, uint64(partBlocks), max(partCount/len(regions), 1)) {
				parts = append(parts, samplePart{part.Span, part.weight * region.weight})
			}
		}
		return nil
	})
	return parts, err
}

// tableEnds returns the ends of tables within a span, with their sizes in bytes.
func tableEnds(s span.Span, tables []pebble.SSTableInfo) (ends []boundary) {
	for _, t := range tables {
		if end := pebblefiles.End(t); s.Contains(end) {
			ends = append(ends, boundary{key: end, size: t.Size})
		}
	}
	return ends
}

// blockEndsIn returns the blockEnds of several tables.
func (s sampler) blockEndsIn(region span.Span, tables []pebble.SSTableInfo) (ends []boundary, err error) {
	for _, t := range tables {
		inTable := pebblefiles.Bounds(t).Within(region)
		if inTable.IsEmpty() {
			continue
		}
		err := s.files.ReadTable(t, func(reader pebblefiles.Reader) error {
			tableEnds, err := blockEnds(reader, inTable)
			ends = append(ends, tableEnds...)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return ends, nil
}

// blockEnds returns the ends of a file's blocks within a span, each with the size 1.
func blockEnds(reader pebblefiles.Reader, s span.Span) (ends []boundary, err error) {
	err = reader.EachDataBlock(func(separator []byte, _ int64) {
		if s.Contains(separator) {
			ends = append(ends, boundary{key: span.KeyAfter(bytes.Clone(separator)), size: 1})
		}
	})
	return ends, err
}

// spread divides a span at some of its boundaries into parts of at least partSize, and returns count of them, evenly
// spaced. It adds the rest after the last full part with the weight 1. If there are no more parts than count, it
// returns the whole span. It sorts the boundaries in place.
func spread(whole span.Span, boundaries []boundary, partSize uint64, count int) (chosen []samplePart) {
	partEnds, _ := join(boundaries, partSize)
	if len(partEnds) <= count {
		return []samplePart{{whole, 1}}
	}
	var totalSize uint64
	for _, end := range partEnds {
		totalSize += end.size
	}
	// The parts lie on a line, each as long as its size. Those that one of the evenly spaced points hits are chosen.
	step := float64(totalSize) / float64(count)
	start, position, nextPoint := whole.Lo, 0.0, step/2
	for _, end := range partEnds {
		position += float64(end.size)
		weight := 0.0
		for ; nextPoint < position; nextPoint += step {
			weight += step / float64(end.size)
		}
		if weight > 0 {
			chosen = append(chosen, samplePart{span.Of(start, end.key), weight})
		}
		start = end.key
	}
	if rest := span.Of(start, whole.Hi); !rest.IsEmpty() {
		chosen = append(chosen, samplePart{rest, 1})
	}
	return chosen
}

// join sorts boundaries in place, and returns those that end parts of at least partSize, with the sizes of these parts.
// rest has the sizes of what follows the last part.
func join(boundaries []boundary, partSize uint64) (partEnds []boundary, rest boundary) {
	slices.SortFunc(boundaries, func(a, b boundary) int { return bytes.Compare(a.key, b.key) })
	for i, b := range boundaries {
		rest = boundary{b.key, rest.size + b.size, rest.separatedBytes + b.separatedBytes}
		isLastAtKey := i+1 == len(boundaries) || span.Less(b.key, boundaries[i+1].key)
		if rest.size+rest.separatedBytes >= partSize && isLastAtKey {
			partEnds = append(partEnds, rest)
			rest = boundary{}
		}
	}
	return partEnds, rest
}

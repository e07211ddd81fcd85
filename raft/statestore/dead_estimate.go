package statestore

import (
	"bytes"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// A record is dead if a newer table deletes or overwrites it. The store estimates dead records from the newer side: it
// looks up a sample of a table's keys in the older tables. Tables never change, so one sample lasts until a table that
// it has read is gone.

const (
	// scannedBlocksMax is how many blocks of a table supply its sample.
	scannedBlocksMax = 128
	// sampledMax limits the sample of each kind of record in a table.
	sampledMax = 64
)

// deadBytes has the estimated size on disk of dead records, by the table that holds them.
type deadBytes map[pebble.TableNum]float64

// sampledKey is a key that stands for weight records.
type sampledKey struct {
	key    []byte
	weight float64
}

// evenSample keeps at most sampledMax evenly spaced elements of a series of unknown length.
type evenSample[T any] struct {
	kept []T
	// count is the length of the series so far.
	count int
	// halvings says how often every other element was dropped.
	halvings int
}

// add adds an element to the series. It calls get only if it keeps the element.
func (s *evenSample[T]) add(get func() T) {
	if len(s.kept) == sampledMax && s.isNextKept() {
		for i := range sampledMax / 2 {
			s.kept[i] = s.kept[2*i]
		}
		s.kept = s.kept[:sampledMax/2]
		s.halvings++
	}
	if s.isNextKept() {
		s.kept = append(s.kept, get())
	}
	s.count++
}

func (s *evenSample[T]) isNextKept() bool { return s.count%(1<<s.halvings) == 0 }

// weight returns how many elements each kept one stands for.
func (s *evenSample[T]) weight() float64 { return float64(s.count) / float64(max(len(s.kept), 1)) }

// deadEstimator estimates which records one table has made dead.
type deadEstimator struct {
	read func(pebble.SSTableInfo, func(pebblefiles.Reader) error) error
	// separated has the size of each table's separated values.
	separated map[pebble.TableNum]pebblefiles.SeparatedSize
}

// estimate returns the dead bytes that the table newer causes in the tables older, which are sorted from new to old. The
// result has an entry for each table that it depends on. A table that cannot be read counts as having no dead records.
func (d deadEstimator) estimate(newer pebble.SSTableInfo, older []pebble.SSTableInfo) deadBytes {
	dead := make(deadBytes)
	older = slices.DeleteFunc(slices.Clone(older), func(t pebble.SSTableInfo) bool { return !pebblefiles.Bounds(t).Overlaps(pebblefiles.Bounds(newer)) })
	if len(older) == 0 {
		return dead
	}
	var keys []sampledKey
	var ranges evenSample[span.Span]
	_ = d.read(newer, func(reader pebblefiles.Reader) (err error) {
		if keys, err = sampleRecords(reader, pebblefiles.Bounds(newer)); err != nil {
			return err
		}
		return reader.EachRangeDeletion(func(deleted span.Span) {
			if deleted = deleted.Within(pebblefiles.Bounds(newer)); !deleted.IsEmpty() {
				ranges.add(func() span.Span { return deleted })
			}
		})
	})
	for _, t := range older {
		bounds := pebblefiles.Bounds(t)
		hasKey := slices.ContainsFunc(keys, func(k sampledKey) bool { return bounds.Contains(k.key) })
		if !hasKey && !slices.ContainsFunc(ranges.kept, bounds.Overlaps) {
			continue
		}
		var pointBytes, rangeBytes float64
		_ = d.read(t, func(reader pebblefiles.Reader) (err error) {
			if keys, pointBytes, err = takeStored(reader, bounds, keys); err != nil {
				return err
			}
			rangeBytes, err = bytesIn(reader, bounds, ranges.kept)
			return err
		})
		storedBytes := float64(t.Size) + d.separated[t.FileNum].StoredBytes
		compression := min(storedBytes/float64(t.TableStats.RawKeySize+t.TableStats.RawValueSize+1), 1)
		dead[t.FileNum] = pointBytes*compression + rangeBytes*ranges.weight()*storedBytes/float64(t.Size)
	}
	return dead
}

// sampleRecords returns a sorted sample of a file's keys within bounds. Deletions and separated values have samples of
// their own, because a few of them among many small values may account for most dead bytes.
func sampleRecords(reader pebblefiles.Reader, bounds span.Span) (keys []sampledKey, err error) {
	ends, err := blockEnds(reader, bounds)
	if err != nil {
		return nil, err
	}
	var deletions, largeValues, smallValues evenSample[sampledKey]
	for _, part := range spread(bounds, ends, 1 /* block in each part */, scannedBlocksMax) {
		err := reader.EachRecord(part.Span, func(r pebblefiles.Record) bool {
			sample := &smallValues
			if r.IsDeletion {
				sample = &deletions
			} else if r.ValueBytes >= separatedBytesMin {
				sample = &largeValues
			}
			sample.add(func() sampledKey { return sampledKey{bytes.Clone(r.Key), part.weight} })
			return true
		})
		if err != nil {
			return nil, err
		}
	}
	for _, sample := range []*evenSample[sampledKey]{&deletions, &largeValues, &smallValues} {
		for _, k := range sample.kept {
			keys = append(keys, sampledKey{k.key, k.weight * sample.weight()})
		}
	}
	slices.SortFunc(keys, func(a, b sampledKey) int { return bytes.Compare(a.key, b.key) })
	return keys, nil
}

// takeStored looks up keys in a file, within bounds. It returns those that it has not found, and the weighted
// uncompressed size of the records of the others. It modifies the slice.
func takeStored(reader pebblefiles.Reader, bounds span.Span, keys []sampledKey) (rest []sampledKey, size float64, err error) {
	err = reader.WithLookUp(func(lookUp pebblefiles.LookUpFunc) {
		keys = slices.DeleteFunc(keys, func(k sampledKey) bool {
			if !bounds.Contains(k.key) {
				return false
			}
			valueBytes, found := lookUp(k.key)
			if found {
				size += k.weight * float64(len(k.key)+valueBytes)
			}
			return found
		})
	})
	return keys, size, err
}

// bytesIn returns the size of the blocks of a file that have keys of the ranges, within bounds.
func bytesIn(reader pebblefiles.Reader, bounds span.Span, ranges []span.Span) (size float64, err error) {
	for _, r := range ranges {
		if r = r.Within(bounds); r.IsEmpty() {
			continue
		}
		rangeBytes, err := reader.BytesIn(r)
		if err != nil {
			return 0, err
		}
		size += float64(rangeBytes)
	}
	return size, nil
}

package statestore

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// This file samples a key range at random, so that a caller can estimate the number and size of its keys without a full
// scan. A draw is one random pick of small sub-ranges, the parts. Unlike with SampleKeys, whose parts are evenly spaced, the
// caller can stop after any draw, and learns the error from how much the draws differ. Separated values are those in blob
// files.

const (
	// indexedBytesPerKey, times the number of keys that the caller will read, is the largest span whose block indexes are
	// all read. In a larger span, each draw first chooses a region, and reads the indexes of that region only.
	indexedBytesPerKey = 2 << 10
	// partsPerRegion is how many parts such a draw takes, so that reading the indexes pays.
	partsPerRegion = 8
	// The records of a table are read if its separated values have more than 1/separatedShareMin of its size. That is
	// much cheaper than reading keys in a view. It is done for up to recordsPerKey small records for each key that the
	// caller means to read. A record counts once more for each recordBytes that it has in the table.
	separatedShareMin = 8
	recordsPerKey     = 8
	recordBytes       = 256
	// A part ends at the latest if it has separatedPerPart times the size of a block in separated values.
	separatedPerPart = 16
	// boundaryBytesMax bounds the memory of a boundary. Any key can be one, so a long key is simply cut.
	boundaryBytesMax = 512
)

// Drawer draws random parts of a range of keys. A part has about one block. Its chance depends half on the room that
// its records take in tables, and half on their size with separated values. So a sample suits both the number of keys
// and their bytes.
type Drawer struct {
	view   *View
	random *rand.Rand
	wanted wantedKeys

	files     *pebblefiles.Files
	tables    []pebble.SSTableInfo
	separated map[pebble.TableNum]pebblefiles.SeparatedSize
	// buffered divides the records that are not in files yet, as blocks would.
	buffered []boundary
	// recordsLeft is how many records of tables may still be read.
	recordsLeft int

	regions division
	// parts divides the region of the latest draw.
	parts division
	// pickWeight is the inverse of how often a draw picks a part of that region, on average.
	pickWeight float64
}

// WithDrawer calls use with a Drawer for [lo, hi), where hi must not be nil. keysMax is about how many small keys the
// caller will read.
//
// The function wanted returns the first range that ends after a key and that the caller will read, or nil bounds if
// there is none. Draws favour these ranges, but their parts may also have other keys.
func (v *View) WithDrawer(lo, hi []byte, keysMax int, random *rand.Rand, wanted func(key []byte) (lo, hi []byte), use func(*Drawer) error) error {
	var whole span.Span
	whole.Lo, whole.Hi = v.replica.bounds(lo, hi)
	d := &Drawer{view: v, random: random, wanted: wantedKeys{find: wanted}, regions: divide(whole, nil, 0)}
	e, ok := v.replica.engine.(*pebbleEngine)
	if !ok {
		return use(d) // The model has no blocks, so its only part is the whole range.
	}
	d.files, d.recordsLeft = e.files, keysMax*recordsPerKey
	d.buffered = d.bufferedEnds(whole)
	return e.files.WithTables(whole, func(tables []pebble.SSTableInfo) error {
		d.tables = slices.DeleteFunc(tables, func(t pebble.SSTableInfo) bool { return !d.wanted.overlaps(pebblefiles.Bounds(t).Within(whole)) })
		if e.levels.allowsBlobs.Load() {
			err := e.life.stop.Try(func() error { // It needs Pebble's lock, which a failed store never releases.
				d.separated, _ = e.files.SeparatedSizes(whole)
				return nil
			})
			if err != nil {
				return err
			}
		}
		// The tables in which separated values matter most get the budget for reading records.
		density := func(t pebble.SSTableInfo) uint64 { return d.separatedBytes(t) * blockBytes / max(d.rawBytes(t), 1) }
		slices.SortStableFunc(d.tables, func(a, b pebble.SSTableInfo) int { return cmp.Compare(density(b), density(a)) })
		d.divideIntoRegions(whole, uint64(keysMax)*indexedBytesPerKey)
		return use(d)
	})
}

// Draw calls visit with the parts of one draw, which may repeat. The bounds must not be modified.
func (d *Drawer) Draw(visit func(lo, hi []byte) error) error {
	i := d.regions.pick(d.random.Float64())
	region := d.regions.part(i)
	if !d.parts.whole.Equal(region) || d.parts.ends == nil {
		ends, err := d.blockEndsIn(region)
		if err != nil {
			return err
		}
		d.parts = divide(region, ends, blockBytes/2)
	}
	picks := 1
	if len(d.regions.ends) > 1 {
		picks = partsPerRegion
	}
	d.pickWeight = 1 / (d.regions.chance(i, i) * float64(picks))
	for n := range picks {
		part := d.parts.part(d.parts.pick((float64(n) + d.random.Float64()) / float64(picks)))
		if err := visit(part.Lo[prefixBytes:], part.Hi[prefixBytes:]); err != nil {
			return err
		}
	}
	return nil
}

// Weight returns the inverse sampling probability of an item that covers [lo, hi) and overlaps the part that Draw is
// visiting. Sum size times weight over the items of a draw. The expected result is the total size of all items, however many
// parts one of them overlaps.
func (d *Drawer) Weight(lo, hi []byte) float64 {
	lo, hi = d.view.replica.bounds(lo, hi)
	if span.Less(lo, d.parts.whole.Lo) {
		return 0 // It counts in the region in which it begins.
	}
	ends := d.parts.ends[:len(d.parts.ends)-1]
	first := sort.Search(len(ends), func(i int) bool { return span.Less(lo, ends[i]) })
	last := sort.Search(len(ends), func(i int) bool { return !span.Less(ends[i], hi) })
	return d.pickWeight / d.parts.chance(first, max(first, last))
}

// divideIntoRegions divides the span at the ends of tables, if these have more than indexedBytesMax.
func (d *Drawer) divideIntoRegions(whole span.Span, indexedBytesMax uint64) {
	ends := slices.Clone(d.buffered)
	var tableBytes uint64
	for _, t := range d.tables {
		tableBytes += d.rawBytes(t)
		ends = append(ends, boundary{span.Lower(pebblefiles.End(t), whole.Hi), d.rawBytes(t), d.separatedBytes(t)})
	}
	if tableBytes > indexedBytesMax {
		d.regions = divide(whole, ends, min(indexedBytes, indexedBytesMax))
	}
}

// blockEndsIn returns the ends of the wanted blocks of a region, with their sizes in bytes.
func (d *Drawer) blockEndsIn(region span.Span) (ends []boundary, err error) {
	for _, t := range d.tables {
		if !pebblefiles.Bounds(t).Overlaps(region) {
			continue
		}
		err := d.files.ReadTable(t, func(reader pebblefiles.Reader) error {
			tableEnds, err := d.divideTable(t, reader)
			ends = appendWithin(ends, region, tableEnds)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return appendWithin(ends, region, d.buffered), nil
}

func appendWithin(list []boundary, s span.Span, boundaries []boundary) []boundary {
	for _, b := range boundaries {
		if s.Contains(b.key) {
			list = append(list, b)
		}
	}
	return list
}

// divideTable returns the ends of the wanted blocks of a table. An index does not say which blocks refer to separated
// values, and one block may refer to most of them. So it reads the records if these values matter, and the budget allows.
func (d *Drawer) divideTable(t pebble.SSTableInfo, reader pebblefiles.Reader) ([]boundary, error) {
	separatedBytes := d.separatedBytes(t)
	if separatedBytes > d.rawBytes(t)/separatedShareMin && d.recordsLeft > 0 {
		blocks := blockMaker{wanted: &d.wanted}
		err := reader.EachRecord(pebblefiles.Bounds(t), func(r pebblefiles.Record) bool {
			blocks.add(r.Key, r.ValueBytes)
			inlineBytes, _ := splitValueBytes(r.ValueBytes)
			d.recordsLeft -= 1 + (len(r.Key)+inlineBytes)/recordBytes
			return d.recordsLeft > 0
		})
		if d.recordsLeft > 0 || err != nil {
			return blocks.ends, err
		}
	}
	all, err := blockEnds(reader, span.Of(t.Smallest.UserKey, t.Largest.UserKey))
	all = append(all, boundary{key: pebblefiles.End(t)}) // The bound of the last block may lie beyond the table.
	var ends []boundary
	for _, end := range all {
		if d.wanted.has(end.key) {
			ends = append(ends, boundary{cutBoundary(end.key), blockBytes, separatedBytes / uint64(len(all))})
		}
	}
	return ends, err
}

// rawBytes returns the size of a table before compression, if that is known yet. It omits the separated values, which
// Pebble's RawValueSize includes.
func (d *Drawer) rawBytes(t pebble.SSTableInfo) uint64 {
	stats := t.TableStats
	inlineValueBytes := stats.RawValueSize - min(stats.RawValueSize, d.separatedBytes(t))
	return max(t.Size, stats.RawKeySize+inlineValueBytes)
}

func (d *Drawer) separatedBytes(t pebble.SSTableInfo) uint64 {
	return uint64(d.separated[t.FileNum].UncompressedBytes)
}

// bufferedEnds divides the wanted records of the write buffer.
func (d *Drawer) bufferedEnds(whole span.Span) []boundary {
	var scan bufferScan
	switch view := d.view.raw.(type) {
	case *pebbleView:
		scan.view = view.buffered
	case scanView:
		scan.view = view.buffered
	default:
		return nil
	}
	scan.lo, scan.hi = scan.view.buffer.bounds(whole.Lo, whole.Hi)
	blocks := blockMaker{wanted: &d.wanted}
	key := slices.Clone(d.view.replica.prefix)
	for items := scan.begin(scan.lo); ; items = scan.take() {
		for _, item := range items {
			key = append(key[:prefixBytes], item.Key...)
			blocks.add(key, len(item.Value))
		}
		if scan.next == nil {
			return blocks.ends
		}
	}
}

// blockMaker divides the wanted ones among some records into parts of the size of a block. Separated values count in full.
type blockMaker struct {
	wanted *wantedKeys
	ends   []boundary
	// open has the sizes of the records since the last end.
	open boundary
}

// add adds the next record in key order.
func (m *blockMaker) add(key []byte, valueBytes int) {
	if !m.wanted.has(key) {
		return
	}
	inlineBytes, separatedBytes := splitValueBytes(valueBytes)
	m.open.size += uint64(len(key) + inlineBytes)
	m.open.separatedBytes += uint64(separatedBytes)
	// Many separated values share a part, because they need not be read. That bounds the number of parts.
	if m.open.size+m.open.separatedBytes/separatedPerPart >= blockBytes {
		m.open.key = cutBoundary(span.KeyAfter(key))
		m.ends = append(m.ends, m.open)
		m.open = boundary{}
	}
}

// splitValueBytes returns the size of a value as one of the two results, depending on where the store keeps it.
func splitValueBytes(valueBytes int) (inline, separated int) {
	if valueBytes < separatedBytesMin {
		return valueBytes, 0
	}
	return 0, valueBytes
}

func cutBoundary(key []byte) []byte {
	if len(key) > boundaryBytesMax {
		return slices.Clone(key[:boundaryBytesMax])
	}
	return key
}

// wantedKeys remembers the last answer of the caller's function, because most questions come in key order. Its methods
// take keys with the replica's prefix.
type wantedKeys struct {
	find func(key []byte) (lo, hi []byte)
	// [lo, hi) is the first wanted range that ends after askedKey.
	askedKey, lo, hi []byte
}

// first returns the start of the first wanted range that ends after a key.
func (w *wantedKeys) first(key []byte) (lo []byte, exists bool) {
	key = key[prefixBytes:]
	if w.askedKey == nil || span.Less(key, w.askedKey) || (w.hi != nil && !span.Less(key, w.hi)) {
		w.askedKey = append([]byte{}, key...)
		w.lo, w.hi = w.find(w.askedKey)
	}
	return w.lo, w.hi != nil
}

func (w *wantedKeys) has(key []byte) bool {
	lo, exists := w.first(key)
	return exists && !span.Less(key[prefixBytes:], lo)
}

func (w *wantedKeys) overlaps(s span.Span) bool {
	lo, exists := w.first(s.Lo)
	return exists && span.Less(slices.Concat(s.Lo[:prefixBytes], lo), s.Hi)
}

// division is a span divided into parts, each with a chance to be picked.
type division struct {
	whole span.Span
	// ends has the end of each part. The last one is the end of the span.
	ends [][]byte
	// chances has the sum of the chances up to each part. The last one is 1.
	chances []float64
}

// divide divides a span at some of its boundaries into parts of at least partBytes. It sorts the boundaries in place.
func divide(whole span.Span, boundaries []boundary, partBytes uint64) division {
	isOutside := func(b boundary) bool { return !span.Less(whole.Lo, b.key) }
	parts, rest := join(slices.DeleteFunc(boundaries, isOutside), partBytes)
	if len(parts) == 0 || span.Less(parts[len(parts)-1].key, whole.Hi) {
		// Each key needs a chance, even if no boundary follows it.
		parts = append(parts, boundary{whole.Hi, max(rest.size, blockBytes), rest.separatedBytes})
	}
	var totalSize, totalSeparated float64
	for _, part := range parts {
		totalSize += float64(part.size)
		totalSeparated += float64(part.separatedBytes)
	}
	d := division{whole: whole}
	sum := 0.0
	for _, part := range parts {
		sum += (float64(part.size)/totalSize + float64(part.size+part.separatedBytes)/(totalSize+totalSeparated)) / 2
		d.ends = append(d.ends, part.key)
		d.chances = append(d.chances, sum)
	}
	d.chances[len(parts)-1] = 1
	return d
}

// pick returns the part at a point in [0, 1].
func (d *division) pick(point float64) int { return sort.SearchFloat64s(d.chances, point) }

func (d *division) part(i int) span.Span {
	if i == 0 {
		return span.Of(d.whole.Lo, d.ends[0])
	}
	return span.Of(d.ends[i-1], d.ends[i])
}

// chance returns the sum of the chances of the parts first through last.
func (d *division) chance(first, last int) float64 {
	if first == 0 {
		return d.chances[last]
	}
	return d.chances[last] - d.chances[first-1]
}

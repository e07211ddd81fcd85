package machine

import (
	"bytes"
	"errors"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// A write must read the record that it replaces only if that has pages. Each shard has a filter in memory that says
// which keys may have them. It decides only whether the record is read, so replicas may have different filters.
//
// After a start, and in a shard that has arrived, any key may have pages. Reads that find none then pay for a scan of
// the shard, in steps that cost about as much as they did. So a shard that is hardly written is never scanned.

// Limits of a filter, and of a step of its scan.
const (
	filterBits    = 1 << 13
	readsForAStep = 32
	stepRecords   = 512
	stepBytes     = 512 << 10
)

// keyFilter has a bit for each key. Keys may share one.
type keyFilter struct {
	bits [filterBits / 64]uint64
	set  int // how many
}

func (f *keyFilter) bit(key []byte) (word *uint64, mask uint64) {
	n := xxhash.Sum64(key) % filterBits // the high bits choose the shard
	return &f.bits[n/64], 1 << (n % 64)
}

// add does nothing if f is nil.
func (f *keyFilter) add(key []byte) {
	if f == nil {
		return
	}
	if word, mask := f.bit(key); *word&mask == 0 {
		*word |= mask
		f.set++
	}
}

// pagedKeys are the keys of a shard's copy that may have pages. The zero value says that all may.
type pagedKeys struct {
	filter  *keyFilter // nil: all
	scanned int        // how many of its bits the last scan has set
	wasted  int        // reads since the last step of a scan

	next *keyFilter // what the scan has found so far, and what got pages meanwhile; nil if none is under way
	from []byte     // the key at which it continues
}

func (p *pagedKeys) add(key []byte) {
	p.filter.add(key)
	p.next.add(key)
}

func (p *pagedKeys) mayHave(key []byte) bool {
	if p.filter == nil {
		return true
	}
	word, mask := p.filter.bit(key)
	return *word&mask != 0
}

// isPoor reports whether a scan may give a much better filter. Bits stay when their keys lose their pages.
func (p *pagedKeys) isPoor() bool {
	return p.filter == nil || p.filter.set > 2*p.scanned+filterBits/256
}

// notePages notes that a record with pages, or a receipt, is stored in the shard.
func (sh *Shard) notePages(key []byte, r *Record) {
	if !sh.Paged { // so no other key has any
		sh.Paged, sh.paged = true, pagedKeys{filter: new(keyFilter)}
	}
	if r.Type&typeLarge != 0 {
		sh.paged.add(key)
	}
}

// readInVain notes that a record was read which had no pages, and may take a step of the scan.
func (x *effects) readInVain() error {
	p := &x.held.paged
	if p.wasted++; p.wasted < readsForAStep || !p.isPoor() {
		return nil
	}
	if p.wasted = 0; p.next == nil {
		p.next = new(keyFilter)
	}
	records, size := 0, 0
	for _, keys := range x.withoutPages(p.from) {
		it := x.iter(keys.lo, keys.hi)
		for ok := it.First(); ok; ok = it.Next() {
			key := it.Key()[spaceBytes:]
			if records == stepRecords || size > stepBytes {
				p.from = bytes.Clone(key)
				return it.Close()
			}
			r, err := decodeRecord(it.Value())
			if err != nil {
				return errors.Join(err, it.Close())
			}
			if records, size = records+1, size+len(r.Value); r.collection() != 0 {
				p.next.add(key)
			}
		}
		if err := it.Close(); err != nil {
			return err
		}
	}
	*p = pagedKeys{filter: p.next, scanned: p.next.set}
	return nil
}

// withoutPages returns where the records are stored that are no pages, from one of them on.
func (v *shardView) withoutPages(from []byte) []storedRange {
	lo, hi := v.bounds(Span{Start: from})
	first, after := keyname.Pages()
	if string(from) >= string(first) {
		return []storedRange{{lo, hi}}
	}
	return []storedRange{{lo, v.stored(first)}, {v.stored(after), hi}}
}

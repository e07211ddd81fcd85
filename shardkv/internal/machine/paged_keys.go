package machine

import (
	"bytes"
	"errors"
	"math"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// A write needs to read the record that it replaces only if that record has pages to release. Each shard has an
// in-memory filter of the keys that may have pages. The filter only saves reads, so it may differ between replicas.
//
// After a restart or a move there is no filter, and every write reads the old record. The filter is rebuilt by an
// incremental scan, which takes a step whenever enough of these reads have found no pages. The scan visits only one
// page of each large key, and the receipts (stored replies to ONCE commands), which are named like pages. So its cost
// does not depend on the shard's other keys.
//
// The scan needs level 4. Below that level, replacing a large value stores a cleanup marker even if the value has no
// stored page. The scan finds keys by their pages, so it would miss such a key. This replica would then omit a marker
// that the others store.

// The size of a filter, and the pace of the scan that rebuilds it.
const (
	filterBits = 1 << 13
	// The scan takes a step after wastedReadsPerStep reads that found no pages. A step reads about stepRecords records.
	wastedReadsPerStep = 32
	stepRecords        = 512
	// seekRecords is the cost of seeking past a key's pages, expressed in records read.
	seekRecords = 16
)

// keyFilter is a Bloom filter with a single hash function.
type keyFilter struct {
	bits [filterBits / 64]uint64
	// setCount is the number of bits that are set.
	setCount int
}

func (f *keyFilter) bit(key []byte) (word *uint64, mask uint64) {
	// Use the low bits of the hash, because the high bits select the shard.
	n := xxhash.Sum64(key) % filterBits
	return &f.bits[n/64], 1 << (n % 64)
}

// add does nothing if f is nil.
func (f *keyFilter) add(key []byte) {
	if f == nil {
		return
	}
	if word, mask := f.bit(key); *word&mask == 0 {
		*word |= mask
		f.setCount++
	}
}

// pagedKeys tracks which keys of a shard's copy may have pages. The zero value reports that any key may have pages.
type pagedKeys struct {
	// filter is nil if any key may have pages.
	filter *keyFilter
	// bitsAfterScan is the number of bits that were set in filter when the last scan finished.
	bitsAfterScan int
	// wastedReads counts the reads that found no pages since the last step of a scan.
	wastedReads int

	// nextFilter is the filter that the current scan is building, or nil. Keys that get pages during the scan are added
	// too.
	nextFilter *keyFilter
	// resumeName is the name of the page at which the scan resumes.
	resumeName []byte
}

func (p *pagedKeys) add(key []byte) {
	p.filter.add(key)
	p.nextFilter.add(key)
}

func (p *pagedKeys) mayHavePages(key []byte) bool {
	if p.filter == nil {
		return true
	}
	word, mask := p.filter.bit(key)
	return *word&mask != 0
}

// needsRebuild reports whether the filter is worth rebuilding. It degrades because bits stay set when keys lose their
// pages.
func (p *pagedKeys) needsRebuild() bool {
	return p.filter == nil || p.filter.setCount > 2*p.bitsAfterScan+filterBits/256
}

// notePagedKey notes that a record with pages, or a receipt, is stored in the shard.
func (sh *Shard) notePagedKey(key []byte, r *Record) {
	if !sh.HasHadPages {
		// No other key has pages yet, so an empty filter is accurate.
		sh.HasHadPages = true
		sh.paged = pagedKeys{filter: new(keyFilter)}
	}
	if r.Type&typeLarge != 0 {
		sh.paged.add(key)
	}
}

// notePage adds the owner of a page to the filter. This is needed because a restore stores keys and pages separately.
func (sh *Shard) notePage(name []byte, r *Record) {
	if sh.HasHadPages && r.Type != typeReceipt && keyname.IsPage(name) {
		sh.paged.add(keyname.Owner(name))
	}
}

// noteWastedRead counts a read that found no pages, and advances the scan if a step is due.
func (x *effects) noteWastedRead() error {
	p := &x.target.paged
	p.wastedReads++
	if p.wastedReads < wastedReadsPerStep || !p.needsRebuild() || x.machine.state.Level < protocol.Level4 {
		return nil
	}
	p.wastedReads = 0
	if x.machine.replica.Damaged() {
		// An unreadable page would halt the replica, although the write does not need it.
		return nil
	}
	pagesStart, pagesEnd := keyname.PageRange()
	if p.nextFilter == nil {
		p.nextFilter = new(keyFilter)
		p.resumeName = pagesStart
	}
	it := x.iter(x.storeKeyOf(p.resumeName), x.storeKeyOf(pagesEnd))
	for ok, recordCount := it.First(), 0; ok; {
		name := it.Key()[spaceBytes:]
		if recordCount >= stepRecords {
			p.resumeName = bytes.Clone(name)
			return it.Close()
		}
		r, err := decodeRecord(it.Value())
		switch owner := keyname.Owner(name); {
		case err != nil:
			return errors.Join(err, it.Close())
		case r.Type == typeReceipt || len(owner) == len(name):
			// The record is a receipt, or its name is not a valid page name.
			ok = it.Next()
			recordCount++
		default:
			p.nextFilter.add(owner)
			lastPage := keyname.Page(owner, math.MaxUint64, math.MaxUint32)
			ok = it.SeekGE(append(x.storeKeyOf(lastPage), 0))
			recordCount += seekRecords
		}
	}
	err := it.Close()
	if err == nil {
		*p = pagedKeys{filter: p.nextFilter, bitsAfterScan: p.nextFilter.setCount}
	}
	return err
}

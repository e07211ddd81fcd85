package machine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A large collection has pages, which are stored like keys, under names that no client can choose. The Redis programs
// that a leader runs read and write them; see internal/keys/keyspace. The state machine only knows that
//
//   - scans and watches do not show them,
//   - clearing a span clears the pages of the collections in it,
//   - they must be removed when their collection is deleted, overwritten or expires. That would take too long for one
//     entry. So the state machine stores a cleanup marker (named by keyname.Remnant), and each later entry removes some
//     of the pages.

const (
	// typeLarge is set in the type of a collection with pages. The value of such a record begins with an 8-byte ID.
	typeLarge byte = 0x40
	// typeCollectionPage is the type of a page that holds a node of a collection's tree.
	typeCollectionPage byte = 0x20
	// typeCleanup is the type of a cleanup marker. Its value is the lowest page number that may remain, as a uvarint.
	typeCleanup byte = 0x21

	// typeReceipt is the type of a receipt, which stores the reply of a command that must not run twice. A receipt is
	// named like a page of the command's key, so it is in the same shard and is cleared with that key. But it belongs
	// to no collection, and stays until it expires.
	typeReceipt byte = 0x23
)

// cleanupPagesMax is how many pages of deleted collections one entry removes.
const cleanupPagesMax = 64

// collectionID returns the ID of a collection that has pages, 0 if the record is something else.
func (r *Record) collectionID() uint64 {
	if r.Type&typeLarge == 0 || len(r.Value) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(r.Value)
}

// releasePages schedules the removal of a key's pages, unless newRecord uses the same pages. It must be
// called before a key is overwritten or deleted. For a deletion, newRecord is the zero value.
func (x *effects) releasePages(key []byte, newRecord Record) error {
	if x.forecast != nil || !x.target.HasHadPages || x.isAncillary(key) || !x.target.paged.mayHavePages(key) {
		return nil
	}
	var old Record
	stored, exists, err := x.batch.Get(x.storeKey(key))
	if exists {
		old, err = decodeRecord(stored)
	}
	id := old.collectionID()
	switch {
	case err != nil:
		return err
	case id == 0:
		return x.noteWastedRead()
	case id == newRecord.collectionID():
		return nil
	}
	if x.machine.state.Level >= protocol.Level4 {
		// Store a marker only if a page exists. Otherwise replicas could diverge: a replica whose filter of keys with
		// pages (paged_keys.go) rules this key out has returned above, and has stored no marker.
		it := x.iter(x.pagesOf(key, id, 0))
		found := it.First()
		if err := it.Close(); err != nil || !found {
			return err
		}
	}
	return beginCleanup(x.machine, x.batch, x.target, keyname.Remnant(key, id))
}

// beginCleanup stores the cleanup marker with the given name, so that later entries remove its pages.
func beginCleanup(m *Machine, b *statestore.Batch, sh *Shard, name []byte) error {
	m.cleanupPending = true
	return storeCleanup(b, sh, &m.tracker, name, 0)
}

// pagesOf returns the store range of a collection's pages, starting at the page number firstPage.
func (v *shardView) pagesOf(owner []byte, id uint64, firstPage uint32) (lo, hi []byte) {
	return v.storeKeyOf(keyname.Page(owner, id, firstPage)), append(v.storeKeyOf(keyname.Page(owner, id, math.MaxUint32)), 0)
}

// storeCleanup stores the cleanup marker of a deleted collection. firstPage is the lowest page number that may remain.
func storeCleanup(b *statestore.Batch, sh *Shard, t *changeTracker, name []byte, firstPage uint64) (err error) {
	r := Record{Version: sh.Writes + 1, Type: typeCleanup, Value: binary.AppendUvarint(nil, firstPage)}
	storeKey := valueKey(sh.ID, sh.Incarnation, name)
	head := r.appendHead(nil)
	if sh.isTracked() {
		err = t.noteKey(b, sh, storeKey, name, head, r.Value)
	}
	b.SetJoined(storeKey, head, r.Value)
	sh.cleanups.add(string(name))
	return err
}

// cleanups is the sorted list of the names of a shard's cleanup markers. It may include markers that no longer exist.
type cleanups []string

func (c *cleanups) add(name string) {
	if i, exists := slices.BinarySearch(*c, name); !exists {
		*c = slices.Insert(*c, i, name)
	}
}

// runCleanups removes some pages of deleted collections.
func (m *Machine) runCleanups(b *statestore.Batch) error {
	if !m.cleanupPending {
		return nil
	}
	pagesLeft := cleanupPagesMax
	for _, sh := range m.sortedShards {
		for sh.State.Serves() && len(sh.cleanups) > 0 {
			if pagesLeft == 0 {
				return nil
			}
			if err := m.runCleanup(b, sh, []byte(sh.cleanups[0]), &pagesLeft); err != nil {
				return cleanupError(sh.ID, err)
			}
		}
	}
	m.cleanupPending = false
	return nil
}

// runCleanup removes up to *pagesLeft pages of one deleted collection, and subtracts their number from *pagesLeft.
func (m *Machine) runCleanup(b *statestore.Batch, sh *Shard, name []byte, pagesLeft *int) error {
	stored, exists, err := b.Get(valueKey(sh.ID, sh.Incarnation, name))
	if err != nil || !exists {
		sh.cleanups = sh.cleanups[1:]
		return err
	}
	r, err := decodeRecord(stored)
	if err != nil {
		return err
	}
	owner, id, _ := keyname.SplitRemnant(name)
	firstPage, _ := binary.Uvarint(r.Value)
	view := shardView{shard: sh.ID, inc: sh.Incarnation}
	it := b.Iter(view.pagesOf(owner, id, uint32(firstPage)))
	var pages [][]byte
	for ok := it.First(); ok && len(pages) < *pagesLeft; ok = it.Next() {
		pages = append(pages, bytes.Clone(it.Key()[spaceBytes:]))
	}
	err = it.Close()
	for _, page := range pages {
		err = errors.Join(err, m.removeInternalRecord(b, sh, page))
	}
	*pagesLeft -= len(pages)
	if *pagesLeft == 0 && err == nil {
		return storeCleanup(b, sh, &m.tracker, name, uint64(keyname.PageNumber(pages[len(pages)-1]))+1)
	}
	sh.cleanups = sh.cleanups[1:]
	return errors.Join(err, m.removeInternalRecord(b, sh, name))
}

// restoreCleanups loads the names of all cleanup markers from the store.
func (m *Machine) restoreCleanups(view *statestore.View) error {
	from, to := keyname.RemnantRange()
	for _, sh := range m.sortedShards {
		if !sh.HasHadPages {
			continue
		}
		it := view.NewIter(valueKey(sh.ID, sh.Incarnation, from), valueKey(sh.ID, sh.Incarnation, to))
		for ok := it.First(); ok; ok = it.Next() {
			if !isStageMarker(it.Value()) {
				sh.cleanups = append(sh.cleanups, string(it.Key()[spaceBytes:]))
				m.cleanupPending = true
			}
		}
		if err := it.Close(); err != nil {
			return err
		}
	}
	return nil
}

var errCleanupPending = errors.New("pages of deleted keys are still being removed")

// checkNoCleanups returns errCleanupPending if a deleted key with the given prefix still has a cleanup marker.
func checkNoCleanups(view *statestore.View, shard shardmap.ShardID, inc Incarnation, prefix []byte) (err error) {
	from, to := keyname.RemnantRange()
	it := view.NewIter(valueKey(shard, inc, from), valueKey(shard, inc, to))
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		owner, _, _ := keyname.SplitRemnant(it.Key()[spaceBytes:])
		// The second condition keeps a prefix in database 0 from matching the keys of other databases.
		if bytes.HasPrefix(owner, prefix) && keyname.IsReserved(owner) == keyname.IsReserved(prefix) && !isStageMarker(it.Value()) {
			err = errCleanupPending
		}
	}
	return errors.Join(err, it.Close())
}

// removeInternalRecord deletes a page or a cleanup marker. That does not count as a write of the shard.
func (m *Machine) removeInternalRecord(b *statestore.Batch, sh *Shard, name []byte) (err error) {
	storeKey := valueKey(sh.ID, sh.Incarnation, name)
	if sh.isTracked() {
		err = m.tracker.noteKey(b, sh, storeKey, name)
	}
	b.Delete(storeKey)
	m.lastWrites.note(name)
	return err
}

// storedRange is a range of stored keys, hi excluded.
type storedRange struct{ lo, hi []byte }

func (r storedRange) contains(storeKey string) bool {
	return string(r.lo) <= storeKey && storeKey < string(r.hi)
}

// visibleRanges returns the store ranges of the keys in a span. It excludes the reserved names, unless the span starts
// among them.
func (v *shardView) visibleRanges(s Span) []storedRange {
	lo, hi := v.bounds(s)
	from, to := keyname.ReservedRange()
	from, to = v.storeKeyOf(from), v.storeKeyOf(to)
	switch {
	case string(lo) >= string(hi):
		return nil
	case v.belowLevel2, string(hi) <= string(from), string(lo) >= string(from):
		return []storedRange{{lo, hi}}
	case string(hi) <= string(to):
		return []storedRange{{lo, from}}
	}
	return []storedRange{{lo, from}, {to, hi}}
}

// rangesToClear returns the store ranges that clearing a span deletes: its keys, and the pages of their collections.
func (v *shardView) rangesToClear(s Span, hasPages bool) []storedRange {
	if s.unbounded() {
		lo, hi := v.bounds(s)
		return []storedRange{{lo, hi}}
	}
	ranges := v.visibleRanges(s)
	if !hasPages {
		return ranges
	}
	for _, keyRange := range ranges {
		lo, _ := keyname.PagesBetween(keyRange.lo[spaceBytes:], nil)
		_, hi := keyname.PageRange()
		if len(keyRange.hi) > spaceBytes && bytes.HasPrefix(keyRange.hi, keyRange.lo[:spaceBytes]) {
			_, hi = keyname.PagesBetween(nil, keyRange.hi[spaceBytes:])
		}
		ranges = append(ranges, storedRange{v.storeKeyOf(lo), v.storeKeyOf(hi)})
	}
	return ranges
}

func (v *shardView) storeKeyOf(name []byte) []byte { return valueKey(v.shard, v.inc, name) }

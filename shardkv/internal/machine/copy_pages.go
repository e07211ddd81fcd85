package machine

import (
	"bytes"
	"errors"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// When a shard moves, the source group sends its stored data (its copy) in batches called pages, each read from one
// snapshot. ScanCopy builds the pages of the first, full pass. TouchedSince builds those of the catch-up, from the log of
// the items that have changed meanwhile (touches). An answer is a stored response to a write, kept for retries.

// pageExaminedMax limits how many records are examined for one page. It bounds the time to build a page if most records
// are skipped.
const pageExaminedMax = 65_536

// skippedBytesPerRecord is how many bytes of a skipped key count as one more examined record. So a page skips at most
// about 16 MiB.
const skippedBytesPerRecord = 256

// CopyPage is a page of items. NextPosition is where the next page continues.
type CopyPage struct {
	// Packed has the encoded items one after the other, so the contents of two pages can be concatenated.
	Packed       []byte
	NextPosition []byte
	// Done is true if this is the last page in the view.
	Done bool

	// bytesLeft is the number of bytes that still fit.
	bytesLeft int
	// ExaminedCount is the number of answers, touches and skipped keys that were examined; see skippedBytesPerRecord.
	ExaminedCount int
}

// add copies an item into the page.
func (p *CopyPage) add(item MoveItem) {
	p.bytesLeft -= item.size()
	e := encoder{b: slices.Grow(p.Packed, item.size())}
	item.encode(&e)
	p.Packed = e.b
}

// Items returns the items of the page, which share its memory.
func (p *CopyPage) Items() []MoveItem {
	items, _ := UnpackItems(p.Packed) // The method add has written them.
	return items
}

// isFull reports whether the page takes no more items.
func (p *CopyPage) isFull() bool { return p.bytesLeft <= 0 || p.ExaminedCount >= pageExaminedMax }

// copyReader reads a shard's copy from a view. It uses one iterator for all answers, because
// creating an iterator is expensive: it examines everything in its range that the store still
// has in memory.
type copyReader struct {
	view  *statestore.View
	shard shardmap.ShardID
	inc   Incarnation
	// answers is created on first use.
	answers *statestore.Iter
	indexes map[SessionID]*answerIndex
}

// answerIndex locates the stored answers of one session.
type answerIndex struct {
	lowest uint64
	// slots maps sequence numbers to slots. It includes acknowledged answers, whose numbers are below lowest.
	slots map[uint64]slot
}

func newCopyReader(view *statestore.View, shard shardmap.ShardID, inc Incarnation) *copyReader {
	return &copyReader{view: view, shard: shard, inc: inc, indexes: make(map[SessionID]*answerIndex)}
}

func (r *copyReader) close() error {
	if r.answers == nil {
		return nil
	}
	return r.answers.Close()
}

// iter is the iterator over all answers of the copy.
func (r *copyReader) iter() *statestore.Iter {
	if r.answers == nil {
		lo := appendSpace(nil, kindAnswer, r.shard, r.inc)
		r.answers = r.view.NewIter(lo, successor(lo))
	}
	return r.answers
}

// index finds the answers of a session.
func (r *copyReader) index(id SessionID) (*answerIndex, error) {
	if x := r.indexes[id]; x != nil {
		return x, nil
	}
	index := &answerIndex{slots: make(map[uint64]slot)}
	lo, hi := sessionSpan(r.shard, r.inc, id)
	it := r.iter()
	for ok := it.SeekGE(lo); ok && bytes.Compare(it.Key(), hi) < 0; ok = it.Next() {
		location, valid := splitAnswerKey(it.Key())
		head, _, err := decodeAnswerHead(it.Value())
		if !valid || err != nil {
			return nil, errors.Join(errMalformed, err)
		}
		index.lowest = max(index.lowest, head.lowest)
		index.slots[head.seq] = location.slot
	}
	r.indexes[id] = index
	return index, it.Error()
}

// content returns the content of an answer, or nil if the answer is missing or acknowledged.
func (r *copyReader) content(id SessionID, seq uint64) ([]byte, error) {
	x, err := r.index(id)
	if err != nil {
		return nil, err
	}
	answerSlot, exists := x.slots[seq]
	if !exists || seq < x.lowest {
		return nil, nil
	}
	stored, exists, err := r.view.Get(answerLocation{shard: r.shard, inc: r.inc, id: id, slot: answerSlot}.append(nil))
	if err != nil || !exists {
		return nil, errors.Join(errMalformed, err)
	}
	_, content, err := decodeAnswerHead(stored)
	return content, err
}

// allVersions makes ScanCopy skip no key.
const allVersions uint64 = math.MaxUint64

// ScanVersionMax returns the highest version that ScanCopy must send from a view with the given record. x may be nil.
//
// A key with a higher version was written during the export, so it has a touch, and the catch-up sends it. If the first
// copy sent it too, clients that append keys ahead of it could keep it from ending. A copy that was handed off is sent
// in full, because the target may compare its own with it.
func (x *ExportStatus) ScanVersionMax(record *ShardRecord) uint64 {
	if x == nil || x.Export.scan == nil || x.Record.Migration != record.Migration || record.State != ShardExporting {
		return allVersions
	}
	// The DigestScan was created after BeginExport. An ancillary record has the version of the write that follows it.
	return x.Export.scan.record.Writes + 1
}

// ScanCopy reads a page of the copy in stored order, keys before answers. The argument from is the NextPosition of the
// previous page, or nil for the first page. The page has about bytesMax bytes. It can be empty without being the last
// one, if pageExaminedMax records were skipped. It skips acknowledged answers, and keys with a version above versionMax;
// see ExportStatus.ScanVersionMax.
//
// A position is the kind of the last record that was read, followed by the key, or by session
// and slot.
func ScanCopy(view *statestore.View, shard shardmap.ShardID, inc Incarnation, from []byte, bytesMax int, versionMax uint64) (p CopyPage, err error) {
	p.bytesLeft = bytesMax
	if len(from) > 0 {
		// A copy with several pages will probably fill this one, and its last item usually exceeds the size.
		p.Packed = make([]byte, 0, bytesMax+bytesMax/8)
	}
	r := newCopyReader(view, shard, inc)
	defer func() { err = errors.Join(err, r.close()) }()
	if len(from) == 0 || from[0] == kindValue {
		if err := p.scanKeys(r, from, versionMax); err != nil || !p.Done {
			return p, err
		}
		from = nil
		p.Done = false
	}
	if err := p.scanAnswers(r, from); err != nil {
		return p, err
	}
	return p, nil
}

// keyRangeAfter returns the stored range of a copy's keys that follow a position of ScanCopy.
func keyRangeAfter(shard shardmap.ShardID, inc Incarnation, position []byte) (lo, hi []byte) {
	lo = appendSpace(nil, kindValue, shard, inc)
	hi = successor(lo)
	if len(position) > 0 {
		lo = append(append(lo, position[1:]...), 0)
	}
	return lo, hi
}

func (p *CopyPage) scanKeys(r *copyReader, from []byte, versionMax uint64) error {
	it := r.view.NewIter(keyRangeAfter(r.shard, r.inc, from))
	ok := it.First()
	for ; ok && !p.isFull(); ok = it.Next() {
		key, stored := it.Key()[spaceBytes:], it.Value()
		if record, err := decodeRecord(stored); err == nil && record.Version > versionMax {
			p.ExaminedCount += 1 + (len(key)+len(stored))/skippedBytesPerRecord
		} else {
			p.add(MoveItem{Kind: kindValue, Name: key, Stored: stored})
		}
		p.NextPosition = append(append(p.NextPosition[:0], kindValue), key...)
	}
	p.Done = !ok
	return it.Close()
}

// scanAnswers reads the answers that clients still wait for, session by session.
func (p *CopyPage) scanAnswers(r *copyReader, from []byte) error {
	seekKey := appendSpace(nil, kindAnswer, r.shard, r.inc)
	if len(from) > 0 {
		seekKey = append(append(seekKey, from[1:]...), 0)
	}
	it := r.iter()
	var session SessionID
	var index *answerIndex
	for ok := it.SeekGE(seekKey); ok; ok = it.Next() {
		if p.isFull() {
			return it.Error()
		}
		location, valid := splitAnswerKey(it.Key())
		if !valid {
			return errMalformed
		}
		if index == nil || location.id != session {
			seekKey = append(seekKey[:0], it.Key()...)
			var err error
			index, err = r.index(location.id)
			if err != nil {
				return err
			}
			// The scan visits each session once, so its index need not be cached.
			delete(r.indexes, location.id)
			session = location.id
			it.SeekGE(seekKey)
		}
		head, content, err := decodeAnswerHead(it.Value())
		if err != nil {
			return err
		}
		p.ExaminedCount++
		if head.seq >= index.lowest {
			p.add(MoveItem{Kind: kindAnswer, Name: answerName(location.id, head.seq), Stored: content})
		}
		p.NextPosition = append([]byte{kindAnswer}, it.Key()[spaceBytes:]...)
	}
	p.Done = true
	if len(p.NextPosition) == 0 || p.NextPosition[0] == kindValue {
		p.NextPosition = from
		if len(from) == 0 {
			p.NextPosition = []byte{kindAnswer}
		}
	}
	return it.Error()
}

// touchesPerRead is how many touches are read and deduplicated at a time.
const touchesPerRead = 4096

// touchRecord is one change that changeTracker has recorded. item is the kind of the changed item, followed by its
// name.
type touchRecord struct{ position, item string }

// TouchedSince reads the current state of everything that was changed ("touched") after the position from, in the
// order of the touches. The page has about bytesMax bytes. It can be empty without being the last one, if
// pageExaminedMax touches were skipped.
//
// If something is touched again soon after, only the last touch counts. Otherwise a few large
// values would be copied as often as they are written.
func TouchedSince(view *statestore.View, shard shardmap.ShardID, inc Incarnation, from []byte, bytesMax int) (p CopyPage, err error) {
	p = CopyPage{NextPosition: from, bytesLeft: bytesMax}
	r := newCopyReader(view, shard, inc)
	space := appendSpace(nil, kindTouch, shard, inc)
	it := view.NewIter(append(bytes.Clone(space), append(bytes.Clone(from), 0)...), successor(space))
	defer func() { err = errors.Join(err, it.Close(), r.close()) }()
	ok := it.First()
	for touchesLeft := 0; touchesLeft == 0; {
		var touches []touchRecord
		lastTouch := make(map[string]int)
		for ; ok && len(touches) < touchesPerRead; ok = it.Next() {
			if len(it.Key()) != spaceBytes+positionBytes || len(it.Value()) == 0 {
				return p, errMalformed
			}
			t := touchRecord{position: string(it.Key()[spaceBytes:]), item: string(it.Value())}
			lastTouch[t.item] = len(touches)
			touches = append(touches, t)
		}
		if len(touches) == 0 {
			p.Done = true
			break
		}
		touchesLeft, err = p.takeTouched(r, touches, lastTouch)
		if err != nil {
			return p, err
		}
	}
	return p, it.Error()
}

// takeTouched adds the touched items until the page is full, and returns how many touches it did not reach. lastTouch
// maps each item to the index of its last touch. Earlier touches of the same item are skipped.
func (p *CopyPage) takeTouched(r *copyReader, touches []touchRecord, lastTouch map[string]int) (touchesLeft int, err error) {
	for n, t := range touches {
		if p.isFull() {
			return len(touches) - n, nil
		}
		if n%touchesAhead == 0 {
			r.prefetch(touches[n:min(n+touchesAhead, len(touches))])
		}
		p.ExaminedCount++
		p.NextPosition = []byte(t.position)
		if lastTouch[t.item] != n {
			continue
		}
		item, needed, err := r.currentState(t.item[0], []byte(t.item[1:]))
		if err != nil {
			return 0, err
		}
		if needed {
			p.add(item)
		}
	}
	return 0, nil
}

// touchesAhead is how many touched keys are loaded together. More would often be loaded in vain, because the page is full.
const touchesAhead = 64

// prefetch tells the store which keys currentState will read.
func (r *copyReader) prefetch(touches []touchRecord) {
	prefetcher := r.view.NewPrefetcher()
	key := appendSpace(nil, kindValue, r.shard, r.inc)
	for _, t := range touches {
		if t.item[0] == kindValue {
			key = append(key[:spaceBytes], t.item[1:]...)
			prefetcher.Add(key)
		}
	}
	prefetcher.Flush()
}

// currentState returns the current state of a touched item. It returns false if the target does not need the item.
func (r *copyReader) currentState(kind byte, name []byte) (item MoveItem, needed bool, err error) {
	item = MoveItem{Kind: kind, Name: name}
	switch kind {
	case kindValue:
		stored, ok, err := r.view.Get(valueKey(r.shard, r.inc, name))
		if ok {
			item.Stored = bytes.Clone(stored)
		}
		return item, true, err
	case kindAnswer:
		id, seq, ok := splitAnswerName(name)
		if !ok {
			return item, false, errMalformed
		}
		content, err := r.content(id, seq)
		item.Stored = bytes.Clone(content)
		return item, content != nil, err
	case itemSession:
		if len(name) != sessionIDBytes {
			return item, false, errMalformed
		}
		x, err := r.index(parseSessionID(name))
		// The target needs the item only if the session has ended.
		return item, err == nil && len(x.slots) == 0, err
	case itemSpan:
		item.Name = nil
		item.Stored = name
		return item, true, nil
	}
	return item, false, errMalformed
}

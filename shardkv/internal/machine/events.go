package machine

import (
	"encoding/binary"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Event is one change of a shard.
type Event struct {
	Kind    EventKind
	Shard   shardmap.ShardID
	Version uint64
	Expires int64
	// ValueOmitted is true if the value was dropped because it, or the batch that wrote it, was too large.
	ValueOmitted bool
	// Type is the type of the value, or 0 for a string. Values of other types are omitted.
	Type byte
	Key  []byte
	// Value is the new value, or for EventClear the encoded span.
	Value []byte
}

// An encoded event has this layout. The numbers are sizes in bytes.
//
//	size of the event 4 | kind 1 | shard 4 | version 8 | expiry 8 | size of the key 2 | key | value
//
// The kind byte also holds the type of the value (eventTypeMask), and the flag eventLarge if the value is omitted.
const (
	eventHeadBytes = 4 + 1 + 4 + 8 + 8 + 2
	eventLarge     = 128
	eventTypeMask  = 0x70
)

// put stages the event for a key that was written. Staged events become visible to watches after the commit.
func (h *History) put(sh *Shard, key []byte, r Record) {
	switch r.Type {
	case 0:
		h.add(sh, EventPut, key, r.Value, r.Expires)
		return
	case typeLargeString:
		// The history does not keep the value of a large string.
		h.add(sh, EventPut|eventLarge, key, nil, r.Expires)
		return
	}
	h.add(sh, EventPut|EventKind(r.Type<<4)&eventTypeMask, key, nil, r.Expires)
}

// add stages an event. Its version is the shard's current write count.
func (h *History) add(sh *Shard, kind EventKind, key, value []byte, expires int64) {
	kindByte := byte(kind)
	if h.staged == nil {
		h.staged = stagedMemory.Get().(*[]byte)
	}
	if !sh.hasStagedEvents {
		sh.hasStagedEvents = true
		h.changedShards = append(h.changedShards, sh)
	}
	if !h.stripped && len(*h.staged)+eventHeadBytes+len(key)+len(value) > historyBytesMax {
		h.strip()
	}
	isValueStripped := h.stripped && len(value) > 0
	if len(value) > historyValueMax || isValueStripped {
		kindByte |= eventLarge
		value = nil
	}
	offset := len(*h.staged)
	size := eventHeadBytes + len(key) + len(value)
	h.tooLarge = h.tooLarge || offset+size > historyBytesMax
	if h.tooLarge {
		if kind&^(eventLarge|eventTypeMask) == EventPut {
			h.unstagedPuts = append(h.unstagedPuts, keyPut{fingerprintOf(sh.ID, key), sh.Writes})
		}
		return
	}
	*h.staged = slices.Grow(*h.staged, size)[:offset+size]
	b := (*h.staged)[offset:]
	binary.BigEndian.PutUint32(b, uint32(size))
	b[4] = kindByte
	binary.BigEndian.PutUint32(b[5:], uint32(sh.ID))
	binary.BigEndian.PutUint64(b[9:], sh.Writes)
	binary.BigEndian.PutUint64(b[17:], uint64(expires))
	binary.BigEndian.PutUint16(b[25:], uint16(len(key)))
	copy(b[eventHeadBytes:], key)
	copy(b[eventHeadBytes+len(key):], value)
}

// strip removes the values from the staged events.
func (h *History) strip() {
	h.stripped = true
	keptEvents := (*h.staged)[:0]
	for rest := *h.staged; len(rest) > 0; {
		size := binary.BigEndian.Uint32(rest)
		e := rest[:size]
		rest = rest[size:]
		if sizeWithoutValue := eventHeadBytes + int(binary.BigEndian.Uint16(e[25:])); sizeWithoutValue < len(e) {
			e = e[:sizeWithoutValue]
			binary.BigEndian.PutUint32(e, uint32(sizeWithoutValue))
			e[4] |= eventLarge
		}
		// Compacting in place is safe, because keptEvents never grows into rest.
		keptEvents = append(keptEvents, e...)
	}
	*h.staged = keptEvents
}

// stagedMemory is reused by the batches of all groups.
var stagedMemory = sync.Pool{New: func() any { return new([]byte) }}

// unstage drops the staged events.
func (h *History) unstage() {
	if h.staged != nil {
		*h.staged = (*h.staged)[:0]
		stagedMemory.Put(h.staged)
	}
	for _, sh := range h.changedShards {
		sh.hasStagedEvents = false
	}
	clear(h.changedShards)
	h.staged = nil
	h.stripped = false
	h.tooLarge = false
	h.unstagedPuts = nil
	h.changedShards = h.changedShards[:0]
}

// CutEvent decodes the first event in b. The event shares memory with b. It returns false if
// the event is incomplete.
func CutEvent(b []byte) (e Event, rest []byte, complete bool) {
	if len(b) < eventHeadBytes {
		return Event{}, b, false
	}
	size := binary.BigEndian.Uint32(b)
	if uint64(len(b)) < uint64(size) {
		return Event{}, b, false
	}
	keyEnd := eventHeadBytes + int(binary.BigEndian.Uint16(b[25:]))
	e = Event{
		Kind:         EventKind(b[4] &^ (eventLarge | eventTypeMask)),
		Type:         b[4] & eventTypeMask >> 4,
		ValueOmitted: b[4]&eventLarge != 0,
		Shard:        shardmap.ShardID(binary.BigEndian.Uint32(b[5:])),
		Version:      binary.BigEndian.Uint64(b[9:]),
		Expires:      int64(binary.BigEndian.Uint64(b[17:])),
		Key:          b[eventHeadBytes:keyEnd:keyEnd],
		Value:        b[keyEnd:size:size],
	}
	return e, b[size:], true
}

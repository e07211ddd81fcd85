package machine

import (
	"bytes"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A transaction takes effect at its decision, but a participant writes its keys only at Resolve. A view of the moment in
// between gets these writes afterwards. This file collects them. It changes no record and no answer.

// Resolution is what Resolve has done with an intent.
type Resolution struct {
	Intent *Intent
	// Index is the log index of the Resolve.
	Index     raft.Index
	IsAborted bool
	// DecidedAt is Resolve.DecidedAt.
	DecidedAt int64
	// FirstExpiry is the earliest expiry of the keys that the transaction has found live and may have written, or 0. A locked
	// key does not expire, so a state between that time and the Resolve cannot tell whether the key exists.
	FirstExpiry int64
	// Changes has the stored keys and pages that the transaction has written, unless IsTooLarge is true.
	Changes    []statestore.Change
	IsTooLarge bool
	// Bytes is about the memory that Changes takes.
	Bytes int
}

// changeOverheadBytes is about what a change takes in memory, besides its key and its value.
const changeOverheadBytes = 128

// Resolutions collects what Resolve does. Only the goroutine that applies entries may use it.
type Resolutions struct {
	// RoomBytes limits the changes of one resolution. If it is 0, nothing is collected.
	RoomBytes int
	collected []*Resolution
}

// BatchEnd is the state of a group at the end of the current batch.
type BatchEnd struct {
	Moment, Time int64
	// Resolutions has those since Machine.Resolutions was last reset.
	Resolutions []*Resolution
}

// EndOfBatch may be called after Machine.Finish.
func EndOfBatch(m *Machine) BatchEnd {
	return BatchEnd{m.state.Moment, m.state.Time, m.Resolutions.collected}
}

// begin must be called before an intent is resolved, and end afterwards. The values are copied then,
// because the next command of the entry may overwrite them.
func (r *Resolutions) begin(m *Machine, b *statestore.Batch, intent *Intent, c *Resolve) {
	if r.RoomBytes == 0 {
		return
	}
	resolution := &Resolution{Intent: intent, Index: m.tracker.index, IsAborted: c.Verdict == VerdictAborted, DecidedAt: c.DecidedAt}
	r.collected = append(r.collected, resolution)
	if !resolution.IsAborted {
		resolution.FirstExpiry = firstExpiry(m, b, intent)
	}
	b.Observe(func(storeKey []byte, _ bool) {
		if storeKey[0] == kindValue {
			resolution.Changes = append(resolution.Changes, statestore.Change{Key: bytes.Clone(storeKey)})
		}
	})
}

func firstExpiry(m *Machine, b *statestore.Batch, intent *Intent) (first int64) {
	for _, p := range intent.Parts {
		sh := m.shards[p.Shard]
		if sh == nil {
			continue
		}
		for _, op := range slices.Concat(p.Ops, p.Otherwise) {
			value, _, _ := b.Get(AppendValueKey(nil, p.Shard, sh.Incarnation, op.Key)) // After a failure, the batch cannot be committed.
			if record, _ := decodeRecord(value); record.Expires > intent.Time && (first == 0 || record.Expires < first) {
				first = record.Expires
			}
		}
	}
	return first
}

func (r *Resolutions) end(b *statestore.Batch) {
	if r.RoomBytes == 0 {
		return
	}
	b.Observe(nil)
	resolution := r.collected[len(r.collected)-1]
	for i := range resolution.Changes {
		c := &resolution.Changes[i]
		value, exists, _ := b.Get(c.Key) // After a failure, the batch cannot be committed.
		c.Value, c.Deleted = value, !exists
		resolution.Bytes += len(c.Key) + len(value) + changeOverheadBytes
		if resolution.Bytes > r.RoomBytes {
			resolution.Changes, resolution.Bytes, resolution.IsTooLarge = nil, 0, true
			return
		}
	}
}

// dateDecisions gives the decisions of an entry their moment. It is that at the end of the entry, because a later
// command may raise it, and a view has an entry entirely or not at all.
func (t *txns) dateDecisions(moment int64) {
	for _, d := range t.undated {
		d.DecidedAt = moment
	}
	clear(t.undated)
	t.undated = t.undated[:0]
}

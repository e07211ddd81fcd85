package machine

import (
	"fmt"
	"math"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// The compares of a batch of programs say what the leader has read. A replica that knows that a key was not written
// since need not read it again. It reads whenever it is not sure, and the outcome is the same. So replicas may know
// different things.

// Basis says when the leader has read the keys of a batch. It needs level 4.
type Basis struct {
	Applied raft.Index // was committed to its store before the first read; 0: there is no basis
	// From this time of the group on, and before Until, the same keys are expired as for the leader.
	From, Until int64
}

// NewBasis returns the basis of a batch that has not read anything yet.
func NewBasis(applied raft.Index) Basis { return Basis{Applied: applied, Until: math.MaxInt64} }

// Saw notes a record that the leader has read at a time.
func (b *Basis) Saw(r *Record, time int64) {
	switch {
	case !r.liveAt(time):
		b.From = max(b.From, r.Expires)
	case r.Expires != 0:
		b.Until = min(b.Until, r.Expires)
	}
}

// lastWriteSlots is far above the number of keys that a group writes between a read and its entry.
const lastWriteSlots = 1 << 13

// lastWrites knows for each key an index after which it was not written. Keys share slots.
type lastWrites struct {
	slots *[lastWriteSlots]raft.Index // nil until a basis is applied, so that other groups need no memory
	floor raft.Index                  // counts for all keys
	index raft.Index                  // of the entry that is being applied
}

func (w *lastWrites) slot(key []byte) *raft.Index { return &w.slots[xxhash.Sum64(key)%lastWriteSlots] }

// note notes that the present entry changes a key.
func (w *lastWrites) note(key []byte) {
	if w.slots == nil {
		w.noteAll()
		return
	}
	*w.slot(key) = w.index
}

// noteAll notes that the present entry may change any key.
func (w *lastWrites) noteAll() { w.floor = w.index }

// unchanged reports whether a key is known to be as it was at an index.
func (w *lastWrites) unchanged(key []byte, since raft.Index) bool {
	if w.slots == nil {
		w.slots = new([lastWriteSlots]raft.Index)
	}
	return max(w.floor, *w.slot(key)) <= since
}

// compareSince is compare for a batch with a basis.
func (p *partsRun) compareSince(basis Basis) (Verdict, error) {
	for i, sh := range p.shards {
		if holds, err := p.m.holdSince(p.b, sh, p.parts[i].Compares, basis); !holds || err != nil {
			return VerdictNotCompared, err
		}
	}
	return VerdictCompared, nil
}

// holdSince reports whether the compares in a shard hold. What it reads counts for no limit, because that differs
// between replicas. The leader has limited it.
func (m *Machine) holdSince(b *statestore.Batch, sh *Shard, compares []Compare, basis Basis) (bool, error) {
	sameExpiries := basis.From <= m.state.Time && m.state.Time < basis.Until
	for _, c := range compares {
		known := m.writes.unchanged(c.Key, basis.Applied) && sameExpiries
		if known && !m.ReadsAll {
			continue
		}
		switch holds, _, err := m.scratch.effectsOn(b, sh, m.state.Time, m).holds(c); {
		case err == nil && !holds && known:
			return false, fmt.Errorf("%q is not as the leader has read it at index %d", c.Key, basis.Applied)
		case err != nil || !holds:
			return false, err
		}
	}
	return true, nil
}

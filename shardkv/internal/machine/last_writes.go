package machine

import (
	"fmt"
	"math"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A ProgramBatch has the writes of Redis commands that the leader has run in memory. Its compares check that the keys
// that the leader read are unchanged. A replica can skip a compare if it knows that the key has not been written since
// the leader read it.
// When in doubt it reads the key, with the same outcome. So this knowledge need not be the same at all replicas.

// Basis describes the state from which the leader read the keys of a batch. It needs level 4.
type Basis struct {
	// AppliedIndex is the leader's applied index before its first read. 0 means that the batch has no basis.
	AppliedIndex raft.Index
	// From and Until delimit a range of the group's time. While that time is in [From, Until), the keys that the leader
	// saw as expired are expired, and the other keys that it read are not.
	From, Until int64
}

// NewBasis returns the basis of a batch that has not read anything yet.
func NewBasis(applied raft.Index) Basis { return Basis{AppliedIndex: applied, Until: math.MaxInt64} }

// NoteRead narrows [From, Until) for a record that the leader read at the given time.
func (b *Basis) NoteRead(r *Record, time int64) {
	switch {
	case !r.liveAt(time):
		b.From = max(b.From, r.Expires)
	case r.Expires != 0:
		b.Until = min(b.Until, r.Expires)
	}
}

// lastWriteSlots is far more than the number of keys that a group writes while one batch is in flight.
const lastWriteSlots = 1 << 13

// lastWrites keeps an upper bound on the log index of each key's last write. Keys are hashed to slots, and may collide.
type lastWrites struct {
	// slots is allocated when the first batch with a basis is applied, so groups without programs do not pay for it.
	slots *[lastWriteSlots]raft.Index
	// lastUnknownChange is the index of the last entry whose changes are not in slots, so that it may have changed any
	// key.
	lastUnknownChange raft.Index
	// index is the index of the entry that is being applied.
	index raft.Index
}

func (w *lastWrites) slot(key []byte) *raft.Index { return &w.slots[xxhash.Sum64(key)%lastWriteSlots] }

// note records that the current entry changes key.
func (w *lastWrites) note(key []byte) {
	if w.slots == nil {
		w.noteAll()
		return
	}
	*w.slot(key) = w.index
}

// noteAll records that the current entry may change any key.
func (w *lastWrites) noteAll() { w.lastUnknownChange = w.index }

// isUnchangedSince reports whether key is known not to have been written after the given log index.
func (w *lastWrites) isUnchangedSince(key []byte, index raft.Index) bool {
	if w.slots == nil {
		w.slots = new([lastWriteSlots]raft.Index)
	}
	return max(w.lastUnknownChange, *w.slot(key)) <= index
}

// compareSince is like compare, but skips the keys that are known to be unchanged since the leader read them.
func (p *partsRun) compareSince(basis Basis) (Verdict, error) {
	p.m.loss.spread(p.m.lastWrites.index, p)
	for i, sh := range p.shards {
		if holds, err := p.m.comparesHold(p.b, sh, p.parts[i].Compares, basis); !holds || err != nil {
			return VerdictCompareFailed, err
		}
	}
	return VerdictComparesHold, nil
}

// comparesHold reports whether the compares in a shard hold. Its reads are not charged against any limit, because they
// differ between replicas. The leader has already bounded them.
func (m *Machine) comparesHold(b *statestore.Batch, sh *Shard, compares []Compare, basis Basis) (bool, error) {
	sameExpiries := basis.From <= m.state.Time && m.state.Time < basis.Until
	entry := m.lastWrites.index
	for _, c := range compares {
		if m.loss.distrusts(entry, sh.ID, c) {
			return false, nil
		}
		knownUnchanged := m.lastWrites.isUnchangedSince(c.Key, basis.AppliedIndex) && sameExpiries && !m.loss.isInBacklog(entry)
		if knownUnchanged && !m.VerifySkippedReads {
			continue
		}
		switch holds, err := m.scratch.effectsOn(b, sh, m.state.Time, m).holds(c); {
		case err == nil && !holds && knownUnchanged:
			return false, fmt.Errorf("%q is not as the leader has read it at index %d", c.Key, basis.AppliedIndex)
		case err != nil || !holds:
			return false, err
		}
	}
	return true, nil
}

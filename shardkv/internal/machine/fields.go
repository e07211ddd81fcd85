package machine

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Fields of a hash may expire. Commands pass over them from then on, and the leader removes them with a command of its own. The
// state machine only knows when the first one expires, and has that time in the expiry index. When it comes, Update.Sweeps names the
// key. That happens again and again until the key has a later time, so it does not matter if the leader fails.
// Virtual etcds use the same mechanism to end leases and to remove compacted history.

// typeTimed is set in the type of a hash with fields that expire: its value ends with the earliest expiry (8 bytes).
const typeTimed byte = 0x10

// sweepAgain is the least time in ms until a key is named again.
const sweepAgain = 1000

// FieldsDue is when the first field of a hash expires, 0 if none does or the record is something else.
func (r *Record) FieldsDue() int64 {
	if r.Type&typeTimed == 0 || len(r.Value) < 8 {
		return 0
	}
	return max(int64(binary.BigEndian.Uint64(r.Value[len(r.Value)-8:])), 0)
}

// fieldsDue is FieldsDue from level 3 on. Older releases know no typeTimed, and must store the same.
func (m *Machine) fieldsDue(r *Record) int64 {
	if m.state.Level < protocol.Level3 {
		return 0
	}
	return r.FieldsDue()
}

// index adds a key to the expiry index. It returns the earliest time that it has added, 0 for none.
func (m *Machine) index(b *statestore.Batch, sh *Shard, key []byte, r *Record) (soonest int64) {
	for _, at := range [...]int64{r.Expires, m.fieldsDue(r)} {
		if at != 0 {
			b.Set(expiryKey(sh.ID, sh.Incarnation, at, key), nil)
			soonest = Sooner(soonest, at)
		}
	}
	return soonest
}

// Sooner is the earlier of two expiries. 0 means never.
func Sooner(a, b int64) int64 {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// askForSweep names a key in the next Update if an entry of the expiry index is for its fields.
//
// It does so for a locked key too. If unlockPart had to put the entry back, replicas would differ: one that was restarted does not
// know whether the entry was due before the lock or under it.
func (m *Machine) askForSweep(b *statestore.Batch, d dueKey, key []byte, r *Record) {
	if due := m.fieldsDue(r); due == 0 || due > d.at {
		return
	}
	m.sweeps = append(m.sweeps, key)
	again := m.state.Time - m.state.Time%sweepAgain + 2*sweepAgain // rounded, so that entries for the same key coincide
	b.Set(expiryKey(d.shard.ID, d.shard.Incarnation, again, key), nil)
	d.shard.expires(again)
	m.noteDue(d.shard)
}

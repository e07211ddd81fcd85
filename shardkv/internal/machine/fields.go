package machine

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Fields of a hash can expire. Commands ignore expired fields, and the leader removes them with a separate command, a
// sweep. The state machine only keeps the earliest expiry of a hash's fields in the expiry index. When that time is
// reached, it lists the key in Update.Sweeps. It repeats this until the key has been swept, so a leader failure does no
// harm. Virtual etcds (key spaces that are served through etcd's API) use the same mechanism to end leases and to
// remove compacted history, and so do owners to end their keys.

// typeExpiringFields is set in the type of a hash with fields that expire: its value ends with the earliest expiry (8
// bytes).
const typeExpiringFields byte = 0x10

// sweepRetryMs is the minimum delay before a key is listed in Update.Sweeps again.
const sweepRetryMs = 1000

// FieldsDue is when the first field of a hash expires, 0 if none does or the record is something else.
func (r *Record) FieldsDue() int64 {
	if r.Type&typeExpiringFields == 0 || len(r.Value) < 8 {
		return 0
	}
	return max(int64(binary.BigEndian.Uint64(r.Value[len(r.Value)-8:])), 0)
}

// typeExpiringHash is the type of a hash with fields that expire, which always has pages.
const typeExpiringHash = 1 | typeLarge | typeExpiringFields

// EndOf returns when a key becomes absent for reads, or 0 for never. That is its expiry, unless it is a hash whose last
// field expires earlier. Such a lapsed hash stays in the store until it is swept. Package keyspace describes the format.
func EndOf(r *Record) int64 {
	const expiriesBytes = 16 // The value ends with the last and the first expiry of a field.
	if r.Type != typeExpiringHash || len(r.Value) < expiriesBytes {
		return r.Expires
	}
	d := decoder{b: r.Value}
	d.fixed() // the ID of the collection
	d.uint()  // the first unused page number
	for range d.count() {
		d.uint() // a free page number
	}
	fieldCount := d.uint()
	d.uint()  // the size of the fields
	d.bytes() // the root of their tree
	// The second tree has two elements for each field that expires.
	if d.uint() != 2*fieldCount || d.err != nil {
		return r.Expires
	}
	return EarlierExpiry(r.Expires, int64(binary.BigEndian.Uint64(r.Value[len(r.Value)-expiriesBytes:])))
}

// isLapsed reports whether a record is a hash that is stored and has not expired, but that writes take for absent because
// all its fields have expired. They do so from level 9 on.
func (x *effects) isLapsed(r *Record) bool {
	if r.Type != typeExpiringHash || x.machine.state.Level < protocol.Level9 || !r.liveAt(x.time) {
		return false
	}
	isFound, _ := x.finds(r)
	return !isFound
}

// find reads a key for a write. Unlike get, it does not find a lapsed hash.
func (x *effects) find(key []byte) (r Record, exists bool, err error) {
	r, exists, err = x.get(key)
	return r, exists && !x.isLapsed(&r), err
}

// compareHolds evaluates a compare of a write or transaction. Unlike holds, it does not find a lapsed hash.
func (x *effects) compareHolds(c Compare) (holds bool, err error) {
	if c.Span != nil {
		holds, _, err = x.holdsCount(c)
		return holds, err
	}
	r, exists, err := x.get(c.Key)
	if err != nil {
		return false, err
	}
	// Sweeps and other programs compare the stored version.
	isOfStoredKey := c.Target == compareContent || (c.Target == compareVersion && c.Version != 0)
	return x.holdsFor(c, r, exists && (isOfStoredKey || !x.isLapsed(&r)))
}

// nextFieldExpiry returns r.FieldsDue(), or 0 below level 3. Older releases do not know typeExpiringFields, and all
// replicas must store the same index entries.
func (m *Machine) nextFieldExpiry(r *Record) int64 {
	if m.state.Level < protocol.Level3 {
		return 0
	}
	return r.FieldsDue()
}

// indexExpiry adds a key to the expiry index, if the key or one of its fields expires.
func (m *Machine) indexExpiry(b *statestore.Batch, sh *Shard, key []byte, r *Record) {
	m.scheduleExpiry(b, sh, key, m.state.indexedExpiry(key, r.Expires))
	m.scheduleExpiry(b, sh, key, m.nextFieldExpiry(r))
}

// indexedExpiry returns a key's expiry, or 0 if that does not belong in the expiry index.
func (r *GroupRecord) indexedExpiry(key []byte, expires int64) int64 {
	if ownership.IsMark(key, expires) && r.Level >= protocol.Level6 {
		// An index entry is removed only when it is due, so that of an owned key would stay forever.
		return 0
	}
	return expires
}

// EarlierExpiry is the earlier of two expiries. 0 means never.
func EarlierExpiry(a, b int64) int64 {
	if a == 0 || (b != 0 && b < a) {
		return b
	}
	return a
}

// askForSweep lists a key in the next Update if one of its fields has expired by the time of the index entry d.
//
// It does so even if the key is locked. Leaving the index entry for unlockPart to restore would make replicas diverge:
// a restarted replica does not know whether the entry became due before or after the key was locked.
func (m *Machine) askForSweep(b *statestore.Batch, d dueKey, key []byte, r *Record) {
	if fieldExpiry := m.nextFieldExpiry(r); fieldExpiry == 0 || fieldExpiry > d.expires {
		return
	}
	m.sweeps = append(m.sweeps, key)
	// Round the time, so that several retries for the same key share one index entry.
	retryTime := m.state.Time - m.state.Time%sweepRetryMs + 2*sweepRetryMs
	m.scheduleExpiry(b, d.shard, key, retryTime)
}

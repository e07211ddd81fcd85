package machine

import (
	"math"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// These constants limit how many expired keys one entry removes. The remaining expired keys are invisible to readers,
// and later entries remove them.
//
// An entry without writes removes expiredPerIdleEntry keys. An entry with writes removes expiredPerWriteEntry keys,
// plus a number that grows with its size. So writers are barely delayed if many keys expire together, and keys are
// always removed faster than they can be written.
const (
	expiredPerIdleEntry  = 64
	expiredPerWriteEntry = 32
	// writeBytesMin is a lower bound on the size of an encoded write.
	writeBytesMin = 24
)

// expiryQuota is how many expired keys an entry with these commands removes.
func expiryQuota(commands [][]byte) int {
	totalBytes := 0
	for _, c := range commands {
		totalBytes += len(c)
	}
	if totalBytes < writeBytesMin {
		return expiredPerIdleEntry
	}
	return expiredPerWriteEntry + min(totalBytes/writeBytesMin, expiredPerIdleEntry*len(commands))
}

// noteDue lowers nextExpiry to the time at which the first key of a served shard expires.
func (m *Machine) noteDue(sh *Shard) {
	if sh.State.Serves() {
		m.nextExpiry = min(m.nextExpiry, sh.nextExpiry())
	}
}

// scheduleExpiry makes a key due at the given time. It does nothing if that is 0.
func (m *Machine) scheduleExpiry(b *statestore.Batch, sh *Shard, key []byte, expires int64) {
	if expires == 0 {
		return
	}
	sh.expiries[m.state.indexFor(key)].add(b, expires, key)
	if sh.State.Serves() {
		m.nextExpiry = min(m.nextExpiry, expires)
	}
}

// expiryStep is the interval in milliseconds at which expired keys are removed. Looking for them in every entry would
// dominate the cost of applying it. Readers are not affected, because they check each key's exact expiry.
const expiryStep = 100

// expiryCutoff returns the group's time, rounded down to expiryStep.
func (r *GroupRecord) expiryCutoff() int64 { return r.Time - r.Time%expiryStep }

// ExpiryLag returns how long the oldest expired key has waited for its removal, as of the last entry. It is 0 unless more
// keys were due than that entry could remove.
func (m *Machine) ExpiryLag() time.Duration {
	if m.nextExpiry > m.state.expiryCutoff() {
		return 0
	}
	// A key may have been written with an expiry that was long past.
	waitingSince := max(m.nextExpiry, m.expiryCaughtUpAt)
	return time.Duration(max(m.state.Time-waitingSince, 0)) * time.Millisecond
}

// removeExpired removes keys that have expired by expiryCutoff, up to limit for each of the two indexes. It skips shards
// that the group does not serve, because only a move may change those.
func (m *Machine) removeExpired(b *statestore.Batch, limit int) error {
	cutoff := m.state.expiryCutoff()
	if m.nextExpiry <= cutoff {
		m.nextExpiry = math.MaxInt64
		for index := range expiryIndexCount {
			if err := m.removeExpiredIn(b, index, cutoff, limit); err != nil {
				return err
			}
		}
	}
	if m.nextExpiry > cutoff {
		m.expiryCaughtUpAt = m.state.Time
	}
	return nil
}

// removeExpiredIn works on one index of all served shards, and lowers m.nextExpiry to what is left in it.
func (m *Machine) removeExpiredIn(b *statestore.Batch, index int, cutoff int64, limit int) error {
	var dueKeys []dueKey
	for _, sh := range m.sortedShards {
		if !sh.State.Serves() {
			continue
		}
		x := &sh.expiries[index]
		if x.next <= cutoff && len(dueKeys) < limit {
			var err error
			dueKeys, err = x.findExpired(b, cutoff, dueKeys, limit)
			if err != nil {
				return expiryError(sh.ID, err)
			}
		}
		m.nextExpiry = min(m.nextExpiry, x.next)
	}
	for _, d := range dueKeys {
		if err := m.removeIfExpired(b, d); err != nil {
			return expiryError(d.shard.ID, err)
		}
	}
	return nil
}

// handOffExpiredMax limits the expired keys that HandOff removes. Unless removal has fallen behind, only the keys that
// expired in the last expiryStep are left at that point.
const handOffExpiredMax = 4096

// removeAllExpired removes the shard's keys that have expired by the group's time. hasMore is true if more may remain.
func (m *Machine) removeAllExpired(b *statestore.Batch, sh *Shard) (hasMore bool, err error) {
	var dueKeys []dueKey
	for i := range sh.expiries {
		if x := &sh.expiries[i]; err == nil && x.next <= m.state.Time && len(dueKeys) < handOffExpiredMax {
			dueKeys, err = x.findExpired(b, m.state.Time, dueKeys, handOffExpiredMax)
		}
	}
	for _, d := range dueKeys {
		if err == nil {
			err = m.removeIfExpired(b, d)
		}
	}
	return len(dueKeys) == handOffExpiredMax, err
}

// removeIfExpired deletes an entry of the expiry index. It also removes the key, if the key is not locked and its expiry
// is still that of the index entry.
func (m *Machine) removeIfExpired(b *statestore.Batch, d dueKey) error {
	b.Delete(d.indexKey)
	_, key, _ := splitExpiryKey(d.indexKey)
	stored, ok, err := b.Get(valueKey(d.shard.ID, d.shard.Incarnation, key))
	if err != nil || !ok {
		return err
	}
	r, err := decodeRecord(stored)
	if err != nil {
		return err
	}
	if r.Expires != d.expires {
		m.askForSweep(b, d, key, &r)
		return nil
	}
	if l, isLocked := d.shard.locks[string(key)]; isLocked {
		// A locked key does not expire. unlockPart restores its index entry, which was deleted above.
		l.needsIndexEntry = true
		d.shard.locks[string(key)] = l
		return nil
	}
	return removeExpiredKey(m, b, d.shard, key, &r)
}

// removeExpiredKey removes a key, whose record is r.
func removeExpiredKey(m *Machine, b *statestore.Batch, sh *Shard, key []byte, r *Record) (err error) {
	if r.Type == typeStage && keyname.IsAncillary(key) {
		return beginCleanup(m, b, sh, key)
	}
	if id := r.collectionID(); id != 0 {
		if err := beginCleanup(m, b, sh, keyname.Remnant(key, id)); err != nil {
			return err
		}
	}
	storeKey := valueKey(sh.ID, sh.Incarnation, key)
	if sh.isTracked() {
		err = m.tracker.noteKey(b, sh, storeKey, key)
	}
	b.Delete(storeKey)
	m.lastWrites.note(key)
	sh.Writes++
	// No recorded answer carries the new write count, so the shard's record must.
	m.save(sh)
	m.History.add(sh, EventExpired, key, nil, 0)
	return err
}

package machine

import (
	"bytes"
	"errors"
	"math"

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
		m.nextExpiry = min(m.nextExpiry, sh.nextExpiry)
	}
}

// expiryStep is the interval in milliseconds at which expired keys are removed. Looking for them in every entry would
// dominate the cost of applying it. Readers are not affected, because they check each key's exact expiry.
const expiryStep = 100

// removeExpired removes up to limit keys that have expired by the group's time, rounded down to expiryStep. It skips
// shards that the group does not serve, because only a move may change those.
func (m *Machine) removeExpired(b *statestore.Batch, limit int) error {
	cutoff := m.state.Time - m.state.Time%expiryStep
	if m.nextExpiry > cutoff {
		return nil
	}
	var dueKeys []dueKey
	m.nextExpiry = math.MaxInt64
	for _, sh := range m.sortedShards {
		if !sh.State.Serves() {
			continue
		}
		if sh.nextExpiry <= cutoff && len(dueKeys) < limit {
			var err error
			dueKeys, err = sh.findExpired(b, cutoff, dueKeys, limit)
			if err != nil {
				return expiryError(sh.ID, err)
			}
		}
		m.nextExpiry = min(m.nextExpiry, sh.nextExpiry)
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
	if sh.nextExpiry > m.state.Time {
		return false, nil
	}
	dueKeys, err := sh.findExpired(b, m.state.Time, nil, handOffExpiredMax)
	for _, d := range dueKeys {
		if err == nil {
			err = m.removeIfExpired(b, d)
		}
	}
	return len(dueKeys) == handOffExpiredMax, err
}

// dueKey is an entry of the expiry index that is due.
type dueKey struct {
	shard   *Shard
	expires int64
	// indexKey is the store key of the index entry.
	indexKey []byte
}

// Due keys are read ahead and cached in Shard.dueKeys, because creating an iterator is expensive: it examines all
// recent writes in its range. This matters if many keys expire at once, or if keys expire continuously.
const (
	// dueKeysMax is how many due keys are read ahead.
	dueKeysMax = 256 * expiredPerIdleEntry
	// If an entry finds at least frequentExpiriesMin due keys, it does not search for the next expiry. The shard is
	// simply checked again in the next expiryStep.
	frequentExpiriesMin = 16
)

// findExpired appends the shard's keys that have expired by cutoff to dueKeys, until that list has limit elements.
// It updates sh.nextExpiry, the time at which the shard must be checked again.
func (sh *Shard) findExpired(b *statestore.Batch, cutoff int64, dueKeys []dueKey, limit int) ([]dueKey, error) {
	if n := len(sh.dueKeys); n > 0 && sh.dueKeys[n-1].expires > cutoff {
		// A refused HandOff has cached keys that are not due yet.
		sh.dueKeys = nil
	}
	startKey := expiryKey(sh.ID, sh.Incarnation, sh.nextExpiry, nil)
	initialLen := len(dueKeys)
	hasMore := true
	for len(dueKeys) < limit && (hasMore || len(sh.dueKeys) > 0) {
		if len(sh.dueKeys) == 0 {
			var err error
			hasMore, err = sh.lookAhead(b, startKey, cutoff)
			if err != nil {
				return dueKeys, err
			}
		}
		n := min(len(sh.dueKeys), limit-len(dueKeys))
		dueKeys = append(dueKeys, sh.dueKeys[:n]...)
		sh.dueKeys = sh.dueKeys[n:]
		if n > 0 {
			startKey = append(bytes.Clone(dueKeys[len(dueKeys)-1].indexKey), 0)
		}
	}
	switch {
	case len(dueKeys) == limit:
		sh.nextExpiry = dueKeys[len(dueKeys)-1].expires
	case len(dueKeys)-initialLen >= frequentExpiriesMin:
		sh.nextExpiry = cutoff + 1
	default:
		_, end := spaceOf(kindExpiry, sh)
		it := b.Iter(startKey, end)
		sh.nextExpiry = math.MaxInt64
		if it.First() {
			sh.nextExpiry, _, _ = splitExpiryKey(it.Key())
		}
		return dueKeys, it.Close()
	}
	return dueKeys, nil
}

// lookAhead fills sh.dueKeys with the entries of the expiry index that are due by cutoff, starting at the store key
// startKey. hasMore is true if more may be due.
func (sh *Shard) lookAhead(b *statestore.Batch, startKey []byte, cutoff int64) (hasMore bool, err error) {
	it := b.Iter(startKey, expiryKey(sh.ID, sh.Incarnation, cutoff+1, nil))
	sh.dueKeys = nil
	for ok := it.First(); ok && !hasMore; ok = it.Next() {
		expires, _, valid := splitExpiryKey(it.Key())
		if !valid {
			return false, errors.Join(errMalformed, it.Close())
		}
		sh.dueKeys = append(sh.dueKeys, dueKey{sh, expires, bytes.Clone(it.Key())})
		hasMore = len(sh.dueKeys) == dueKeysMax
	}
	return hasMore, it.Close()
}

// noteExpiry records that a key of the shard expires at the given time. If the key would sort among sh.dueKeys, that
// cache is dropped, because every replica must remove keys in index order.
func (sh *Shard) noteExpiry(expires int64) {
	sh.nextExpiry = min(sh.nextExpiry, expires)
	if n := len(sh.dueKeys); n > 0 && expires <= sh.dueKeys[n-1].expires {
		sh.dueKeys = nil
	}
}

// removeIfExpired deletes an entry of the expiry index. It also removes the key, if the key is not locked and its expiry
// is still that of the index entry.
func (m *Machine) removeIfExpired(b *statestore.Batch, d dueKey) error {
	b.Delete(d.indexKey)
	_, key, _ := splitExpiryKey(d.indexKey)
	storeKey := valueKey(d.shard.ID, d.shard.Incarnation, key)
	stored, ok, err := b.Get(storeKey)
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
	if d.shard.locked(key) {
		d.shard.locks[string(key)] = true
		// A locked key does not expire. unlockPart restores its index entry, which was deleted above.
		return nil
	}
	if id := r.collectionID(); id != 0 {
		m.cleanupPending = true
		if err := storeCleanup(b, d.shard, &m.tracker, keyname.Remnant(key, id), 0); err != nil {
			return err
		}
	}
	if d.shard.isTracked() {
		err = m.tracker.noteKey(b, d.shard, storeKey, key)
	}
	b.Delete(storeKey)
	m.lastWrites.note(key)
	d.shard.Writes++
	// No recorded answer carries the new write count, so the shard's record must.
	m.save(d.shard)
	m.History.add(d.shard, EventExpired, key, nil, 0)
	return err
}

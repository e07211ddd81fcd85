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
	bytes := 0
	for _, c := range commands {
		bytes += len(c)
	}
	if bytes < writeBytesMin {
		return expiredPerIdleEntry
	}
	return expiredPerWriteEntry + min(bytes/writeBytesMin, expiredPerIdleEntry*len(commands))
}

// noteDue makes the machine check the shard's keys when the first one expires.
func (m *Machine) noteDue(sh *Shard) {
	if sh.State.Serves() {
		m.due = min(m.due, sh.due)
	}
}

// expiryStep is the interval in milliseconds at which expired keys are removed. Looking for them in every entry would
// dominate the cost of applying it. Readers are not affected, because they check each key's exact expiry.
const expiryStep = 100

// removeExpired removes up to limit keys that have expired by the group's time, rounded down to expiryStep. It skips
// shards that the group does not serve, because only a move may change those.
func (m *Machine) removeExpired(b *statestore.Batch, limit int) error {
	reached := m.state.Time - m.state.Time%expiryStep
	if m.due > reached {
		return nil
	}
	var due []dueKey
	m.due = math.MaxInt64
	for _, sh := range m.order {
		if !sh.State.Serves() {
			continue
		}
		if sh.due <= reached && len(due) < limit {
			var err error
			due, err = sh.findExpired(b, reached, due, limit)
			if err != nil {
				return err
			}
		}
		m.due = min(m.due, sh.due)
	}
	for _, d := range due {
		if err := m.removeIfExpired(b, d); err != nil {
			return err
		}
	}
	return nil
}

// expiredAtHandOff limits the expired keys that HandOff removes. Unless removal has fallen behind, only the keys that
// expired in the last expiryStep are left at that point.
const expiredAtHandOff = 4096

// removeAllExpired removes the shard's keys that have expired by the group's time. left is true if more may remain.
func (m *Machine) removeAllExpired(b *statestore.Batch, sh *Shard) (left bool, err error) {
	if sh.due > m.state.Time {
		return false, nil
	}
	due, err := sh.findExpired(b, m.state.Time, nil, expiredAtHandOff)
	for _, d := range due {
		if err == nil {
			err = m.removeIfExpired(b, d)
		}
	}
	return len(due) == expiredAtHandOff, err
}

// dueKey is an entry of the expiry index that is due.
type dueKey struct {
	shard *Shard
	at    int64
	// index is the store key of the index entry.
	index []byte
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

// findExpired appends the shard's due keys to due, until due has limit elements. It updates sh.due.
func (sh *Shard) findExpired(b *statestore.Batch, reached int64, due []dueKey, limit int) ([]dueKey, error) {
	if n := len(sh.dueKeys); n > 0 && sh.dueKeys[n-1].at > reached {
		// A refused HandOff has cached keys that are not due yet.
		sh.dueKeys = nil
	}
	from := expiryKey(sh.ID, sh.Incarnation, sh.due, nil)
	before := len(due)
	left := true
	for len(due) < limit && (left || len(sh.dueKeys) > 0) {
		if len(sh.dueKeys) == 0 {
			var err error
			left, err = sh.lookAhead(b, from, reached)
			if err != nil {
				return due, err
			}
		}
		n := min(len(sh.dueKeys), limit-len(due))
		due = append(due, sh.dueKeys[:n]...)
		sh.dueKeys = sh.dueKeys[n:]
		if n > 0 {
			from = append(bytes.Clone(due[len(due)-1].index), 0)
		}
	}
	switch {
	case len(due) == limit:
		sh.due = due[len(due)-1].at
	case len(due)-before >= frequentExpiriesMin:
		sh.due = reached + 1
	default:
		_, end := spaceOf(kindExpiry, sh)
		it := b.Iter(from, end)
		sh.due = math.MaxInt64
		if it.First() {
			sh.due, _, _ = splitExpiryKey(it.Key())
		}
		return due, it.Close()
	}
	return due, nil
}

// lookAhead fills sh.dueKeys from the expiry index, starting at the store key from. left is true if more may be due.
func (sh *Shard) lookAhead(b *statestore.Batch, from []byte, reached int64) (left bool, err error) {
	it := b.Iter(from, expiryKey(sh.ID, sh.Incarnation, reached+1, nil))
	sh.dueKeys = nil
	for ok := it.First(); ok && !left; ok = it.Next() {
		at, _, valid := splitExpiryKey(it.Key())
		if !valid {
			return false, errors.Join(errMalformed, it.Close())
		}
		sh.dueKeys = append(sh.dueKeys, dueKey{sh, at, bytes.Clone(it.Key())})
		left = len(sh.dueKeys) == dueKeysMax
	}
	return left, it.Close()
}

// noteExpiry records that a key of the shard expires at the given time. If the key would sort among sh.dueKeys, that
// cache is dropped, because every replica must remove keys in index order.
func (sh *Shard) noteExpiry(at int64) {
	sh.due = min(sh.due, at)
	if n := len(sh.dueKeys); n > 0 && at <= sh.dueKeys[n-1].at {
		sh.dueKeys = nil
	}
}

// removeIfExpired removes the key if it still has the expiry that the index entry says.
func (m *Machine) removeIfExpired(b *statestore.Batch, d dueKey) error {
	b.Delete(d.index)
	_, key, _ := splitExpiryKey(d.index)
	at := valueKey(d.shard.ID, d.shard.Incarnation, key)
	stored, ok, err := b.Get(at)
	if err != nil || !ok {
		return err
	}
	r, err := decodeRecord(stored)
	if err != nil {
		return err
	}
	if r.Expires != d.at {
		m.askForSweep(b, d, key, &r)
		return nil
	}
	if d.shard.locked(key) {
		d.shard.locks[string(key)] = true
		// unlockPart restores the index entry.
		return nil
	}
	if id := r.collection(); id != 0 {
		m.cleanupPending = true
		if err := storeCleanup(b, d.shard, &m.tracker, keyname.Rest(key, id), 0); err != nil {
			return err
		}
	}
	if d.shard.tracked() {
		err = m.tracker.key(b, d.shard, at, key)
	}
	b.Delete(at)
	m.writes.note(key)
	d.shard.Writes++
	// No recorded answer carries the new write count, so the shard's record must.
	m.save(d.shard)
	m.History.add(d.shard, EventExpired, key, nil, 0)
	return err
}

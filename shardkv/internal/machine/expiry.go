package machine

import (
	"bytes"
	"errors"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// How many expired keys one entry removes. The others are absent for readers too, and later
// entries remove them.
//
// An entry without writes removes expiredAtOnce. An entry with writes removes a few, and more
// the larger it is. So writers hardly wait if many keys expire together, and keys are always
// removed faster than they can be written.
const (
	expiredAtOnce  = 64
	expiredBeside  = 32
	expiredPerByte = 24 // every write takes more bytes than this
)

// expiredWith is how many expired keys an entry with these commands removes.
func expiredWith(commands [][]byte) int {
	bytes := 0
	for _, c := range commands {
		bytes += len(c)
	}
	if bytes < expiredPerByte {
		return expiredAtOnce
	}
	return expiredBeside + min(bytes/expiredPerByte, expiredAtOnce*len(commands))
}

// noteDue makes the machine check the shard's keys when the first one expires.
func (m *Machine) noteDue(sh *Shard) {
	if sh.State.Serves() {
		m.due = min(m.due, sh.due)
	}
}

// expiryStep is the precision in ms with which expired keys are removed. Looking for them with
// each entry would cost more than everything else. Readers check a key's own expiry.
const expiryStep = 100

// removeExpired removes keys that have expired, rounded down to expiryStep. It leaves shards
// alone that the group does not serve: only their move may change them.
func (m *Machine) removeExpired(b *statestore.Batch, most int) error {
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
		if sh.due <= reached && len(due) < most {
			var err error
			due, err = sh.findExpired(b, reached, due, most)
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

// expiredAtHandOff limits the expired keys that HandOff removes. The group removes those of the last
// expiryStep at most, unless it has fallen behind.
const expiredAtHandOff = 4096

// removeAllExpired removes the shard's keys that have expired by the group's time. left tells that
// there may be more.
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
	index []byte // the entry's key in the store
}

// Due keys are looked up in advance, because creating an iterator is expensive: it examines
// everything in its range that was written recently. Many keys may expire together, or all the
// time.
const (
	expiredAhead = 256 * expiredAtOnce // found at once, for this entry and the next ones
	expiredOften = 16                  // if an entry finds so many, it does not look for the next due time but checks again soon
)

// findExpired adds the shard's keys that are due, up to most. It updates the time before which
// no other key is due.
func (sh *Shard) findExpired(b *statestore.Batch, reached int64, due []dueKey, most int) ([]dueKey, error) {
	if n := len(sh.dueKeys); n > 0 && sh.dueKeys[n-1].at > reached {
		sh.dueKeys = nil // found for a HandOff that was refused
	}
	from := expiryKey(sh.ID, sh.Incarnation, sh.due, nil)
	before, left := len(due), true
	for len(due) < most && (left || len(sh.dueKeys) > 0) {
		if len(sh.dueKeys) == 0 {
			var err error
			left, err = sh.lookAhead(b, from, reached)
			if err != nil {
				return due, err
			}
		}
		n := min(len(sh.dueKeys), most-len(due))
		due, sh.dueKeys = append(due, sh.dueKeys[:n]...), sh.dueKeys[n:]
		if n > 0 {
			from = append(bytes.Clone(due[len(due)-1].index), 0)
		}
	}
	switch {
	case len(due) == most:
		sh.due = due[len(due)-1].at
	case len(due)-before >= expiredOften:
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

// lookAhead finds the shard's next due keys, beginning at a place in the expiry index. left
// says whether there may be more.
func (sh *Shard) lookAhead(b *statestore.Batch, from []byte, reached int64) (left bool, err error) {
	it := b.Iter(from, expiryKey(sh.ID, sh.Incarnation, reached+1, nil))
	sh.dueKeys = nil
	for ok := it.First(); ok && !left; ok = it.Next() {
		at, _, good := splitExpiryKey(it.Key())
		if !good {
			return false, errors.Join(errMalformed, it.Close())
		}
		sh.dueKeys = append(sh.dueKeys, dueKey{sh, at, bytes.Clone(it.Key())})
		left = len(sh.dueKeys) == expiredAhead
	}
	return left, it.Close()
}

// expires notes that a key of the shard got an expiry. If it belongs among the keys that were
// found in advance, they must be looked up again: every replica removes keys in the order of
// the index.
func (sh *Shard) expires(at int64) {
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
		return nil // unlockPart puts the entry back
	}
	if id := r.collection(); id != 0 {
		m.resting = true
		if err := leaveRest(b, d.shard, &m.tracker, keyname.Rest(key, id), 0); err != nil {
			return err
		}
	}
	if d.shard.tracked() {
		err = m.tracker.key(b, d.shard, at, key)
	}
	b.Delete(at)
	m.writes.note(key)
	d.shard.Writes++
	m.save(d.shard) // no answer carries the write count
	m.History.add(d.shard, EventExpired, key, nil, 0)
	return err
}

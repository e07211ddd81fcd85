package machine

import (
	"bytes"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A transaction on several groups locks its keys between its two phases, Prepare and Resolve. For that time the group
// stores an intent: the transaction's compares and operations, in one part for each shard. A span is a range of keys.

// keyLock is the lock of one transaction, or the marks of shared ones.
type keyLock struct {
	// marks counts the operations of shared transactions on the key.
	marks int32
	// needsIndexEntry is true if the key's entry in the expiry index may have been deleted while it was locked.
	needsIndexEntry bool
}

// refuseLocked returns the answer to a write that uses a locked key. The answer is not recorded, so the write can be
// retried with the same sequence number when the key is free.
func refuseLocked(sh *Shard) *Answer {
	a := Refuse(CodeBusy, fmt.Sprintf("a transaction on several shards has locked a key of shard %d", sh.ID))
	a.Locked = true
	return a
}

// Locked reports whether transactions have locked keys of the shard.
func (sh *Shard) Locked() bool { return len(sh.locks) > 0 }

// locked reports whether a transaction has locked the key.
func (sh *Shard) locked(key []byte) bool {
	_, ok := sh.locks[string(key)]
	return ok
}

// touchesLockedKey reports whether a write uses a locked key, either directly or through a span that it scans or
// clears.
func (sh *Shard) touchesLockedKey(compares []Compare, ops, otherwise []Op) bool {
	if sh.writesInLockedSpan(ops) || sh.writesInLockedSpan(otherwise) {
		return true
	}
	if len(sh.locks) == 0 {
		return false
	}
	p := TxnPart{Compares: compares, Ops: ops, Otherwise: otherwise}
	return !p.EachName(func(key []byte, span *Span) (isFree bool) {
		if span == nil {
			return !sh.locked(key)
		}
		for lockedKey := range sh.locks {
			if span.Contains([]byte(lockedKey)) {
				return false
			}
		}
		return true
	})
}

// Contains reports whether a key lies in the span.
func (s *Span) Contains(key []byte) bool {
	return bytes.HasPrefix(key, s.Prefix) && bytes.Compare(key, s.Start) >= 0 && (len(s.End) == 0 || bytes.Compare(key, s.End) < 0)
}

// EachKey visits the keys that the part names. A key may come several times.
func (p *TxnPart) EachKey(visit func(key []byte)) {
	for i := range p.Compares {
		if p.Compares[i].Span == nil {
			visit(p.Compares[i].Key)
		}
	}
	for _, ops := range [...][]Op{p.Ops, p.Otherwise} {
		for i := range ops {
			visit(ops[i].Key)
		}
	}
}

// EachName visits each key and each range of a part. It stops and returns false as soon as visit returns false.
func (p *TxnPart) EachName(visit func(key []byte, span *Span) bool) bool {
	for i := range p.Compares {
		if !visit(p.Compares[i].Key, p.Compares[i].Span) {
			return false
		}
	}
	for _, ops := range [...][]Op{p.Ops, p.Otherwise} {
		for i := range ops {
			o := &ops[i]
			if o.HasSpan() && !visit(nil, &o.Span) {
				return false
			}
			if !o.HasSpan() && !visit(o.Key, nil) {
				return false
			}
		}
	}
	return true
}

// storeIntent stores an intent and locks its keys. The intent must not share memory with the log. encodedParts is the
// encoding of its parts, which may be large.
func (m *Machine) storeIntent(b *statestore.Batch, intent *Intent, encodedParts []byte) {
	e := m.scratch.resetEncoder()
	intent.encodeHead(e)
	tail := intent.withFailures(encodedParts)
	b.SetJoined(intent.Number.key(kindIntent), e.b, tail)
	intent.size = len(e.b) + len(tail)
	m.trackIntent(intent, false /* restored */)
	for i := range intent.Parts {
		sh := m.shards[intent.Parts[i].Shard]
		intent.Parts[i].EachKey(func(key []byte) { b.Set(m.lockKey(sh, key), nil) })
	}
	m.txns.changes.Prepared = append(m.txns.changes.Prepared, intent)
}

// trackIntent adds an intent and its locks to the in-memory state. restored is true if it was loaded from the store.
// Its keys may then have lost their entries in the expiry index, so they are marked for unlockPart to store those again.
func (m *Machine) trackIntent(intent *Intent, restored bool) {
	m.txns.intents[intent.Number] = intent
	m.txns.intentBytes += intent.size
	for i := range intent.Parts {
		sh := m.shards[intent.Parts[i].Shard]
		if sh.locks == nil {
			sh.locks = make(map[string]keyLock)
		}
		wasLocked := sh.Locked()
		intent.Parts[i].EachKey(func(key []byte) {
			l := sh.locks[string(key)]
			if l.needsIndexEntry = l.needsIndexEntry || restored; intent.IsShared {
				l.marks++
			}
			sh.locks[string(key)] = l
		})
		sh.lockSpans(intent.Number, &intent.Parts[i])
		if sh.Locked() != wasLocked {
			m.lockChangeShards = append(m.lockChangeShards, sh)
		}
	}
}

// unlock removes an intent and its locks.
func (m *Machine) unlock(b *statestore.Batch, intent *Intent) error {
	b.Delete(intent.Number.key(kindIntent))
	delete(m.txns.intents, intent.Number)
	m.txns.intentBytes -= intent.size
	m.txns.changes.Resolved = append(m.txns.changes.Resolved, intent.Number)
	if intent.IsShared {
		m.txns.changes.MarksEndedAt = m.tracker.index
	}
	for i := range intent.Parts {
		m.shards[intent.Parts[i].Shard].unlockSpans(intent.Number)
		if err := m.unlockPart(b, &intent.Parts[i]); err != nil {
			return err
		}
	}
	return nil
}

// unlockPart removes the locks of a part. If a key's entry in the expiry index was dropped while the
// key was locked, it is stored again.
func (m *Machine) unlockPart(b *statestore.Batch, p *TxnPart) (lastErr error) {
	sh := m.shards[p.Shard]
	v := m.viewOf(b, sh)
	p.EachKey(func(key []byte) {
		l, isLocked := sh.locks[string(key)]
		if !isLocked {
			return
		}
		if l.marks--; l.marks > 0 {
			sh.locks[string(key)] = l
			return
		}
		delete(sh.locks, string(key))
		b.Delete(m.lockKey(sh, key))
		// A restarted replica stores the entry in any case. For a lease that was written below level 7, it is a new one.
		// So all replicas must store the entries of leases.
		if !l.needsIndexEntry && m.state.indexFor(key) != leaseIndex {
			return
		}
		r, _, err := v.get(key)
		if err != nil {
			lastErr = err
		}
		m.scheduleExpiry(b, sh, key, m.state.indexedExpiry(key, r.Expires))
	})
	if len(sh.locks) == 0 {
		m.lockChangeShards = append(m.lockChangeShards, sh)
	}
	return lastErr
}

// removeExpiredOfPart removes the keys of a part that have expired. Readers may have found them
// absent. So they must not reappear if the group's time steps back while they are locked.
func (m *Machine) removeExpiredOfPart(b *statestore.Batch, sh *Shard, p *TxnPart) (lastErr error) {
	if sh.nextExpiry() > m.state.Time {
		return nil
	}
	v := m.viewOf(b, sh)
	p.EachKey(func(key []byte) {
		r, exists, err := v.get(key)
		if err == nil && !exists && r.Expires != 0 {
			index := &sh.expiries[m.state.indexFor(key)]
			err = m.removeIfExpired(b, dueKey{shard: sh, expires: r.Expires, indexKey: index.storeKey(r.Expires, key)})
			// The cache may contain the removed index entry. Drop it, so that this replica behaves like a restarted
			// one.
			index.dueKeys = nil
		}
		if err != nil {
			lastErr = err
		}
	})
	return lastErr
}

// dropLocks removes a shard's parts from all intents, before its copy is deleted without a hand-off. The intents keep
// their parts in other shards.
func (m *Machine) dropLocks(b *statestore.Batch, sh *Shard) error {
	if len(sh.locks)+len(sh.spanLocks) == 0 {
		return nil
	}
	for _, intent := range sortedIntents(m.txns.intents) {
		remainder := *intent
		remainder.Parts = nil
		for _, p := range intent.Parts {
			if p.Shard != sh.ID {
				remainder.Parts = append(remainder.Parts, p)
			}
		}
		if len(remainder.Parts) == len(intent.Parts) {
			continue
		}
		if err := m.unlock(b, intent); err != nil {
			return err
		}
		if len(remainder.Parts) > 0 {
			var parts encoder
			encodeTxnParts(&parts, remainder.Parts)
			m.storeIntent(b, &remainder, parts.b)
		}
	}
	return nil
}

// EachLockedKey visits the keys of the query that are locked in the view, until visit returns false. The stored value of
// such a key may be older than an acknowledged write. visit must not retain the key.
func (q *Query) EachLockedKey(view *statestore.View, c Copy, visit func(key []byte) bool) (err error) {
	q.Part(c.Shard).EachName(func(key []byte, span *Span) bool {
		if span == nil {
			var isLocked bool
			_, isLocked, err = view.Get(appendLockKey(nil, c.Shard, c.Incarnation, key))
			return err == nil && (!isLocked || visit(key))
		}
		lo, goesOn := appendSpace(nil, kindLock, c.Shard, c.Incarnation), true
		it := view.NewIter(lo, successor(lo))
		for ok := it.First(); ok && goesOn; ok = it.Next() {
			key := it.Key()[spaceBytes:]
			goesOn = !span.Contains(key) || visit(key)
		}
		err = it.Close()
		return err == nil && goesOn
	})
	return err
}

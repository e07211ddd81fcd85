package machine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// An expiry index lists a shard's keys by their expiry, so that applying a log entry can find and remove those that are due.
// A shard has two, and each log entry works on both. So a client that waits for a lock or lease to expire does not wait for
// the removal of ordinary keys, however many have expired.
//
// Such keys are recognized by their names. A program that gives other keys such names can delay leases.
const (
	// leaseIndex has the keys for which HoldsLease is true, from level 7 on.
	leaseIndex = iota
	// mainIndex has all other keys, and those that were last written below level 7.
	mainIndex
	expiryIndexCount
)

// HoldsLease reports whether a stored name is a queue entry of a named lock, a record of a client.Owner, or a virtual etcd.
func HoldsLease(name []byte) bool {
	return isPlace(name) || keyname.IsOwnership(name) || keyname.MayBeEtcd(name)
}

// indexFor returns the index that gets a key's new entries.
func (r *GroupRecord) indexFor(key []byte) int {
	if r.Level >= protocol.Level7 && HoldsLease(key) {
		return leaseIndex
	}
	return mainIndex
}

// expiryIndex lists keys of a shard's current copy, in the order of the times at which they must be checked.
type expiryIndex struct {
	shard *Shard
	// kind is the kind of the stored entries.
	kind byte
	// next is a lower bound on the time of the first entry. It is MaxInt64 if there is none.
	next int64
	// dueKeys caches the first entries that were found to be due.
	dueKeys []dueKey
}

// resetExpiries marks the shard's expiry indexes as empty, in memory only.
func (sh *Shard) resetExpiries() {
	sh.expiries[leaseIndex] = expiryIndex{shard: sh, kind: kindLease, next: math.MaxInt64}
	sh.expiries[mainIndex] = expiryIndex{shard: sh, kind: kindExpiry, next: math.MaxInt64}
}

// deleteExpiries deletes all entries of the shard's expiry indexes.
func (sh *Shard) deleteExpiries(b *statestore.Batch) {
	b.DeleteRange(spaceOf(kindExpiry, sh))
	b.DeleteRange(spaceOf(kindLease, sh))
	sh.resetExpiries()
}

// nextExpiry returns a lower bound on the next expiry of a key, or MaxInt64 if no key expires.
func (sh *Shard) nextExpiry() int64 {
	return min(sh.expiries[leaseIndex].next, sh.expiries[mainIndex].next)
}

// allExpiries returns the store range of both expiry indexes of all shards. Their kinds are neighbours.
func allExpiries() (lo, hi []byte) { return []byte{kindExpiry}, []byte{kindLease + 1} }

// storeKey returns the store key of an entry.
func (x *expiryIndex) storeKey(expires int64, key []byte) []byte {
	b := appendSpace(make([]byte, 0, spaceBytes+timeBytes+len(key)), x.kind, x.shard.ID, x.shard.Incarnation)
	return append(binary.BigEndian.AppendUint64(b, uint64(expires)), key...)
}

// restore sets x.next from an iterator over allExpiries.
func (x *expiryIndex) restore(it *statestore.Iter) error {
	x.next = math.MaxInt64
	space, _ := spaceOf(x.kind, x.shard)
	if !it.SeekGE(space) || !bytes.HasPrefix(it.Key(), space) {
		return nil
	}
	expires, _, ok := splitExpiryKey(it.Key())
	if !ok {
		return errMalformed
	}
	x.next = expires
	return nil
}

// dueKey is an entry of the expiry index that is due.
type dueKey struct {
	shard   *Shard
	expires int64
	// indexKey is the store key of the index entry.
	indexKey []byte
}

// Due keys are read ahead and cached in expiryIndex.dueKeys, because creating an iterator is expensive: it examines all
// recent writes in its range. This matters if many keys expire at once, or if keys expire continuously.
const (
	// dueKeysMax is how many due keys are read ahead.
	dueKeysMax = 256 * expiredPerIdleEntry
	// If an entry finds at least frequentExpiriesMin due keys, it does not search for the next expiry. The index is
	// simply checked again in the next expiryStep.
	frequentExpiriesMin = 16
)

// findExpired appends the keys that have expired by cutoff to dueKeys, until that list has limit elements.
// It updates x.next, the time at which the index must be checked again.
func (x *expiryIndex) findExpired(b *statestore.Batch, cutoff int64, dueKeys []dueKey, limit int) ([]dueKey, error) {
	if n := len(x.dueKeys); n > 0 && x.dueKeys[n-1].expires > cutoff {
		// A refused HandOff has cached keys that are not due yet.
		x.dueKeys = nil
	}
	startKey := x.storeKey(x.next, nil)
	initialLen := len(dueKeys)
	hasMore := true
	for len(dueKeys) < limit && (hasMore || len(x.dueKeys) > 0) {
		if len(x.dueKeys) == 0 {
			var err error
			hasMore, err = x.lookAhead(b, startKey, cutoff)
			if err != nil {
				return dueKeys, err
			}
		}
		n := min(len(x.dueKeys), limit-len(dueKeys))
		dueKeys = append(dueKeys, x.dueKeys[:n]...)
		x.dueKeys = x.dueKeys[n:]
		if n > 0 {
			startKey = append(bytes.Clone(dueKeys[len(dueKeys)-1].indexKey), 0)
		}
	}
	switch {
	case len(dueKeys) == limit:
		x.next = dueKeys[len(dueKeys)-1].expires
	case len(dueKeys)-initialLen >= frequentExpiriesMin:
		x.next = cutoff + 1
	default:
		_, end := spaceOf(x.kind, x.shard)
		it := b.Iter(startKey, end)
		x.next = math.MaxInt64
		if it.First() {
			x.next, _, _ = splitExpiryKey(it.Key())
		}
		return dueKeys, it.Close()
	}
	return dueKeys, nil
}

// lookAhead fills x.dueKeys with the entries of the expiry index that are due by cutoff, starting at the store key
// startKey. hasMore is true if more may be due.
func (x *expiryIndex) lookAhead(b *statestore.Batch, startKey []byte, cutoff int64) (hasMore bool, err error) {
	it := b.Iter(startKey, x.storeKey(cutoff+1, nil))
	x.dueKeys = nil
	for ok := it.First(); ok && !hasMore; ok = it.Next() {
		expires, _, valid := splitExpiryKey(it.Key())
		if !valid {
			return false, errors.Join(errMalformed, it.Close())
		}
		x.dueKeys = append(x.dueKeys, dueKey{x.shard, expires, bytes.Clone(it.Key())})
		hasMore = len(x.dueKeys) == dueKeysMax
	}
	return hasMore, it.Close()
}

// add stores an entry that makes a key due at the given time. If the key would sort among x.dueKeys, that
// cache is dropped, because every replica must remove keys in index order.
func (x *expiryIndex) add(b *statestore.Batch, expires int64, key []byte) {
	b.Set(x.storeKey(expires, key), nil)
	x.next = min(x.next, expires)
	if n := len(x.dueKeys); n > 0 && expires <= x.dueKeys[n-1].expires {
		x.dueKeys = nil
	}
}

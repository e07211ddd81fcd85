package machine

import (
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// An absent key has no version, so only the history can tell whether it was created and removed again. Under load the
// ring covers a fraction of a second, but a Redis client may WATCH a key for much longer. So the history also tracks the
// absent keys that callers name. Only puts matter, because a key must be created before it can be removed.
//
// Tombstones would make every delete leave a record. The check cannot be a part of the commit, because replicas have
// different histories, and would not agree.

// absentKeysMax limits the keys that a history tracks, to about 0.5 MiB. At the limit, it forgets the older half. That
// also removes the keys of callers that never come back.
const absentKeysMax = 8 << 10

// fingerprint has a key's shard in its upper 16 bits, and a hash of the key in the others. A collision can only make an
// unchanged key seem changed.
type fingerprint uint64

func fingerprintOf(shard shardmap.ShardID, key []byte) fingerprint {
	return fingerprint(uint64(shard)<<48 | xxhash.Sum64(key)>>16)
}

func (f fingerprint) shard() shardmap.ShardID { return shardmap.ShardID(f >> 48) }

// absentKey is what is known about a tracked key.
type absentKey struct {
	// beginVersion is the shard's write count after which all puts were noted.
	beginVersion uint64
	// lastPut is the version of the last such put, or 0.
	lastPut uint64
	// callers counts those that have asked for the key, and have not checked it yet.
	callers uint32
	// trackedAt is absentKeys.trackCount at the last of these calls.
	trackedAt uint32
}

// absentKeys is the table of tracked keys. The zero value is empty.
type absentKeys struct {
	keys map[fingerprint]absentKey
	// trackCount counts the calls of track. It may wrap around.
	trackCount uint32
}

// keyPut is a put for which the history has no event.
type keyPut struct {
	key     fingerprint
	version uint64
}

func (t *absentKeys) track(f fingerprint, writeCount uint64) {
	if t.keys == nil {
		t.keys = make(map[fingerprint]absentKey)
	}
	k, isTracked := t.keys[f]
	if !isTracked {
		k.beginVersion = writeCount
		t.makeRoom()
	}
	t.trackCount++
	k.trackedAt = t.trackCount
	k.callers++
	t.keys[f] = k
}

func (t *absentKeys) makeRoom() {
	if len(t.keys) < absentKeysMax {
		return
	}
	ages := make([]uint32, 0, len(t.keys))
	for _, k := range t.keys {
		ages = append(ages, t.trackCount-k.trackedAt)
	}
	slices.Sort(ages)
	median := ages[len(ages)/2]
	maps.DeleteFunc(t.keys, func(_ fingerprint, k absentKey) bool { return t.trackCount-k.trackedAt >= median })
}

// notePuts records the puts of a batch: those among its encoded events, and the later ones that did not fit.
func (t *absentKeys) notePuts(events []byte, later []keyPut) {
	if len(t.keys) == 0 {
		return
	}
	for e, rest, ok := CutEvent(events); ok; e, rest, ok = CutEvent(rest) {
		if e.Kind == EventPut {
			t.notePut(keyPut{fingerprintOf(e.Shard, e.Key), e.Version})
		}
	}
	for _, p := range later {
		t.notePut(p)
	}
}

func (t *absentKeys) notePut(p keyPut) {
	if k, isTracked := t.keys[p.key]; isTracked {
		k.lastPut = p.version
		t.keys[p.key] = k
	}
}

// forgetShard must be called if a shard may have had writes that were not noted.
func (t *absentKeys) forgetShard(shard shardmap.ShardID) {
	maps.DeleteFunc(t.keys, func(f fingerprint, _ absentKey) bool { return f.shard() == shard })
}

// Track begins to note the puts of a key. The caller then takes the shard's write count, and reads the key.
func (h *History) Track(shard shardmap.ShardID, key []byte) {
	f := fingerprintOf(shard, key)
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.shards[shard]; s != nil {
		h.absent.track(f, s.LastVersion)
	}
}

// Untrack undoes one call of Track, and reports whether the key was put after the shard had the given write count. known
// is false if the key has not been tracked for all that time. The ring may still have the answer then.
func (h *History) Untrack(shard shardmap.ShardID, key []byte, writeCount uint64) (wasPut, known bool) {
	f := fingerprintOf(shard, key)
	h.mu.Lock()
	defer h.mu.Unlock()
	k, isTracked := h.absent.keys[f]
	if !isTracked || k.beginVersion > writeCount {
		return false, false
	}
	k.callers--
	if k.callers == 0 {
		delete(h.absent.keys, f)
	} else {
		h.absent.keys[f] = k
	}
	return k.lastPut > writeCount, true
}

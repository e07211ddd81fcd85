package resp

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// watchedKey is a stored key with the version that WATCH found. A missing key has the version 0, even after it was created
// and deleted again. So the leader of its shard tracks such a key. This file builds the requests that start and end that.
type watchedKey struct {
	key     []byte
	shard   shardmap.ShardID
	version uint64
	// isTracked is true if EXEC must ask whether the key has come and gone; see absentkeys.go. writeCount is then the
	// write count of the shard at which the key was absent.
	isTracked  bool
	writeCount uint64
}

// releaseTimeout is how long releaseAbsent tries to reach a leader.
const releaseTimeout = time.Second

// releaseAbsent tells the leaders to stop tracking missing keys whose WATCH ends without EXEC. Otherwise these would push
// other clients' keys out of the leaders' tables. It does not wait, because a leader eventually forgets a key by itself.
func releaseAbsent(lane Lane, keys []watchedKey) {
	reads := endTracking(keys)
	for _, request := range reads.requests(true /* isCheck */) {
		request.TimeoutMs = uint32(releaseTimeout.Milliseconds())
		lane.Submit(request, func(*flotillav1.Response, error) {})
	}
}

// endTracking returns the reads that end the tracking of keys, at most once per key, because a leader counts its watchers.
func endTracking(keys []watchedKey) (reads absentReads) {
	for i := range keys {
		if keys[i].isTracked {
			keys[i].isTracked = false
			reads.add(&keys[i])
		}
	}
	return reads
}

// absentReads groups missing keys into read requests, one for each shard and write count. The zero value is empty.
type absentReads struct {
	// keys has the keys of each request.
	keys [][]*watchedKey
	// indexes has the positions in keys.
	indexes map[shardAtCount]int
}

// shardAtCount is what the keys of one request have in common.
type shardAtCount struct {
	shard      shardmap.ShardID
	writeCount uint64
}

func (r *absentReads) add(w *watchedKey) {
	if r.indexes == nil {
		r.indexes = make(map[shardAtCount]int)
	}
	common := shardAtCount{w.shard, w.writeCount}
	i, isKnown := r.indexes[common]
	if !isKnown {
		i = len(r.keys)
		r.indexes[common] = i
		r.keys = append(r.keys, nil)
	}
	r.keys[i] = append(r.keys[i], w)
}

func (r *absentReads) requests(isCheck bool) (requests []*flotillav1.Request) {
	for _, keys := range r.keys {
		part := &flotillav1.TxnPart{Shard: uint64(keys[0].shard), Since: keys[0].writeCount, Check: isCheck, Absent: true}
		for _, w := range keys {
			part.Ops = append(part.Ops, newGetVersion(w.key))
		}
		txn := &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{part}}
		requests = append(requests, &flotillav1.Request{Shard: part.Shard, Txn: txn})
	}
	return requests
}

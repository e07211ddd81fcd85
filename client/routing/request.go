package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// kind is what a request does. It decides what a lost answer means.
type kind uint8

const (
	kindRead    kind = iota
	kindWrite        // numbered; may have had an effect if its answer is lost
	kindOutcome      // asks about a number, closes it or resolves it; safe to repeat
)

func kindOf(q *flotillav1.Request) kind {
	if q.GetOutcome() != nil || q.GetTxn() != nil { // nodes send Resolve and Ask to each other
		return kindOutcome
	}
	if len(q.GetPrograms()) == 0 && onlyReads(q.GetOps()) && onlyReads(q.GetOtherwise()) {
		return kindRead
	}
	return kindWrite
}

func onlyReads(ops []*flotillav1.Op) bool {
	return !slices.ContainsFunc(ops, wire.Writes)
}

// runs reports whether a request has Redis commands.
func runs(q *flotillav1.Request) bool { return len(q.GetOps()) > 0 && q.GetOps()[0].GetRun() != nil }

// home is the shard under whose number a request with Redis commands runs: one in the group with the highest
// ID among those of its keys. The leader of that group commits the changes in all groups. If a group with a higher ID
// has lately run other commands on such keys, it runs these too.
// across says that the keys are in several groups.
func (r *Router) home(now time.Time, q *flotillav1.Request) (home shardmap.ShardID, across, ok bool) {
	shards, found := len(r.routes.owners), false
	see := func(key []byte) {
		s := shardmap.Shard(key, shards)
		across = across || found && r.routes.owner(s) != r.routes.owner(home)
		if !found || r.routes.owner(s) > r.routes.owner(home) {
			home, found = s, true
		}
	}
	for _, c := range q.GetCompares() {
		see(c.GetKey())
	}
	for _, op := range q.GetOps() {
		for key := range keyname.Of(op.GetRun()) {
			see(key)
		}
	}
	if !found {
		home = shardmap.ShardID(q.GetShard())
	}
	if across && kindOf(q) == kindWrite {
		if last, known := r.homes.Find(firstKey(q), now); known && r.routes.owner(last) > r.routes.owner(home) {
			home = last
		}
	}
	return home, across, uint64(home) < uint64(shards)
}

// firstKey is the first key of a request with Redis commands, nil if it names none.
func firstKey(q *flotillav1.Request) []byte {
	for _, op := range q.GetOps() {
		for key := range keyname.Of(op.GetRun()) {
			return key
		}
	}
	return nil
}

func opsBytes(ops []*flotillav1.Op) (sum int) {
	for _, op := range ops {
		sum += wire.Bytes(op)
	}
	return sum
}

// appendShards adds the shards of the keys of a request's operations, and returns all in ascending order, each once. ok is
// false if there is a scan or a clear.
func appendShards(to []shardmap.ShardID, q *flotillav1.Request, shards int) (_ []shardmap.ShardID, ok bool) {
	ok = true
	for _, op := range q.GetOps() {
		if run := op.GetRun(); run != nil {
			for key := range keyname.Of(run) {
				to = append(to, shardmap.Shard(key, shards))
			}
			continue
		}
		key, keyed := wire.Key(op)
		to, ok = append(to, shardmap.Shard(key, shards)), ok && keyed
	}
	slices.Sort(to)
	return slices.Compact(to), ok
}

// shardOf is the shard of all keys in a request. If the request names no key, it is
// the request's own Shard. ok is false if the keys are in different shards or the
// shard does not exist.
func shardOf(q *flotillav1.Request, shards int) (id shardmap.ShardID, ok bool) {
	var found, split bool
	see := func(key []byte) {
		s := shardmap.Shard(key, shards)
		if found && s != id {
			split = true
		}
		id, found = s, true
	}
	for _, c := range q.GetCompares() {
		see(c.GetKey())
	}
	for _, ops := range [2][]*flotillav1.Op{q.GetOps(), q.GetOtherwise()} {
		for _, op := range ops {
			if key, ok := wire.Key(op); ok {
				see(key)
			}
		}
	}
	if !found {
		id = shardmap.ShardID(q.GetShard())
	}
	return id, !split && uint64(id) < uint64(shards)
}

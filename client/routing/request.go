package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// kind is what a request does. It decides what a lost response means.
type kind uint8

const (
	kindRead kind = iota
	// kindWrite requests are numbered. If the response is lost, they may have had an effect.
	kindWrite
	// kindOutcome requests query, close or resolve a number. They are idempotent.
	kindOutcome
)

func kindOf(q *flotillav1.Request) kind {
	// A submitted Txn is a Resolve or an Ask, which nodes send to each other.
	if q.GetOutcome() != nil || q.GetTxn() != nil {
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

// hasRedisCommands reports whether a request consists of Run operations.
func hasRedisCommands(q *flotillav1.Request) bool {
	return len(q.GetOps()) > 0 && q.GetOps()[0].GetRun() != nil
}

// home returns the shard in which a request with Redis commands is numbered and run. It picks a shard of the group with
// the highest ID among the owners of the keys. That group's leader commits the changes in all groups. A write across
// groups goes to a group with an even higher ID if commands with the same first key were recently redirected there.
// spansGroups is true if the keys are in several groups. ok is false if the shard does not exist.
func (r *Router) home(now time.Time, q *flotillav1.Request) (home shardmap.ShardID, spansGroups, ok bool) {
	shards := len(r.routes.owners)
	found := false
	visit := func(key []byte) {
		s := shardmap.Shard(key, shards)
		spansGroups = spansGroups || found && r.routes.owner(s) != r.routes.owner(home)
		if !found || r.routes.owner(s) > r.routes.owner(home) {
			home = s
			found = true
		}
	}
	for _, c := range q.GetCompares() {
		visit(c.GetKey())
	}
	for _, op := range q.GetOps() {
		for key := range keyname.Of(op.GetRun()) {
			visit(key)
		}
	}
	if !found {
		home = shardmap.ShardID(q.GetShard())
	}
	if spansGroups && kindOf(q) == kindWrite {
		if last, known := r.homes.Find(firstKey(q), now); known && r.routes.owner(last) > r.routes.owner(home) {
			home = last
		}
	}
	return home, spansGroups, uint64(home) < uint64(shards)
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
func appendShards(dst []shardmap.ShardID, q *flotillav1.Request, shards int) (_ []shardmap.ShardID, ok bool) {
	ok = true
	for _, op := range q.GetOps() {
		if run := op.GetRun(); run != nil {
			for key := range keyname.Of(run) {
				dst = append(dst, shardmap.Shard(key, shards))
			}
			continue
		}
		key, hasKey := wire.Key(op)
		dst = append(dst, shardmap.Shard(key, shards))
		ok = ok && hasKey
	}
	slices.Sort(dst)
	return slices.Compact(dst), ok
}

// shardOf is the shard of all keys in a request. If the request names no key, it is
// the request's own Shard. ok is false if the keys are in different shards or the
// shard does not exist.
func shardOf(q *flotillav1.Request, shards int) (id shardmap.ShardID, ok bool) {
	var found, split bool
	visit := func(key []byte) {
		s := shardmap.Shard(key, shards)
		if found && s != id {
			split = true
		}
		id = s
		found = true
	}
	for _, c := range q.GetCompares() {
		visit(c.GetKey())
	}
	for _, ops := range [2][]*flotillav1.Op{q.GetOps(), q.GetOtherwise()} {
		for _, op := range ops {
			if key, ok := wire.Key(op); ok {
				visit(key)
			}
		}
	}
	if !found {
		id = shardmap.ShardID(q.GetShard())
	}
	return id, !split && uint64(id) < uint64(shards)
}

package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// kind is what a request does, which decides what a lost response means. The router finds a request's kind and its shard
// with the functions of this file, before it sends anything.
type kind uint8

const (
	kindRead kind = iota
	// kindWrite requests are numbered. If the response is lost, they may have had an effect.
	kindWrite
	// kindOutcome requests query the outcome of a write, close its sequence number, or end a transaction. They are
	// idempotent.
	kindOutcome
)

func kindOf(q *flotillav1.Request) kind {
	// A Txn that a caller submits is one of the idempotent steps that nodes send to each other (Resolve, Ask or Lift), or a
	// Read that needs the leader.
	if q.GetOutcome() != nil || q.GetTxn() != nil {
		return kindOutcome
	}
	if len(q.GetPrograms()) == 0 && onlyReads(q.GetOps()) && onlyReads(q.GetOtherwise()) {
		return kindRead
	}
	return kindWrite
}

func onlyReads(ops []*flotillav1.Op) bool {
	return !slices.ContainsFunc(ops, wire.IsWrite)
}

// hasRedisCommands reports whether a request consists of Run operations.
func hasRedisCommands(q *flotillav1.Request) bool {
	return len(q.GetOps()) > 0 && q.GetOps()[0].GetRun() != nil
}

// homeShard returns the shard in which a request with Redis commands gets its sequence number and runs. Among the
// groups that own the keys, it picks the one with the highest ID, whose leader commits the changes in all groups.
//
// There are two exceptions. If commands with the same first key were recently redirected to a group with an even higher ID,
// a write across groups goes there. And a script that is first tried as a read (a trial) goes to the group of its first key,
// which it is most likely to need first.
//
// spansGroups is true if the keys are in several groups. ok is false if the shard does not exist.
func (r *Router) homeShard(now time.Time, q *flotillav1.Request) (home shardmap.ShardID, spansGroups, ok bool) {
	sharding := r.routes.sharding()
	hasKey := false
	visit := func(s shardmap.ShardID) {
		if !spansGroups && hasKey {
			spansGroups = r.routes.owner(s) != r.routes.owner(home)
		}
		if !hasKey || r.routes.owner(s) > r.routes.owner(home) {
			home = s
			hasKey = true
		}
	}
	for _, c := range q.GetCompares() {
		visit(wire.CompareShard(c, sharding))
	}
	for _, op := range q.GetOps() {
		for key := range keyname.CommandKeys(op.GetRun()) {
			visit(sharding.Shard(key))
		}
	}
	if !hasKey {
		home = shardmap.ShardID(q.GetShard())
	}
	if spansGroups && kindOf(q) == kindWrite {
		if redirectShard, isKnown := r.homes.redirects.Find(firstKey(q), now); isKnown && r.routes.owner(redirectShard) > r.routes.owner(home) {
			home = redirectShard
		}
	}
	if spansGroups && isTrial(q.GetOps()[0]) && kindOf(q) != kindWrite {
		if key := firstKey(q); key != nil {
			home = sharding.Shard(key)
		}
	}
	return home, spansGroups, uint64(home) < uint64(sharding.Shards)
}

// firstKey is the first key of a request with Redis commands, nil if it names none.
func firstKey(q *flotillav1.Request) []byte {
	for _, op := range q.GetOps() {
		for key := range keyname.CommandKeys(op.GetRun()) {
			return key
		}
	}
	return nil
}

func opsBytes(ops []*flotillav1.Op) (sum int) {
	for _, op := range ops {
		sum += wire.OpBytes(op)
	}
	return sum
}

// appendShards appends to dst the shards that a request's operations use, and returns dst sorted and without
// duplicates. ok is false if there is a scan or a clear.
func appendShards(dst []shardmap.ShardID, q *flotillav1.Request, sharding shardmap.Sharding) (_ []shardmap.ShardID, ok bool) {
	ok = true
	for _, op := range q.GetOps() {
		if run := op.GetRun(); run != nil {
			for key := range keyname.CommandKeys(run) {
				dst = append(dst, sharding.Shard(key))
			}
			continue
		}
		key, hasKey := wire.OpKey(op)
		dst = append(dst, sharding.Shard(key))
		ok = ok && hasKey
	}
	slices.Sort(dst)
	return slices.Compact(dst), ok
}

// shardOf is the shard of all keys in a request. If the request names no key, it is
// the request's own Shard. ok is false if the keys are in different shards or the
// shard does not exist.
func shardOf(q *flotillav1.Request, sharding shardmap.Sharding) (id shardmap.ShardID, ok bool) {
	var hasKey, spansShards bool
	visit := func(s shardmap.ShardID) {
		if hasKey && s != id {
			spansShards = true
		}
		id = s
		hasKey = true
	}
	for _, c := range q.GetCompares() {
		visit(wire.CompareShard(c, sharding))
	}
	for _, ops := range [2][]*flotillav1.Op{q.GetOps(), q.GetOtherwise()} {
		for _, op := range ops {
			if key, ok := wire.OpKey(op); ok {
				visit(sharding.Shard(key))
			}
		}
	}
	if !hasKey {
		id = shardmap.ShardID(q.GetShard())
	}
	return id, !spansShards && uint64(id) < uint64(sharding.Shards)
}

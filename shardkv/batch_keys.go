package shardkv

import (
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/integrity"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// batchKeys reads keys for a batch of Redis commands (programs) that the leader runs in memory. A key of the batch's own
// group comes from its replica. A key of another group comes from the node's cache, or else from a local replica of that
// group. Both may be stale, which the commit detects. If neither can be used, the key must be fetched from its group.
type batchKeys struct {
	server *Server
	batch  *batchRun
	now    int64
	// reader reads the replica of the batch's group.
	reader statestore.Reader
	// basis records the applied index and the expiry times on which the results of the batch's reads depend.
	basis machine.Basis
	// key is a reusable buffer for the key under which a name is stored.
	key []byte
}

var _ batches.Keys = (*batchKeys)(nil)

// Shard implements batches.Keys.
func (x *batchKeys) Shard(key []byte) shardmap.ShardID { return x.server.shardOf(key) }

// Serves implements batches.Keys.
func (x *batchKeys) Serves(shard shardmap.ShardID) bool {
	return x.batch.group.machine.owned.serves(shard)
}

// IsInHigherGroup implements batches.Keys.
func (x *batchKeys) IsInHigherGroup(shard shardmap.ShardID) bool {
	return x.server.owner(shard) > x.batch.group.id
}

// Level implements batches.Keys.
func (x *batchKeys) Level() uint32 { return x.batch.group.machine.level.Load() }

// Read implements batches.Keys.
func (x *batchKeys) Read(name []byte) (stored keyspace.Stored, origin batches.ReadOutcome, err error) {
	g, shard := x.batch.group, x.Shard(name)
	shardState, _, _, known := g.machine.owned.current(shard)
	if !known || !shardState.state.Serves() {
		if stored, known := x.cached(name); known {
			return stored, batches.KeyRead, nil
		}
		_, isKeyFetched := x.batch.Fetched[string(keyname.Owner(name))]
		g, shardState = x.localReplicaFor(shard)
		isPageOfFetchedKey := isKeyFetched && keyname.IsPage(name)
		if g == nil || isPageOfFetchedKey {
			// There is no usable local replica, or the name is a page of a large value whose main record was fetched
			// from the other group. In the second case the local page may be older than that record.
			return keyspace.Stored{}, batches.KeyNeedsFetch, nil
		}
	}
	if shardState.quarantined {
		// The commit would be refused too, but a program that fails has none, and its error may show the value.
		return keyspace.Stored{}, batches.KeyQuarantined, nil
	}
	if !x.batch.lock(name) {
		return keyspace.Stored{}, batches.KeyBusy, nil
	}
	get := x.reader.Get
	if g != x.batch.group {
		get = g.replica.Get
	}
	x.key = machine.AppendValueKey(x.key[:0], shard, shardState.incarnation, name)
	value, exists, err := get(x.key)
	if err != nil || !exists {
		return keyspace.Stored{}, batches.KeyRead, err
	}
	record, err := machine.DecodeRecord(value)
	x.basis.NoteRead(&record, x.now)
	if err != nil {
		return keyspace.Stored{}, batches.KeyRead, err
	}
	if record.Expires != 0 && record.Expires <= x.now {
		return keyspace.Stored{}, batches.KeyRead, nil
	}
	return integrity.StoredOf(record), batches.KeyRead, nil
}

// cached returns a key of another group from the cache of this node's recent batches.
func (x *batchKeys) cached(key []byte) (stored keyspace.Stored, known bool) {
	if shard := x.Shard(key); x.groupForStaleReads(shard) == 0 || x.batch.CaughtUpShards[shard] {
		return keyspace.Stored{}, false
	}
	stored, known = x.server.remoteKeyCache.Get(string(key), x.now)
	known = known && x.batch.lock(key)
	if known {
		x.batch.Fetched[string(key)] = stored
	}
	return stored, known
}

// groupForStaleReads returns the group of a shard if the batch may use this node's possibly
// stale knowledge of its keys, and 0 otherwise. A group with a higher ID does not qualify, because a
// program must run in the group with the highest ID among those of its keys.
func (x *batchKeys) groupForStaleReads(shard shardmap.ShardID) raft.GroupID {
	if owner := x.server.owner(shard); x.batch.Fetched != nil && !x.batch.NeedsSnapshot && owner < x.batch.group.id {
		return owner
	}
	return 0
}

// localReadPause is how long batches avoid local replicas of other groups after a batch that crosses groups has failed
// to commit. That gives the replicas time to catch up.
const localReadPause = 50 * time.Millisecond

// localReplicaFor returns this node's replica of the other group that serves a shard, or nil if
// the batch cannot use it. The replica may lag by some milliseconds, so it is used only for keys that a
// program finds while it runs, which the client is unlikely to have just written. The keys in the program's
// arguments are fetched. Only a replica that has caught up for an import is used for all keys. For a guess, any will do.
func (x *batchKeys) localReplicaFor(shard shardmap.ShardID) (*group, ownedShard) {
	id, isCaughtUp := x.groupForStaleReads(shard), x.batch.CaughtUpShards[shard]
	if x.batch.MayGuess {
		id, isCaughtUp = x.server.owner(shard), true
	}
	g := x.server.group(id)
	if g != nil && (isCaughtUp || x.server.now().UnixNano() > x.server.localReadsPausedUntil.Load()) {
		shardState, locked, _, known := g.machine.owned.current(shard)
		if known && (isCaughtUp || !locked) && shardState.state.Serves() {
			return g, shardState
		}
	}
	return nil, ownedShard{}
}

// programTime returns the time at which programs run. No entry proposed from now on has an
// earlier time, unless the leader changes.
func (g *group) programTime() int64 {
	groupTime, clock := g.machine.owned.groupTime(), g.host().GroupClock(g.id)
	if clock != 0 && machine.IsTimeAhead(g.machine.level.Load(), groupTime, clock) && !g.machine.isExpiringAheadOfClock(clock) {
		return clock // The next entry will set the group's time back.
	}
	return max(groupTime, clock)
}

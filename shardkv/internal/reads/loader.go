package reads

import (
	"cmp"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/integrity"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// pageMemoryFactor is the extra memory that a page takes if a program keeps all its elements, as a multiple of the
// page's size. It is charged like values that are read, so that a command on a huge collection fails before the node
// runs out of memory.
const pageMemoryFactor = 3

// loader reads keys from the store for a read-only program (Redis commands or a script). A key may have an obstacle: it is
// locked, or its shard is in quarantine or not served here. The loader then reports it as unknown, and the program runs on.
type loader struct {
	source   *Source
	sharding shardmap.Sharding
	passes   passing
	space    *keyspace.Space
	// pagesLeft is how many pages of collections the program may still read.
	pagesLeft int
	// refusesExpired makes a key unknown if it or one of its fields has expired only by the clock.
	refusesExpired bool
	// get names the key that is being opened.
	get [1]machine.Op

	// earliestExpiry is the earliest expiry of a key or field that was read, or 0 if none expires.
	earliestExpiry int64
	// obstacle is the first shard that the group does not serve, or else the last lock or quarantine in the way.
	obstacle Outcome
	// passedLock is set if the program has passed a newer lock.
	passedLock *machine.Intent
}

func (s *Source) newLoader(passes passing) *loader {
	return &loader{source: s, sharding: s.replica.Sharding(), passes: passes, pagesLeft: math.MaxInt, get: [1]machine.Op{{Kind: machine.OpGet}}}
}

func (l *loader) attach(env *batches.Env) {
	env.Level = l.source.state.Level
	l.space = env.Space
}

func (l *loader) open(name []byte) (openCopy, Outcome) {
	l.get[0].Key = name
	c, o := l.source.open(l.sharding.Shard(name), &machine.Query{Ops: l.get[:]}, l.passes)
	if o.Kind != noObstacle && l.obstacle.Kind != notServed {
		l.obstacle = o
	}
	l.passedLock = cmp.Or(l.passedLock, c.passedLock)
	return c, o
}

// Load implements keyspace.Source.
func (l *loader) Load(name []byte) (keyspace.Stored, bool, error) {
	if !batches.IsKey(name) {
		return keyspace.Stored{}, true, nil
	}
	if keyname.IsPage(name) {
		l.pagesLeft--
	}
	if l.pagesLeft < 0 {
		return keyspace.Stored{}, false, nil
	}
	c, o := l.open(name)
	if o.Kind != noObstacle {
		return keyspace.Stored{}, false, o.Err
	}
	r, exists, err := machine.ReadKey(l.source.view, c.Shard, c.Incarnation, name)
	// Package keyspace hides a hash whose fields have all expired, but keeps its version for WATCH.
	if hasExpired := r.Expires != 0 && r.Expires <= c.time; !exists || hasExpired {
		return keyspace.Stored{}, true, err
	}
	if keyspace.Kind(r.Type) == keyspace.KindPage {
		l.space.Work(pageMemoryFactor * len(r.Value))
	}
	end := r.Expires
	for _, fieldExpiry := range [...]int64{r.FieldsDue(), machine.EndOf(&r)} {
		if fieldExpiry > c.time {
			end = machine.EarlierExpiry(end, fieldExpiry)
		}
	}
	l.earliestExpiry = machine.EarlierExpiry(l.earliestExpiry, end)
	return integrity.StoredOf(r), !l.refusesExpired || !l.source.hasPassed(end), nil
}

package commands

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// Value returns the whole value of a key, of any size, as DUMP has it at a time in unix ms. name is the stored name.
// The key must not be a virtual etcd. exists is false also if all its fields have expired.
func Value(source keyspace.Source, name []byte, now int64) (v rdb.Value, exists bool, err error) {
	space := keyspace.New(source, now)
	space.AllowLargeStrings()
	space.LiftLimits()
	k := space.Stored(name)
	if exists = k.Exists(); exists {
		v = valueOf(space, k)
	}
	if err = space.Err(); err == nil && space.Stopped() {
		err = errors.New("a part of its value is missing")
	}
	return v, exists, err
}

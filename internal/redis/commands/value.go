package commands

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// ReadValue reads the complete value of a key, of any size, as DUMP would see it at the time now, which is in unix ms. name
// is the stored name. The key must not be a virtual etcd. A hash whose fields have all expired counts as absent.
func ReadValue(source keyspace.Source, name []byte, now int64) (v rdb.Value, exists bool, err error) {
	space := keyspace.New(source, now)
	space.LiftLimits()
	k := space.Stored(name)
	exists = k.Exists()
	if exists {
		v = valueOf(space, k)
	}
	err = space.Err()
	if err == nil && space.Stopped() {
		err = errors.New("a part of its value is missing")
	}
	return v, exists, err
}

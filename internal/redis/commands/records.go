package commands

import (
	"errors"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/rdb"
)

// ToRecords converts a value of any size to the records that a cluster stores: the key's own record, and its pages. name
// is the stored name. It returns no records if the key, or all of its fields, have expired by the time now, which is in
// unix ms. The records may share memory with v. It returns an error if the value cannot be stored.
func ToRecords(name []byte, v rdb.Value, expires, now int64) ([]keyspace.Change, error) {
	if expires != 0 && expires <= now {
		return nil, nil
	}
	space := keyspace.New(keyspace.EmptySource{}, now)
	space.LiftLimits()
	k := space.Stored(name)
	switch {
	case v.Kind == keyspace.KindString && len(v.Items[0]) > k.BytesMax():
		return nil, fmt.Errorf("the string has more than %d MiB", k.BytesMax()>>20)
	case len(v.Expiries) > 0 && !k.FieldsMayExpire():
		return nil, errors.New("the name of the hash is too long for fields that expire")
	}
	setValue(space, k, v)
	k.Expire(expires)
	records := slices.DeleteFunc(space.Changes(), func(c keyspace.Change) bool { return c.Deleted })
	if slices.ContainsFunc(records, func(c keyspace.Change) bool { return len(c.Body) > limits.ValueBytesMax }) {
		return nil, fmt.Errorf("it is too large: an element has at most %d MiB, and a key with a very long name %d MiB",
			limits.ElementBytesMax>>20, limits.ValueBytesMax>>20)
	}
	return records, nil
}

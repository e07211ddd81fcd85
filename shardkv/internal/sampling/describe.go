package sampling

import (
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Value describes the value of a key.
type Value struct {
	Kind keyspace.Kind
	// Bytes includes the data in the value's pages.
	Bytes int
	// Elements is 0 unless the value is a collection.
	Elements     int
	isCollection bool
}

// Length returns the elements of a collection, or the bytes of any other value.
func (v Value) Length() int {
	if v.isCollection {
		return v.Elements
	}
	return v.Bytes
}

// Describe describes a value from the record of its key alone.
func Describe(storedName []byte, record machine.Record) Value {
	key := keyspace.New(oneRecord(record), 0).Stored(storedName)
	v := Value{Kind: key.Kind(), Bytes: key.Size(), isCollection: true}
	switch v.Kind {
	case keyspace.KindHash:
		v.Elements = key.Hash().Len()
	case keyspace.KindList:
		v.Elements = key.List().Len()
	case keyspace.KindSet:
		v.Elements = key.Set().Len()
	case keyspace.KindZSet:
		v.Elements = key.ZSet().Len()
	case keyspace.KindStream:
		v.Elements = key.Stream().Len()
	default:
		v.isCollection = false
	}
	return v
}

// oneRecord is a source that has the same record for each key.
type oneRecord machine.Record

// Load implements keyspace.Source.
func (r oneRecord) Load([]byte) (keyspace.Stored, bool, error) {
	return keyspace.Stored{Version: r.Version, Kind: keyspace.Kind(r.Type), Body: r.Value}, true, nil
}

// mayHavePages reports whether a record has a format with pages. A small or sparse value may still have none.
func mayHavePages(record machine.Record) bool {
	return keyspace.Kind(record.Type)&keyspace.FlagLarge != 0
}

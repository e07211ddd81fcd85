// Package presence recognizes the keys that stand for a running program:
//
//   - the place of a holder or waiter in the queue of a named lock; see package lockqueue
//   - the entry and the report of a worker of client/partition, and the history of their failures; see
//     internal/partitions/store
//
// Only that program may create such a key, and others conclude from its absence that the program has ended. So a restore
// into a cluster that serves must not bring it back. The command leaves these keys out, and nodes drop those that the
// command of an earlier release sends.
package presence

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
)

// Is reports whether a key stands for a running program, given its stored name and its expiry, which is 0 if it has none.
func Is(name []byte, expiry int64) bool {
	_, key := keyname.Split(name)
	if expiry != 0 && lockqueue.IsKey(key) {
		return true
	}
	_, rest := cutSet(key)
	return bytes.HasPrefix(rest, []byte("}/table/worker/")) || bytes.HasPrefix(rest, []byte("}/state/worker/")) ||
		string(rest) == "}/state/failures"
}

// Set is a set of client/partition.
type Set struct {
	Database int
	Name     string
}

// SetOfData returns the set whose workers load the key with a stored name. ok is false unless the key has the prefix of a
// partition's data.
func SetOfData(name []byte) (_ Set, ok bool) {
	database, key := keyname.Split(name)
	set, rest := cutSet(key)
	rest, hasPartition := bytes.CutPrefix(rest, []byte("/"))
	if !hasPartition || !bytes.HasPrefix(bytes.TrimLeft(rest, "0123456789"), []byte("}/data/")) {
		return Set{}, false
	}
	return Set{Database: database, Name: string(set)}, true
}

// LeasePrefix returns the common prefix of the stored names of the workers' leases. They are all in one shard.
func (s Set) LeasePrefix() []byte {
	return keyname.InDatabase(s.Database, []byte(s.Name+"/{"+s.Name+"}/lease/"))
}

// cutSet splits a key that begins with SET/{SET. Both results are nil for any other key.
func cutSet(key []byte) (set, rest []byte) {
	set, rest, _ = bytes.Cut(key, []byte("/{"))
	rest, isRepeated := bytes.CutPrefix(rest, set)
	if !isRepeated || len(set) == 0 || bytes.ContainsAny(set, "/{}") {
		return nil, nil
	}
	return set, rest
}

package keyspace

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Lister is a Source that can list keys.
type Lister interface {
	// List returns the stored names of all keys with a prefix, as of some time after the program was sent. known is
	// false if the source has not listed them yet.
	List(prefix []byte) (names [][]byte, known bool)
}

// Keys returns the keys in the selected database that have the prefix, satisfy the function matches, and are shown by
// the guard. They are in no particular order. It may miss a key that another client creates concurrently. A concurrent
// deletion is detected at commit, because the results depend on the existence of each returned key.
func (s *Space) Keys(prefix []byte, matches func(name []byte) bool) []*Key {
	return s.list(keyname.InDatabase(s.db, prefix), func(name []byte) bool {
		return matches(name) && (s.guard == nil || s.guard.Shows(keyname.InDatabase(s.db, name)))
	})
}

// Clear deletes all keys of the selected database, or of all databases.
func (s *Space) Clear(allDatabases bool) { s.Flush(allDatabases, false /* keepVirtualEtcds */) }

// Flush is like Clear, but if keepVirtualEtcds is true, it keeps the keys that hold the data of the etcd port (the
// virtual etcds).
func (s *Space) Flush(allDatabases, keepVirtualEtcds bool) {
	prefixes := [][]byte{keyname.InDatabase(s.db, nil)}
	if allDatabases {
		prefixes = [][]byte{nil, keyname.OtherDatabasesPrefix()}
	}
	for _, prefix := range prefixes {
		for _, k := range s.list(prefix, MatchAll) {
			if !keepVirtualEtcds || !bytes.HasPrefix(k.name, []byte(keyname.EtcdPrefix)) || k.Kind() != KindEtcd {
				k.Delete()
			}
		}
	}
}

// MatchAll matches all names.
func MatchAll([]byte) bool { return true }

// list returns the keys whose stored name has a prefix, and whose name within its database satisfies the function
// matches.
func (s *Space) list(prefix []byte, matches func(name []byte) bool) (keys []*Key) {
	var listedNames [][]byte
	known := false
	if l, ok := s.source.(Lister); ok {
		listedNames, known = l.List(prefix)
	}
	if !known {
		s.unlistedPrefix = append([]byte{}, prefix...)
		return nil
	}
	seen := make(map[*Key]struct{}, len(listedNames))
	for _, name := range listedNames {
		if _, nameInDB := keyname.Split(name); !matches(nameInDB) {
			continue
		}
		k := s.Stored(name)
		seen[k] = struct{}{}
		if k.IsPresent() {
			keys = append(keys, k)
		}
		if s.Exhausted() {
			return nil
		}
	}
	// Add the keys that programs have created in this space.
	for _, k := range s.keysInOrder {
		isMatch := k.isLoaded && bytes.HasPrefix(k.name, prefix) && keyname.IsReserved(k.name) == keyname.IsReserved(prefix) && matches(k.Name())
		if _, isListed := seen[k]; !isListed && isMatch && k.IsPresent() {
			keys = append(keys, k)
		}
	}
	return keys
}

// Unlisted returns a stored-name prefix that the program needs to list, but the source has not listed yet. If it
// returns true, all results since the last Take are invalid.
func (s *Space) Unlisted() (prefix []byte, ok bool) { return s.unlistedPrefix, s.unlistedPrefix != nil }

package keyspace

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Lister is a Source that can tell which keys there are.
type Lister interface {
	// List returns the stored names of all keys with a prefix, as they were at some time since the program was sent.
	// If the source does not have them yet, known is false.
	List(prefix []byte) (names [][]byte, known bool)
}

// Keys returns the keys of the database that have a prefix and match, in no order, as far as the guard shows them. A key that another
// client creates while the program runs may be missing. Keys that are deleted meanwhile are not there: the results depend on each key.
func (s *Space) Keys(prefix []byte, matches func(name []byte) bool) []*Key {
	return s.list(keyname.In(s.db, prefix), func(name []byte) bool {
		return matches(name) && (s.guard == nil || s.guard.Shows(keyname.In(s.db, name)))
	})
}

// Clear deletes all keys of the database, or of all databases.
func (s *Space) Clear(all bool) { s.Flush(all, false) }

// Flush is Clear, but with spareEtcds the virtual etcds stay.
func (s *Space) Flush(all, spareEtcds bool) {
	prefixes := [][]byte{keyname.In(s.db, nil)}
	if all {
		prefixes = [][]byte{nil, keyname.OtherDatabases()}
	}
	for _, prefix := range prefixes {
		for _, k := range s.list(prefix, Any) {
			if !spareEtcds || !bytes.HasPrefix(k.name, []byte(keyname.Etcds)) || k.Kind() != KindEtcd {
				k.Delete()
			}
		}
	}
}

// Any matches all names.
func Any([]byte) bool { return true }

// list returns the keys whose stored name has a prefix, and whose name matches.
func (s *Space) list(prefix []byte, matches func(name []byte) bool) (keys []*Key) {
	var listed [][]byte
	known := false
	if l, can := s.source.(Lister); can {
		listed, known = l.List(prefix)
	}
	if !known {
		s.unlisted = append([]byte{}, prefix...)
		return nil
	}
	seen := make(map[*Key]struct{}, len(listed))
	for _, name := range listed {
		if _, plain := keyname.Split(name); !matches(plain) {
			continue
		}
		k := s.Stored(name)
		seen[k] = struct{}{}
		if k.isThere() {
			keys = append(keys, k)
		}
		if s.Exhausted() {
			return nil
		}
	}
	for _, k := range s.order { // what programs have created
		among := k.loaded && bytes.HasPrefix(k.name, prefix) && keyname.Reserved(k.name) == keyname.Reserved(prefix) && matches(k.Name())
		if _, is := seen[k]; !is && among && k.isThere() {
			keys = append(keys, k)
		}
	}
	return keys
}

// Unlisted returns a prefix of stored names of which the program needs the names of all keys, and the source does not have them yet.
// It returns false if there is none. Otherwise no results since the last Take count.
func (s *Space) Unlisted() (prefix []byte, any bool) { return s.unlisted, s.unlisted != nil }

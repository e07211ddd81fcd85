package keyspace

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
)

// Lister is a Source that can list keys, which KEYS, SCAN and FLUSHDB need in a transaction or script. If a listing is not
// loaded yet, Space.Unlisted asks for it, and the caller runs the commands again.
type Lister interface {
	// List returns the stored names of all keys with a prefix, as of some time after the program was sent. known is
	// false if the source has not listed them yet.
	List(prefix []byte) (names [][]byte, known bool)
}

// Step is one call of SCAN.
type Step struct {
	// Prefix is a stored name.
	Prefix string
	Cursor uint64
	Count  int
	// Guard is nil if all keys are shown. The cursor must not depend on other keys, or it would give their names away.
	Guard Guard
}

// NamePage is the result of a Step.
type NamePage struct {
	// Names holds stored names.
	Names [][]byte
	// Next is the cursor of the next step, or 0 at the end.
	Next uint64
	// IsFirst is true if the page begins a scan, or has all keys.
	IsFirst bool
}

// Pager is a Lister that can divide a listing into the pages of SCAN. It may also answer any step with all keys, because
// SCAN may return a key twice.
type Pager interface {
	// Page returns the page of a step. known is false if the source has not listed it yet.
	Page(Step) (_ NamePage, known bool)
}

// ScanKeys is like Space.Keys, for one step of SCAN. It also returns the next cursor.
func ScanKeys(s *Space, prefix []byte, cursor uint64, count int, matches func(name []byte) bool) (keys []*Key, next uint64) {
	pager, ok := s.source.(Pager)
	if !ok {
		return s.Keys(prefix, matches), 0
	}
	prefix = keyname.InDatabase(s.db, prefix)
	step := Step{Prefix: string(prefix), Cursor: cursor, Count: count, Guard: s.guard}
	page, known := pager.Page(step)
	if !known {
		s.unlistedPrefix = append([]byte{}, prefix...)
		s.unlistedStep = &step
		return nil, 0
	}
	return s.keysOf(page, prefix, s.shown(matches)), page.Next
}

// UnlistedStep returns the step for which Space.Unlisted is true, or nil if the program needs all keys of the prefix.
func UnlistedStep(s *Space) *Step { return s.unlistedStep }

// TrustListings says that the source's listings and keys are of one moment. The space then does not load a key just because
// it is listed, and the results do not depend on it.
func TrustListings(s *Space) { s.trustsListings = true }

// Keys returns the keys in the selected database that have the prefix, satisfy the function matches, and are shown by
// the guard. They are in no particular order. It misses keys that were created after the source's listing. The results
// depend on the existence of each returned key, except after TrustListings.
func (s *Space) Keys(prefix []byte, matches func(name []byte) bool) []*Key {
	return s.list(keyname.InDatabase(s.db, prefix), s.shown(matches))
}

// shown narrows a condition on names to the keys that the guard shows.
func (s *Space) shown(matches func(name []byte) bool) func(name []byte) bool {
	return func(name []byte) bool {
		return matches(name) && (s.guard == nil || s.guard.Shows(keyname.InDatabase(s.db, name)))
	}
}

// Flush deletes all keys of the selected database, or of all databases. It keeps the virtual etcds.
func (s *Space) Flush(allDatabases bool) {
	prefixes := [][]byte{keyname.InDatabase(s.db, nil)}
	if allDatabases {
		prefixes = [][]byte{nil, keyname.OtherDatabasesPrefix()}
	}
	for _, prefix := range prefixes {
		for _, k := range s.list(prefix, MatchAll) {
			if !k.isEtcd() {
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
		s.unlistedStep = nil
		return nil
	}
	return s.keysOf(NamePage{Names: listedNames, IsFirst: true}, prefix, matches)
}

// keysOf returns the keys of a page that exist and satisfy the function matches. The first page also gets those that the
// source cannot have listed, because programs have created them in this space.
func (s *Space) keysOf(page NamePage, prefix []byte, matches func(name []byte) bool) (keys []*Key) {
	seen := make(map[*Key]struct{}, len(page.Names))
	for _, name := range page.Names {
		if _, nameInDB := keyname.Split(name); !matches(nameInDB) {
			continue
		}
		k := s.Stored(name)
		seen[k] = struct{}{}
		if (s.trustsListings && !k.isLoaded) || k.IsPresent() {
			keys = append(keys, k)
		}
		if s.Exhausted() {
			return nil
		}
	}
	if !page.IsFirst {
		return keys
	}
	for _, k := range s.keysInOrder {
		if isChanged := k.changedEarlier || k.changeKind != unchanged; page.Next != 0 && !isChanged {
			continue // A later page has it.
		}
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

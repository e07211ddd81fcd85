package access

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// May reports whether any selector allows a use of a key, whatever the command is.
func (u *User) May(use catalog.Use, db int, name []byte) bool {
	for i := range u.Selectors {
		if s := &u.Selectors[i]; s.has(db) && s.hasKey(name, use) {
			return true
		}
	}
	return false
}

// MayStored is May for a name as it is stored. Only unrestricted users may use names that are not those of keys.
func (u *User) MayStored(use catalog.Use, stored []byte) bool {
	db, name := keyname.Split(stored)
	return u.unrestricted || !keyname.Hidden(stored) && u.May(use, db, name)
}

// ReadsDatabase reports whether the user may read all keys of a database.
func (u *User) ReadsDatabase(db int) bool {
	return slices.ContainsFunc(u.Selectors, func(s Selector) bool { return s.has(db) && s.hasPrefix(nil, catalog.Read) })
}

// ReadsAll reports whether the user may read all keys.
func (u *User) ReadsAll() bool {
	for db := range keyname.Databases {
		if !u.ReadsDatabase(db) {
			return false
		}
	}
	return true
}

// PermitCommand is Permit for a command without regard to databases and keys.
func (u *User) PermitCommand(e *catalog.Entry) *Refusal {
	if slices.ContainsFunc(u.Selectors, func(s Selector) bool { return s.commands.allowed.has(e) }) {
		return nil
	}
	return &Refusal{User: u.Name, Reason: ReasonCommand, Object: e.Name, suspended: u.suspended}
}

// PermitKey is Permit for an operation on a stored name. It counts as a command; nil means any.
func (u *User) PermitKey(as *catalog.Entry, use catalog.Use, stored []byte) *Refusal {
	db, name := keyname.Split(stored)
	hidden := keyname.Hidden(stored)
	return u.permitAs(as, use, db, name, func(s *Selector) bool { return !hidden && s.hasKey(name, use) })
}

// PermitPrefix is PermitKey for all keys of a database with a prefix.
func (u *User) PermitPrefix(as *catalog.Entry, use catalog.Use, db int, prefix []byte) *Refusal {
	return u.permitAs(as, use, db, prefix, func(s *Selector) bool { return s.hasPrefix(prefix, use) }).ofPrefix()
}

// PermitListing is PermitPrefix for an operation that leaves out the keys that the user may not read. It refuses only if there can
// be no others.
func (u *User) PermitListing(as *catalog.Entry, db int, prefix []byte) *Refusal {
	overlaps := func(p pattern) bool {
		return p.use&catalog.Read != 0 && (bytes.HasPrefix(prefix, p.prefix) || bytes.HasPrefix(p.prefix, prefix))
	}
	return u.permitAs(as, catalog.Read, db, prefix, func(s *Selector) bool { return slices.ContainsFunc(s.keys, overlaps) }).ofPrefix()
}

func (u *User) permitAs(as *catalog.Entry, use catalog.Use, db int, name []byte, has func(*Selector) bool) *Refusal {
	if u.unrestricted {
		return nil
	}
	reason := ReasonCommand
	for i := range u.Selectors {
		switch s := &u.Selectors[i]; {
		case as != nil && !s.commands.allowed.has(as):
		case !s.has(db):
			reason = max(reason, ReasonDatabase)
		case !has(s):
			reason = ReasonKey
		default:
			return nil
		}
	}
	r := &Refusal{User: u.Name, Reason: reason, Object: clip(name), use: use, suspended: u.suspended}
	switch reason {
	case ReasonCommand:
		r.Object = as.Name
	case ReasonDatabase:
		r.Object = strconv.Itoa(db)
	}
	return r
}

// NextReadable returns the first name from one on that a pattern for reading may match, as far as its prefix tells. It returns
// false if there is none in the database.
func (u *User) NextReadable(db int, from []byte) (next []byte, any bool) {
	for i := range u.Selectors {
		for _, p := range u.Selectors[i].keys {
			switch {
			case p.use&catalog.Read == 0 || !u.Selectors[i].has(db):
			case bytes.HasPrefix(from, p.prefix):
				return from, true
			case bytes.Compare(p.prefix, from) > 0 && (!any || bytes.Compare(p.prefix, next) < 0):
				next, any = p.prefix, true
			}
		}
	}
	return next, any
}

// OnlyKey returns the one key of database 0 with a prefix that the user may read with a command. It returns "" if the
// rules name none or several, or have a pattern that may match such keys.
func (u *User) OnlyKey(as *catalog.Entry, prefix string) (only string) {
	for i := range u.Selectors {
		s := &u.Selectors[i]
		if !s.commands.allowed.has(as) || !s.has(0) {
			continue
		}
		for _, p := range s.keys {
			literal, among := len(p.prefix) == len(p.text), bytes.HasPrefix(p.prefix, []byte(prefix))
			switch {
			case p.use&catalog.Read == 0, !among && (literal || !bytes.HasPrefix([]byte(prefix), p.prefix)):
			case !literal, only != "" && only != string(p.text):
				return ""
			default:
				only = string(p.text)
			}
		}
	}
	return only
}

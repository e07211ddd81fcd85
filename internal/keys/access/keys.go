package access

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// May reports whether any selector allows this use of a key, regardless of the command. If use is 0, any access to the
// key is enough.
func (u *User) May(use catalog.Use, db int, name []byte) bool {
	for i := range u.Selectors {
		if s := &u.Selectors[i]; s.allowsDatabase(db) && s.allowsKey(name, use) {
			return true
		}
	}
	return false
}

// MayStored is like May, but takes the key's stored name, which includes its database. Only unrestricted users may
// access hidden names, which Flotilla uses internally.
func (u *User) MayStored(use catalog.Use, storedName []byte) bool {
	db, name := keyname.Split(storedName)
	if u.unrestricted {
		return true
	}
	return !keyname.IsHidden(storedName) && u.May(use, db, name)
}

// ReadsDatabase reports whether the user may read all keys of a database.
func (u *User) ReadsDatabase(db int) bool { return u.ReadsPrefix(db, nil) }

// ReadsPrefix reports whether the user may read all keys of a database that have a prefix.
func (u *User) ReadsPrefix(db int, prefix []byte) bool {
	return slices.ContainsFunc(u.Selectors, func(s Selector) bool { return s.allowsDatabase(db) && s.allowsPrefix(prefix, catalog.Read) })
}

// ReadablePrefixes returns the literal prefixes of the patterns that let a user read keys of a database. Each key that
// the user may read there begins with one of them.
func ReadablePrefixes(u *User, db int) (prefixes [][]byte) {
	for i := range u.Selectors {
		for _, p := range u.Selectors[i].keys {
			if p.use&catalog.Read != 0 && u.Selectors[i].allowsDatabase(db) {
				prefixes = append(prefixes, p.prefix)
			}
		}
	}
	return prefixes
}

// ReadsAll reports whether the user may read all keys.
func (u *User) ReadsAll() bool {
	for db := range keyname.DatabaseCount {
		if !u.ReadsDatabase(db) {
			return false
		}
	}
	return true
}

// PermitCommand is like Permit, but checks only the command, and ignores databases and keys.
func (u *User) PermitCommand(e *catalog.Entry) *Refusal {
	if slices.ContainsFunc(u.Selectors, func(s Selector) bool { return s.commands.allowed.has(e) }) {
		return nil
	}
	return &Refusal{User: u.Name, Reason: ReasonCommand, Object: e.Name, suspended: u.suspended}
}

// PermitKey is like Permit for an operation on one key, given by its stored name. The user must also be allowed
// to run the given command. If command is nil, only the key is checked.
func (u *User) PermitKey(command *catalog.Entry, use catalog.Use, storedName []byte) *Refusal {
	db, name := keyname.Split(storedName)
	isHidden := keyname.IsHidden(storedName)
	return u.permitWithKeyCheck(command, use, db, name, func(s *Selector) bool { return !isHidden && s.allowsKey(name, use) })
}

// PermitPrefix is like PermitKey, but requires access to all keys in db that have the prefix.
func (u *User) PermitPrefix(command *catalog.Entry, use catalog.Use, db int, prefix []byte) *Refusal {
	return u.permitWithKeyCheck(command, use, db, prefix, func(s *Selector) bool { return s.allowsPrefix(prefix, use) }).markPrefix()
}

// PermitListing is like PermitPrefix, for an operation that filters out the keys that the user may not read. It is
// enough that some key with the prefix could be readable.
func (u *User) PermitListing(command *catalog.Entry, db int, prefix []byte) *Refusal {
	overlaps := func(p pattern) bool {
		return p.use&catalog.Read != 0 && (bytes.HasPrefix(prefix, p.prefix) || bytes.HasPrefix(p.prefix, prefix))
	}
	return u.permitWithKeyCheck(command, catalog.Read, db, prefix, func(s *Selector) bool { return slices.ContainsFunc(s.keys, overlaps) }).markPrefix()
}

// permitWithKeyCheck returns nil if one selector allows the command and the database, and satisfies allowsKey.
// Otherwise it returns the refusal of the selector that passed the most checks. The parameters use and name only
// describe the key in the refusal.
func (u *User) permitWithKeyCheck(command *catalog.Entry, use catalog.Use, db int, name []byte, allowsKey func(*Selector) bool) *Refusal {
	if u.unrestricted {
		return nil
	}
	reason := ReasonCommand
	for i := range u.Selectors {
		switch s := &u.Selectors[i]; {
		case command != nil && !s.commands.allowed.has(command):
		case !s.allowsDatabase(db):
			reason = max(reason, ReasonDatabase)
		case !allowsKey(s):
			reason = ReasonKey
		default:
			return nil
		}
	}
	r := &Refusal{User: u.Name, Reason: reason, Object: truncateName(name), use: use, suspended: u.suspended}
	switch reason {
	case ReasonCommand:
		r.Object = command.Name
	case ReasonDatabase:
		r.Object = strconv.Itoa(db)
	}
	return r
}

// NextReadable returns the smallest name that is not less than startName, and that the user might be allowed to
// read, judging by the literal prefixes of the key patterns. It returns false if the database has no such name.
func (u *User) NextReadable(db int, startName []byte) (next []byte, found bool) {
	for i := range u.Selectors {
		for _, p := range u.Selectors[i].keys {
			switch {
			case p.use&catalog.Read == 0 || !u.Selectors[i].allowsDatabase(db):
			case bytes.HasPrefix(startName, p.prefix):
				return startName, true
			case bytes.Compare(p.prefix, startName) > 0 && (!found || bytes.Compare(p.prefix, next) < 0):
				next = p.prefix
				found = true
			}
		}
	}
	return next, found
}

// ReadableEnd is the counterpart of NextReadable for descending order. It returns the lowest exclusive bound of the
// names below endName that the user might be allowed to read. It returns false if the database has no such name.
func (u *User) ReadableEnd(db int, endName []byte) (end []byte, found bool) {
	for i := range u.Selectors {
		for _, p := range u.Selectors[i].keys {
			switch {
			case p.use&catalog.Read == 0 || !u.Selectors[i].allowsDatabase(db), bytes.Compare(p.prefix, endName) >= 0:
			case bytes.HasPrefix(endName, p.prefix):
				return endName, true
			case bytes.Compare(endOfPrefix(p.prefix), end) > 0:
				end = endOfPrefix(p.prefix)
			}
		}
	}
	return end, end != nil
}

// endOfPrefix returns the lowest name above all names with the prefix, which must have a byte other than 0xff.
func endOfPrefix(prefix []byte) []byte {
	for prefix[len(prefix)-1] == 0xff {
		prefix = prefix[:len(prefix)-1]
	}
	end := bytes.Clone(prefix)
	end[len(end)-1]++
	return end
}

// OnlyKey returns the one key with the prefix that the user may read in database 0 with the given command. It returns
// "" if the rules name no such key or several, or if a wildcard pattern could match such keys.
func (u *User) OnlyKey(command *catalog.Entry, prefix string) (onlyKey string) {
	for i := range u.Selectors {
		s := &u.Selectors[i]
		if !s.commands.allowed.has(command) || !s.allowsDatabase(0) {
			continue
		}
		for _, p := range s.keys {
			isLiteral := len(p.prefix) == len(p.text)
			hasPrefix := bytes.HasPrefix(p.prefix, []byte(prefix))
			switch {
			case p.use&catalog.Read == 0, !hasPrefix && (isLiteral || !bytes.HasPrefix([]byte(prefix), p.prefix)):
			case !isLiteral, onlyKey != "" && onlyKey != string(p.text):
				return ""
			default:
				onlyKey = string(p.text)
			}
		}
	}
	return onlyKey
}

// Package clears describes a clear: who has deleted which range of keys, and when. Package clearlog records clears at the
// nodes, and the config group stores them as events.
package clears

import (
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// Kind says what a clear deletes. Its values are stored, and appear in JSON.
type Kind string

// The kinds of clears.
const (
	// All is the kind of FLUSHALL.
	All Kind = "all"
	// Database is the kind of FLUSHDB.
	Database Kind = "database"
	// Keys means the keys of a database that have a prefix, or lie in a range, or both.
	Keys Kind = "keys"
	// EtcdKeys means a range of keys in a virtual etcd.
	EtcdKeys Kind = "etcd-keys"
	// Etcd means a whole virtual etcd.
	Etcd Kind = "etcd"
	// Several stands for clears that came too fast to be recorded one by one.
	Several Kind = "several"
)

// Range is what a clear deletes. Its names are as the client has given them.
type Range struct {
	Kind     Kind
	Database uint64
	// Etcd is the name of a virtual etcd.
	Etcd string
	// Start is the lowest key, and End the lowest one after the range. Empty means no bound.
	Prefix, Start, End string
	// IsTruncated is true if one of the names was longer than NameBytesMax.
	IsTruncated bool
}

// Source is what the repetitions of a clear have in common.
type Source struct {
	// User and Host, the client's address without its port, are empty if they are unknown.
	User, Host string
	Range
}

// Clear is the record of a clear, or of several from one source. Times are in Unix milliseconds.
type Clear struct {
	Source
	// ID tells the clears of a source apart. It is 0 if the client has sent none.
	ID int64
	// Before is a time at which nothing was deleted yet.
	Before int64
	// Last is when the latest request arrived that may belong to a repetition, or 0.
	Last int64
}

// The config group applies these limits, so a change needs a feature level.
const (
	// NameBytesMax limits each name in a record.
	NameBytesMax = 256
	// GapMax is the longest pause, in milliseconds, between the requests of one clear that has no ID.
	GapMax = 30_000
)

// Flush returns the range of FLUSHALL or FLUSHDB.
func Flush(database int, allDatabases bool) Range {
	if allDatabases {
		return Range{Kind: All}
	}
	return Range{Kind: Database, Database: uint64(database)}
}

// StoredRange returns the range of a Clear operation, whose bounds are stored names.
func StoredRange(prefix, start, end []byte) Range {
	if len(prefix)+len(start)+len(end) == 0 {
		return Range{Kind: All}
	}
	db, prefix := keyname.Split(prefix)
	inDatabase := func(stored []byte) string {
		if boundDB, name := keyname.Split(stored); boundDB == db {
			return string(name)
		}
		return string(stored)
	}
	r := Range{Kind: Keys, Database: uint64(db), Prefix: string(prefix), Start: inDatabase(start), End: inDatabase(end)}
	if r.Start == "\x00" { // No key is lower.
		r.Start = ""
	}
	if r.Prefix+r.Start+r.End == "" {
		r.Kind = Database
	}
	return r
}

// Bounded returns a copy whose names are within their limits. It shares no memory with s.
func (s Source) Bounded() Source {
	cut := func(name string, bytesMax int) string { return strings.Clone(name[:min(len(name), bytesMax)]) }
	s.User = cut(strings.ToValidUTF8(s.User, "?"), limits.UserNameBytesMax)
	s.Host = cut(strings.ToValidUTF8(s.Host, "?"), NameBytesMax)
	s.Kind = Kind(cut(string(s.Kind), NameBytesMax))
	for _, name := range []*string{&s.Etcd, &s.Prefix, &s.Start, &s.End} {
		s.IsTruncated = s.IsTruncated || len(*name) > NameBytesMax
		*name = cut(*name, NameBytesMax)
	}
	return s
}

// IsWhole reports whether the range has all keys of a database or a virtual etcd.
func (r Range) IsWhole() bool { return r.Kind == All || r.Kind == Database || r.Kind == Etcd }

// Subject returns where the keys are, without any name.
func (r Range) Subject() string {
	switch r.Kind {
	case Database, Keys:
		return fmt.Sprintf("database %d", r.Database)
	case Etcd, EtcdKeys:
		return "virtual etcd"
	}
	return "cluster"
}

// Summary describes the range without any name.
func (r Range) Summary() string {
	switch r.Kind {
	case All:
		return "all keys of all databases"
	case Database:
		return "all keys"
	case Etcd:
		return "a whole etcd"
	case Several:
		return "more ranges of keys than can be listed"
	}
	return "a range of keys"
}

// Names lists the names of the range, or returns "" if it has none. It quotes them, so that support bundles omit them.
func (r Range) Names() string {
	var parts []string
	for _, part := range [][2]string{{"etcd", r.Etcd}, {"prefix", r.Prefix}, {"from", r.Start}, {"before", r.End}} {
		if part[1] != "" {
			parts = append(parts, fmt.Sprintf("%s %q", part[0], part[1]))
		}
	}
	if r.IsTruncated && len(parts) > 0 {
		parts = append(parts, "truncated")
	}
	return strings.Join(parts, ", ")
}

// TimeText formats a time for flotilla backup restore --at.
func TimeText(unixMilli int64) string {
	return time.UnixMilli(unixMilli).UTC().Format("2006-01-02T15:04:05.000Z")
}

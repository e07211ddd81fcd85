// Package keyname builds and parses the reserved key names, which clients cannot use.
//
// All of them begin with the same 8 bytes, and the server refuses such names from clients:
//
//	prefix 'd' database name                 a key in one of the databases 1 to 15
//	prefix 'p' owner end collection number   a page of a large collection, or a receipt; see package keyspace
//	prefix 'r' owner end collection          says that the pages of a deleted collection are to be removed
//
// The owner is the key that holds the collection. It is escaped so that it never contains the terminator 00 01, which
// makes pages sort in the order of their owners. A page is in the shard of its owner.
package keyname

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"iter"
)

const (
	prefix = "\xff\xfeflot\x00\xff"
	// after is the lowest name above all names with the prefix.
	after = "\xff\xfeflot\x01"

	database = 'd'
	page     = 'p'
	rest     = 'r'

	headBytes       = len(prefix) + 1
	collectionBytes = 8
	numberBytes     = 4
)

// end terminates an encoded owner. Each zero byte within the owner is followed by the byte escaped.
const (
	end     = "\x00\x01"
	escaped = 0xff
)

// More is the number of bytes that a page name adds to its owner's name, not counting escapes.
const More = headBytes + len(end) + collectionBytes + numberBytes

// Reserved reports whether clients cannot choose the name.
func Reserved(name []byte) bool {
	return len(name) >= len(prefix) && string(name[:len(prefix)]) == prefix
}

// Span is the range of all reserved names.
func Span() (from, to []byte) { return []byte(prefix), []byte(after) }

// Pages is the range of all pages.
func Pages() (from, to []byte) { return head(page, 0), append([]byte(prefix), page+1) }

// Rests is the range of all names that Rest returns.
func Rests() (from, to []byte) { return head(rest, 0), append([]byte(prefix), rest+1) }

func head(kind byte, room int) []byte {
	return append(append(make([]byte, 0, headBytes+room), prefix...), kind)
}

func is(name []byte, kind byte) bool {
	return len(name) > headBytes && Reserved(name) && name[len(prefix)] == kind
}

// Hidden reports whether a stored name is internal, so that no client may see it.
func Hidden(name []byte) bool {
	if is(name, database) {
		db, plain := Split(name)
		return db == 0 || db >= Databases || Reserved(plain)
	}
	return Reserved(name)
}

// Page is the name of a page.
func Page(owner []byte, collection uint64, number uint32) []byte {
	b := appendOwner(head(page, len(owner)+More), owner)
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(b, collection), number)
}

// Receipt returns the name of the record that keeps a command from running twice. It is a page name whose collection
// and number are a hash of the command's ID.
func Receipt(owner, id []byte) []byte {
	sum := sha256.Sum256(id)
	return Page(owner, binary.BigEndian.Uint64(sum[:]), binary.BigEndian.Uint32(sum[collectionBytes:]))
}

// ownerMax limits the length of keys that can own pages. Escaping can make a page name twice as long.
const ownerMax = 32_000

// HasPages reports whether a key can have pages.
func HasPages(name []byte) bool { return len(name) < ownerMax }

// Number is the number of a page.
func Number(name []byte) uint32 { return binary.BigEndian.Uint32(name[len(name)-numberBytes:]) }

// Collection is the collection that a page belongs to.
func Collection(name []byte) uint64 {
	return binary.BigEndian.Uint64(name[len(name)-numberBytes-collectionBytes:])
}

// IsPage reports whether a name is that of a page.
func IsPage(name []byte) bool { return is(name, page) }

// Rest is the name under which a deleted collection is kept until its pages are removed.
func Rest(owner []byte, collection uint64) []byte {
	return binary.BigEndian.AppendUint64(appendOwner(head(rest, len(owner)+More), owner), collection)
}

// SplitRest is the inverse of Rest.
func SplitRest(name []byte) (owner []byte, collection uint64, ok bool) {
	if !is(name, rest) || len(name) < headBytes+len(end)+collectionBytes {
		return nil, 0, false
	}
	at := len(name) - collectionBytes
	owner, ok = ownerIn(name[headBytes:at])
	return owner, binary.BigEndian.Uint64(name[at:]), ok
}

// Owner returns the key that determines a name's shard: the owner for a page, and otherwise the name itself.
func Owner(name []byte) []byte {
	after := collectionBytes
	switch {
	case !Reserved(name) || len(name) <= headBytes+len(end)+collectionBytes:
		return name
	case is(name, page):
		after += numberBytes
	case !is(name, rest):
		return name
	}
	if owner, ok := ownerIn(name[headBytes:max(headBytes, len(name)-after)]); ok {
		return owner
	}
	return name
}

// PagesBetween returns the range of the pages whose owners are in [from, to).
func PagesBetween(from, to []byte) (lo, hi []byte) {
	return appendOwner(head(page, len(from)+len(end)), from), appendOwner(head(page, len(to)+len(end)), to)
}

// PagesWithPrefix returns the common prefix of the pages whose owners begin with prefix.
func PagesWithPrefix(prefix []byte) []byte {
	return bytes.TrimSuffix(appendOwner(head(page, len(prefix)+len(end)), prefix), []byte(end))
}

// appendOwner appends an escaped and terminated owner. The encoding preserves the sort order, whatever follows it.
func appendOwner(to, owner []byte) []byte {
	for {
		zero := bytes.IndexByte(owner, 0)
		if zero < 0 {
			return append(append(to, owner...), end...)
		}
		to = append(append(to, owner[:zero+1]...), escaped)
		owner = owner[zero+1:]
	}
}

// ownerIn is the inverse of appendOwner.
func ownerIn(b []byte) (owner []byte, ok bool) {
	b, ok = bytes.CutSuffix(b, []byte(end))
	if !ok || bytes.IndexByte(b, 0) < 0 {
		return b, ok
	}
	return bytes.ReplaceAll(b, []byte{0, escaped}, []byte{0}), true
}

// Etcds is the prefix of the keys of all virtual etcd clusters. They are in database 0.
const Etcds = "etcd:{"

// Databases is the number of databases.
const Databases = 16

// In returns the stored name of a key in a database. Keys of database 0 are stored unchanged. For a reserved name or an
// invalid database, the result is Hidden and cannot be stored.
func In(db int, name []byte) []byte {
	if db == 0 && !Reserved(name) {
		return name
	}
	return append(append(head(database, 1+len(name)), byte(db)), name...)
}

// Split is the inverse of In: it returns the database and the client-visible name of a stored key.
func Split(name []byte) (db int, plain []byte) {
	if !is(name, database) {
		return 0, name
	}
	return int(name[headBytes]), name[headBytes+1:]
}

// OtherDatabases returns the common prefix of all keys outside database 0.
func OtherDatabases() []byte { return head(database, 0) }

// Command is a Redis command of a request.
type Command interface {
	GetArgs() [][]byte
	// GetKeys returns the positions of the keys in the arguments.
	GetKeys() []uint32
	GetDatabase() uint32
	// GetOthers returns the stored names of further keys, such as those in other databases.
	GetOthers() [][]byte
}

// Of yields the stored names of a command's keys. It skips positions that are out of range.
func Of(c Command) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		args, db := c.GetArgs(), int(c.GetDatabase())
		for _, at := range c.GetKeys() {
			if int(at) < len(args) && !yield(In(db, args[at])) {
				return
			}
		}
		for _, name := range c.GetOthers() {
			if !yield(name) {
				return
			}
		}
	}
}

// Package keyname builds and parses the reserved key names, which clients cannot use.
//
// All of them begin with the same 8 bytes, and the server refuses such names from clients:
//
//	prefix 'd' database name                 a key in one of the databases 1 to 15
//	prefix 'o' ...                           a record for keys that end with a client; see package ownership
//	prefix 'p' owner end collection number   a page of a large collection, or a receipt; see package keyspace
//	prefix 'r' owner end collection          a remnant: the pages of a deleted collection are to be removed
//
// A large collection is stored in parts, called pages. A receipt is the stored reply of a command that must run only
// once. A remnant is what remains of a deleted collection until its pages are removed.
//
// The owner is the key that holds the collection. It is escaped so that it never contains the terminator 00 01 ("end"
// above), which makes pages sort in the order of their owners. A page is in the shard of its owner.
package keyname

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
)

const (
	prefix = "\xff\xfeflot\x00\xff"
	// afterPrefix is the lowest name above all names with the prefix.
	afterPrefix = "\xff\xfeflot\x01"

	kindDatabase  = 'd'
	kindOwnership = 'o'
	kindPage      = 'p'
	kindRemnant   = 'r'

	kindPrefixBytes = len(prefix) + 1
	collectionBytes = 8
	numberBytes     = 4
)

// terminator ends an encoded owner. Each zero byte within the owner is followed by escapeByte.
const (
	terminator = "\x00\x01"
	escapeByte = 0xff
)

// PageOverheadBytes is the number of bytes that a page name adds to its owner's name, not counting escapes.
const PageOverheadBytes = kindPrefixBytes + len(terminator) + collectionBytes + numberBytes

// IsReserved reports whether a name begins with the reserved prefix. Clients cannot use such a name.
func IsReserved(name []byte) bool {
	return len(name) >= len(prefix) && string(name[:len(prefix)]) == prefix
}

// ReservedRange is the range of all reserved names.
func ReservedRange() (from, to []byte) { return []byte(prefix), []byte(afterPrefix) }

// PageRange is the range of all pages.
func PageRange() (from, to []byte) {
	return kindPrefix(kindPage, 0), append([]byte(prefix), kindPage+1)
}

// RemnantRange is the range of all names that Remnant returns.
func RemnantRange() (from, to []byte) {
	return kindPrefix(kindRemnant, 0), append([]byte(prefix), kindRemnant+1)
}

func kindPrefix(kind byte, extraCapacity int) []byte {
	return append(append(make([]byte, 0, kindPrefixBytes+extraCapacity), prefix...), kind)
}

func hasKind(name []byte, kind byte) bool {
	return len(name) > kindPrefixBytes && IsReserved(name) && name[len(prefix)] == kind
}

// IsHidden reports whether a stored name is internal, so that no client may see it.
func IsHidden(name []byte) bool {
	if hasKind(name, kindDatabase) {
		db, clientName := Split(name)
		return db == 0 || db >= DatabaseCount || IsReserved(clientName)
	}
	return IsReserved(name)
}

// OwnershipPrefix returns the common prefix of the records of package ownership.
func OwnershipPrefix() []byte { return kindPrefix(kindOwnership, 0) }

// IsOwnership reports whether a name is that of a record of package ownership. Such a record is hidden, but is otherwise
// treated like a key: it has versions, may have pages, and is a part of backups.
func IsOwnership(name []byte) bool { return hasKind(name, kindOwnership) }

// IsAncillary reports whether a stored name is hidden, and is not treated like a key. That is so for pages and remnants.
func IsAncillary(name []byte) bool { return IsHidden(name) && !IsOwnership(name) }

// Page is the name of a page.
func Page(owner []byte, collection uint64, number uint32) []byte {
	b := appendOwner(kindPrefix(kindPage, len(owner)+PageOverheadBytes), owner)
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(b, collection), number)
}

// Receipt returns the name of the record that keeps a command from running twice. It is a page name whose collection
// and number are a hash of the command's ID.
func Receipt(owner, id []byte) []byte {
	sum := sha256.Sum256(id)
	return Page(owner, binary.BigEndian.Uint64(sum[:]), binary.BigEndian.Uint32(sum[collectionBytes:]))
}

// ownerBytesMax limits the length of keys that can own pages. Escaping can make a page name twice as long.
const ownerBytesMax = 32_000

// CanHavePages reports whether a key can have pages.
func CanHavePages(name []byte) bool { return len(name) < ownerBytesMax }

// PageNumber is the number of a page.
func PageNumber(name []byte) uint32 { return binary.BigEndian.Uint32(name[len(name)-numberBytes:]) }

// PageCollection is the collection that a page belongs to.
func PageCollection(name []byte) uint64 {
	return binary.BigEndian.Uint64(name[len(name)-numberBytes-collectionBytes:])
}

// IsPage reports whether a name is that of a page.
func IsPage(name []byte) bool { return hasKind(name, kindPage) }

// Remnant is the name under which a deleted collection is kept until its pages are removed.
func Remnant(owner []byte, collection uint64) []byte {
	return binary.BigEndian.AppendUint64(appendOwner(kindPrefix(kindRemnant, len(owner)+PageOverheadBytes), owner), collection)
}

// SplitRemnant is the inverse of Remnant.
func SplitRemnant(name []byte) (owner []byte, collection uint64, ok bool) {
	if !hasKind(name, kindRemnant) || len(name) < kindPrefixBytes+len(terminator)+collectionBytes {
		return nil, 0, false
	}
	ownerEnd := len(name) - collectionBytes
	owner, ok = decodeOwner(name[kindPrefixBytes:ownerEnd])
	return owner, binary.BigEndian.Uint64(name[ownerEnd:]), ok
}

// Owner returns the key that determines a name's shard: the owner for a page or a remnant, and otherwise the name
// itself.
func Owner(name []byte) []byte {
	suffixBytes := collectionBytes
	switch {
	case !IsReserved(name) || len(name) <= kindPrefixBytes+len(terminator)+collectionBytes:
		return name
	case hasKind(name, kindPage):
		suffixBytes += numberBytes
	case !hasKind(name, kindRemnant):
		return name
	}
	if owner, ok := decodeOwner(name[kindPrefixBytes:max(kindPrefixBytes, len(name)-suffixBytes)]); ok {
		return owner
	}
	return name
}

// PagesBetween returns the range of the pages whose owners are in [from, to).
func PagesBetween(from, to []byte) (lo, hi []byte) {
	return appendOwner(kindPrefix(kindPage, len(from)+len(terminator)), from), appendOwner(kindPrefix(kindPage, len(to)+len(terminator)), to)
}

// PagesWithPrefix returns the common prefix of the pages whose owners begin with prefix.
func PagesWithPrefix(prefix []byte) []byte {
	return bytes.TrimSuffix(appendOwner(kindPrefix(kindPage, len(prefix)+len(terminator)), prefix), []byte(terminator))
}

// PagesPrefix returns the common prefix of the pages of one owner, given any name that begins with it.
func PagesPrefix(name []byte) (pagesPrefix []byte, ok bool) {
	if !IsPage(name) {
		return nil, false
	}
	ownerBytes := bytes.Index(name[kindPrefixBytes:], []byte(terminator))
	if ownerBytes < 0 {
		return nil, false
	}
	return name[:kindPrefixBytes+ownerBytes+len(terminator)], true
}

// appendOwner appends an escaped and terminated owner. The encoding preserves the sort order, whatever follows it.
func appendOwner(buf, owner []byte) []byte {
	for {
		zero := bytes.IndexByte(owner, 0)
		if zero < 0 {
			return append(append(buf, owner...), terminator...)
		}
		buf = append(append(buf, owner[:zero+1]...), escapeByte)
		owner = owner[zero+1:]
	}
}

// decodeOwner is the inverse of appendOwner.
func decodeOwner(b []byte) (owner []byte, ok bool) {
	b, ok = bytes.CutSuffix(b, []byte(terminator))
	if !ok || bytes.IndexByte(b, 0) < 0 {
		return b, ok
	}
	return bytes.ReplaceAll(b, []byte{0, escapeByte}, []byte{0}), true
}

// EtcdPrefix is the prefix of the keys of all etcd clusters that Flotilla emulates. They are in database 0.
const EtcdPrefix = "etcd:{"

// MayBeEtcd reports whether a stored name begins like the key of a virtual etcd. Ordinary keys may do so too.
func MayBeEtcd(name []byte) bool { return bytes.HasPrefix(name, []byte(EtcdPrefix)) }

// DatabaseCount is the number of databases.
const DatabaseCount = 16

// InDatabase returns the stored name of a key in a database. Keys of database 0 are stored unchanged. For a reserved name or an
// invalid database, the result is hidden (see IsHidden) and cannot be stored.
func InDatabase(db int, name []byte) []byte {
	if db == 0 && !IsReserved(name) {
		return name
	}
	return append(append(kindPrefix(kindDatabase, 1+len(name)), byte(db)), name...)
}

// Split is the inverse of InDatabase: it returns the database and the client-visible name of a stored key.
func Split(name []byte) (db int, clientName []byte) {
	if !hasKind(name, kindDatabase) {
		return 0, name
	}
	return int(name[kindPrefixBytes]), name[kindPrefixBytes+1:]
}

// Text returns a stored name for a message: the quoted key, and its database unless that is 0.
func Text(name []byte) string {
	db, clientName := Split(name)
	if db == 0 {
		return fmt.Sprintf("%q", clientName)
	}
	return fmt.Sprintf("%q of database %d", clientName, db)
}

// OtherDatabasesPrefix returns the common prefix of all keys outside database 0.
func OtherDatabasesPrefix() []byte { return kindPrefix(kindDatabase, 0) }

// Command is a Redis command of a request.
type Command interface {
	GetArgs() [][]byte
	// GetKeys returns the positions of the keys in the arguments.
	GetKeys() []uint32
	GetDatabase() uint32
	// GetOthers returns the stored names of further keys, such as those in other databases.
	GetOthers() [][]byte
}

// CommandKeys yields the stored names of a command's keys. It skips positions that are out of range.
func CommandKeys(c Command) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		args, db := c.GetArgs(), int(c.GetDatabase())
		for _, position := range c.GetKeys() {
			if int(position) < len(args) && !yield(InDatabase(db, args[position])) {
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

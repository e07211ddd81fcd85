// Package keyspace holds keys in memory while Redis commands run on them.
//
// A [Space] reads a key from a [Source] when a command first accesses it, and buffers all changes. It stores nothing.
// The caller commits the changes, on condition that the keys have not changed since they were read:
//
//  1. Create a space and run a program on it. A program is a command, a transaction or a script.
//  2. Check that the results are valid. If [Space.Missing] returns keys, the source has not loaded them yet: call
//     [Space.Undo], load the keys, and run the program again. [Space.Unlisted] likewise asks for the names of all
//     keys. If [Space.Stopped] is true, the results are invalid too. A retry can then help only if [Space.Short] is
//     true, which means that other spaces have used up the shared [Budget].
//  3. Call [Space.Take] to collect the program's changes, or [Space.Undo] to discard them. Later programs see the
//     changes of earlier ones.
//  4. Commit the changes atomically, if all keys still have the versions that [Space.Reads] returns.
//
// A [Guard] decides which keys a command may see and change. If [Space.Denied] reports a refusal, undo the program.
//
// The methods that read and write keys return no errors. If the source fails, keys appear to be absent, and [Space.Err]
// returns the error.
//
// The package has no clock, no I/O and no goroutines. A space must not be used concurrently.
//
// # Terms
//
//	program       Redis commands that run together: one command, a transaction or a script
//	batch         programs that run one after another on the same Space
//	stored name   a key's name with its database encoded in it; see package keyname
//	record        what the source stores under one name: a key's kind, expiry and body
//	body          the encoded value in a record
//	page          a part of a large collection or string, in a record of its own; see below
//	rank          the position of an element in a tree or a sorted set, counting from 0
//	sweep         an internal command that removes expired data from a value, such as the fields of a hash
//	receipt       the saved reply of a command that ONCE must not run twice
//	virtual etcd  the data of one emulated etcd cluster, stored as the value of one key; see [Tables]
//	work          the bytes that a program reads, writes and returns, which are limited; see cost.go
//
// # Stored values
//
// A string is stored as it is. The body of a collection is a sequence of items. An item is a byte string that is
// prefixed with its length (uvarint).
//
//	hash        field, value, field, value ...   in the order in which the fields were added
//	set         member ...                       likewise
//	list        element ...
//	sorted set  score, member ...                ascending; a score has 8 bytes (IEEE 754, big-endian)
//	stream      see stream.go
//
// An empty hash, set, list or sorted set does not exist. Neither does a hash whose fields have all expired.
//
// # Pages
//
// A collection of more than 8 KiB is stored as a tree; see tree.go. The root is in the collection's key. The other
// nodes are pages: separate keys that the source and the caller treat like any other key. Whenever a page changes, the
// collection's key changes too. So if the key and its pages were read from the same replica, only the key's version
// must be checked. A node has up to 2 KiB, and less in a hash, set or sorted set with many elements; see nodesize.go.
//
// The Kind of the collection's key has [FlagLarge] set, and its body is:
//
//	ID of the collection          8 bytes; unique among the collections that this key has held
//	page numbers                  the first unused number, the count of free numbers, and those numbers (uvarint)
//	tree                          number of elements, their total size (uvarint), and the root node (an item)
//	sorted set                    a second tree: the first is ordered by score, and this one by member
//	hash with FlagTimed set       a second tree (see hashexpiry.go), then the latest and the earliest expiry (8 bytes each)
//	virtual etcd                  a second tree, the head (an item), and with FlagTimed set the time of the next sweep (8 bytes)
//	stream                        entries and bytes of the last block (uvarint), then a small stream's body without blocks
//
// The pending entries of a consumer group form a separate tree, which shares the stream's page numbers. Its root is in
// the group's record. In a stream without pages, the root is the whole tree. So a stream is converted to pages when its
// entries and its pending entries together exceed 8 KiB.
//
// A leaf is encoded as a 0 followed by its elements, each a key and a value (items). An inner node is a 1 followed by
// its children. Each child has a page number and an element count (uvarint), and a key that separates it from the
// previous child (an item). Keys and values of more than 256 KiB get their own pages; see parts.go. The tree keys are:
//
//	hash, set     the first 4 bytes of the name's scan position, then the name
//	sorted set    the score as 8 bytes that sort like the number, then the member
//	list          empty
//	stream        the ID as 16 bytes
package keyspace

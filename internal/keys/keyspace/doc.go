// Package keyspace holds keys in memory while Redis commands run on them.
//
// A [Space] reads keys from a [Source] when a command first looks at them, and keeps what commands
// change. Nothing is stored: the caller commits the changes, on condition that the keys have
// not changed since they were read.
//
//  1. Make a space, and run a program on it: a command, the commands of a transaction, or a script.
//  2. If [Space.Missing] names keys, the source did not have them yet. The results do not count. Call
//     [Space.Undo], load the keys, and run the program again. If [Space.Stopped] is true, they do not count
//     either, and it would be the same the next time.
//     Only [Space.Short] passes: other spaces have the memory of its [Budget].
//     [Space.Unlisted] is the same for the names of all keys.
//  3. [Space.Take] returns the changes of the program, [Space.Undo] drops them. Further programs see
//     what those before them have left.
//  4. Have the changes committed together, if all keys still have the versions that [Space.Reads] says.
//
// A [Guard] decides which keys a command may see and change. If [Space.Denied] says that it has refused one, undo the program.
//
// Reading and writing a key never fails for the caller. If the source fails, keys appear to be absent,
// and [Space.Err] returns the error.
//
// The package has no clock, no I/O and no goroutines. A space must not be used concurrently.
//
// # Stored values
//
// A string is stored as it is. The body of a collection is a list of byte strings, each behind its
// length (uvarint):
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
// A collection that would have more than 8 KiB is a tree, see tree.go. Its other nodes than the top are pages: keys
// of their own, which the source and the caller treat like all others. A page changes only together with the
// collection's key. So if both were read from one replica, only the key has to be compared.
//
// The Kind of the collection's key has [Large] set, and its body is:
//
//	ID of the collection          8 bytes; no other one of the key has it
//	numbers of pages              the first that was never used, then how many are free and these (uvarint)
//	tree                          number of elements, their bytes (uvarint), and the top node (an item)
//	sorted set                    a second tree: the first one is in the order of scores, this one finds members
//	hash with Timed set           a second tree (see hashexpiry.go), then the latest and the earliest expiry (8 bytes each)
//	virtual etcd                  a second tree, the head (an item), and with Timed set the time of the next sweep (8 bytes)
//	stream                        entries and bytes of the last block (uvarint), then as without pages, but no blocks
//
// The entries that are pending in a group of a stream are a tree of their own, with the same pages. Its top is in the
// group's record. Without pages that is all of it, so the stream gets pages if the entries and what is pending have
// more than 8 KiB together.
//
// A node is a 0 and its elements, each a key and a value (items), or a 1 and its children: number of the page, number
// of elements (uvarint), and a key between those of the child before and its own (an item). Keys and values of more than
// 256 KiB are in pages of their own, see parts.go. The keys are:
//
//	hash, set     the first 4 bytes of the name's place in a scan, then the name
//	sorted set    the score as 8 bytes that sort like the number, then the member
//	list          empty
//	stream        the ID as 16 bytes
package keyspace

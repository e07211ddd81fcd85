// Package store implements etcd's data model: keys with revisions, transactions, leases, compaction and events.
//
// A virtual etcd is one of many independent etcds that a cluster serves. It is stored as one key, [Key], whose value is
// a [keyspace.Tables]. Each [Op] runs at the leader like a Redis command, so retries, moves and backups treat it like
// one. The package has no clock, no I/O and no goroutines. Throughout the package, a variable named "q" is a
// request, and one named "a" is the response (the answer) to it.
//
// # What is stored
//
// The value consists of a head and two ordered maps. The head holds the revisions and the settings; see etcd.go. The
// maps are stored in pages, which are parts that are loaded separately. The first map is the index. Each of its keys
// starts with a letter that gives its kind:
//
//	k KEY            a key that exists: its last change, with the value if that is small
//	g KEY            a deleted key that is still visible at older revisions: the position of its deletion
//	l LEASE          time to live, and when the lease ends
//	d TIME LEASE     the leases in the order in which they end
//	a LEASE KEY      the keys of a lease
//	s SIZE KEY POS   a shortcut into the history of a key; see shortcut.go
//
// The second map is the history. It stores each change under its position: the revision, and a sequence number within
// that revision. Each change links to the previous change of the same key. These links are used to read old revisions
// and previous values, and to find what a compaction may remove.
//
// # Sweeps
//
// A sweep revokes expired leases and removes compacted history. The state machine asks the leader for a sweep when the
// next lease expires, and shortly after a compaction. So sweeps do not depend on the node that a client has called.
// An etcd can also compact itself, in its writes and sweeps; see retention.go.
package store

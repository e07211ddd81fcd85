// Package store has the rules of etcd: keys with revisions, transactions, leases, compaction and events.
//
// A virtual etcd is one key, [Key], whose value is a [keyspace.Tables]. Each [Op] runs at the leader like a Redis command, so
// retries, moves and backups treat it like one. The package has no clock, no I/O and no goroutines.
//
// # What is stored
//
// The head has the revisions and the settings, see etcd.go. The first map is the index. A letter stands before each of its keys:
//
//	k KEY            a key that exists: its last change, with the value if that is small
//	g KEY            a deleted key that older revisions still have: the place of its deletion
//	l LEASE          time to live, and when the lease ends
//	d TIME LEASE     the leases in the order in which they end
//	a LEASE KEY      the keys of a lease
//	s SIZE KEY PLACE a shortcut into the history of a key, from feature level 5 on; see shortcut.go
//
// The second map is the history: each change under its place, which is the revision and the number within it. A change names the place
// of the key's change before. That chain gives old revisions, previous values, and what a compaction may remove.
//
// # Sweeps
//
// The state machine asks the leader for a sweep when the next lease ends, and shortly after a compaction. So neither depends on the
// node that the client has called.
package store

// Package memtable is a hash table of writes in memory.
//
// The state store uses a Table for the changes of a batch, for the commits of a replica that are not in Pebble yet,
// and for its cache of hot keys. A write to a hash table costs a tenth of a write to Pebble's own memtable, which is
// sorted. In return, a Table has to sort its keys when a scan or a drain needs them in order.
//
// # Contract
//
//   - Each write has a commit number, and a read sees the newest version up to the commit that it names. A write
//     keeps the previous version only if the caller says that a view may still read it.
//   - A deletion is a version like any other, so that it can hide a value in Pebble.
//   - Reads may run concurrently with each other, but not with a write. The caller provides the lock.
//   - Get copies its result. All other keys and values point into the table. They are valid until Reset, except that a
//     write may overwrite a value that no view needs.
//   - A table grows in small pieces, so no write waits for a copy of the whole table.
//
// The package knows nothing of replicas, Pebble or disks. It neither limits the size of a table nor decides when one is
// drained. Addresses have 32 bits, so the caller must keep a table far below 4 GiB.
package memtable

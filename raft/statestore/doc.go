// Package statestore stores the data of all state machines of a node.
//
// This package is for users: its API is kept from release to release. That covers what a program on package multiraft
// needs.
//
// All replicas share one Pebble store. It has no write-ahead log, because the
// Raft log already is one. Each batch contains the data together with the applied
// record: index, term and membership. After a crash the store therefore holds
// some earlier, consistent state, and the Raft log is replayed from the applied
// index in it. DurableApplied returns what has reached the disk, and OnFlushed
// reports when that may have changed. The Raft log may be compacted through that
// index, and not beyond.
//
// # Terms
//
//   - To drain a write buffer is to write its content to Pebble. A flush then makes it durable.
//   - The applied record is the record in which a replica stores its applied index, term and membership.
//   - A separated value is stored in a blob file. The sstable with its key only refers to it.
//   - A span is a range of keys in the shared store. Its bounds include the prefix that identifies a replica.
//   - To excise a span, or cut it out, is Pebble's way to remove it from the sstables without rewriting
//     them. The rest of such an sstable is a cut table (a virtual one, in Pebble's words).
//   - A mark is a durable flag on a replica: damaged, different or unconfirmed. (A raft.SnapshotMark is
//     unrelated. It has the index, term and membership of a snapshot.)
//   - To contain damage is to mark the affected replicas and keep running.
//   - A scrub reads files only to check them for damage.
//   - A patch replaces one range of a replica with records from another replica.
//   - A salvage copies the readable records out of a span before it is excised.
//   - The hot table is a cache of recently used keys, in front of Pebble.
//   - A hole is a span from which damage was excised, so that keys may be missing in it.
//
// # Contract
//
//   - A batch becomes visible as a whole when Commit returns, and durable as a
//     whole some time later. The durable state of a replica is always the result
//     of its first commits, without gaps.
//   - An Install replaces a replica's whole state at once. The new state is
//     durable when Finish returns.
//   - A View or Snapshot shows the state at one moment, whatever happens later,
//     including an Install or Destroy.
//   - Commit refuses a batch without an applied record (ErrNoApplied). Otherwise
//     the data could survive a crash without its index, and the entries would be
//     applied twice.
//   - If the disk fails, the store stops and calls OnFatal once. It never
//     retries.
//   - After a failed sync, the page cache may have what the disk does not have.
//     DurableApplied does not count it: Pebble syncs a table before its manifest
//     names it, and each Open writes a new manifest before it deletes any file.
//
// Open refuses a directory that is in use (disk.ErrInUse), was written by a newer
// version (*disk.FormatError) or is damaged (*DamagedError). An Install refuses a
// snapshot stream that is incomplete or damaged (ErrBadStream).
//
// There are two implementations behind the small interface engine: Pebble (Open),
// and a model on a copy-on-write B-tree (OpenModel). With the model, a simulation
// or test decides when flushes and crashes happen.
//
// # Write buffers
//
// Commits first go to a buffer of their replica, a hash table in memory (package memtable). This
// costs a fraction of writing to Pebble's memtable, and most values are soon
// overwritten. A full buffer is written to Pebble in the background, as one
// sorted batch; large batches are flushed without one of Pebble's memtables. The Raft log must
// keep all entries that are not flushed. So all buffers are written and Pebble is
// flushed at the latest when Options.MemTableBytes have been committed since the
// last flush. Reads look into the buffer first. See docs/decisions/0007.
//
// Background compactions and flushes pause between steps, for up to four seconds in total, unless they lag behind the
// writes. Store.Flush never pauses.
//
// # The hot table
//
// The hot table is a cache that all replicas share, limited to Options.HotBytes. It holds
// the values that reads find in Pebble and that drains write to Pebble. Entries that are
// neither read nor written are evicted when space is needed. Large values are not cached,
// and bulk data is cached only when it is read.
//
// # Bulk data
//
// A buffer with commits that have the hint Batch.Bulk bypasses Pebble's memtable. It is
// written as finished files, which Pebble ingests atomically. Each long run of new
// keys gets a file of its own. That file overlaps no other data, so it goes to the
// last level and need not be compacted. If there is no long run, or the disk is
// full, the buffer is drained as usual.
//
// Each replica builds these files itself from the log, so it writes the data twice. If finished files were sent to it
// instead, the log alone could no longer rebuild a replica, and an archive could not replay it.
//
// # Large values and slow disks
//
// From feature level 5 on, values of 4 KiB and more are in blob files, and tables only refer to them; see
// docs/decisions/0035. If more than a fifth of these values are dead, Pebble rewrites the emptiest file. A value that
// no replica can repair may stop these rewrites. Snapshots and bulk data keep large values in their tables, and a
// compaction separates them only if none of its tables has separated values yet. A lost blob file needs one patch for
// each run of keys, which may be thousands.
//
// The store times a sample of its reads. While more than a fifth of these wait for the disk, a Prefetcher reads its
// keys concurrently. On Linux, each read first asks the kernel for its data. Then the reads take turns to block,
// because a waiting thread keeps its processor.
//
// Store.WriteRate tells the owner to slow down if compactions are behind. The rate falls as level 0 gets deeper.
//
// # Dead records
//
// Deleted and overwritten records, and the cut parts of files, take space until they are compacted. The store estimates
// them from samples of its tables, and compacts a table if that frees at least a fifth of what it rewrites. So their
// space returns without further writes. See dead.go.
//
// # Damage
//
// A read of a damaged block fails with an error for which IsDamage is true. By default the store then stops. With
// Options.OnDamage it continues, and treats a bad sector and a truncated or missing table in the same way. Every read
// then returns either the right result or such an error.
//
// The store reads the file to locate the damage, and durably marks each replica that may have keys in it:
//
//	damaged part                          unreadable range
//	a data block or an inner index block  from the key before it through the key after it
//	the Bloom filter                      none; lookups go around it, and the file is rewritten
//	the list of separated values          none; the file is rewritten
//	anything else in a table              the bounds of the table
//	a block of a blob file                the keys with a value in that block
//	anything else in a blob file          the keys with a value in that file
//
// Replica.Unreadable returns these ranges. Iterators fail in them, but a lookup succeeds if it does not need the damaged
// block. An Install or patches remove the damage, and then the mark. Both give up with ErrNoRoom before
// they fill the disk. The store reads damaged files again from time to time, and removes a mark whose
// damage has gone away.
//
// Pebble can cut a range out of a table only between readable blocks, and it cuts the range
// out of all levels. So if a replica is replaced or destroyed, a damaged block that it
// shares with other replicas is removed entirely. The same happens if failing compactions
// threaten to block all writes. The store first copies the records that are still readable,
// and then records the range as a hole. A key that is found in a hole has the correct
// value, but a lookup of a missing key fails, and so does a scan. Hard links keep the old
// files until all holes are repaired.
//
// The store still stops in two cases. One is that the disk lacks space for these copies for so
// long that Pebble blocks all writes. The other is that a block fails between the check before a
// cut and the cut itself. Open fails if a table is missing and there are newer tables that the
// manifest does not list, because the manifest itself may then be outdated.
//
// If Open fails with a *DamagedError, and other replicas can replace all data, the owner may call SetAside. The store
// then opens empty, with one hole for each replica. A damaged OPTIONS file is simply written again.
//
// A damaged block stays in its file while other replicas use the rest of the file. So
// checks read only within the bounds of the live tables, and ignore damage that old views
// report.
//
// # Parts
//
// pebbleEngine serves reads and writes. It connects these parts, none of which refers back to it:
//
//	buffers            the write buffers, their drains, and the hot table
//	staging, ingester  the files of incoming snapshots and of bulk data
//	exciser            replaces spans, and salvages what lies next to damage
//	containment        the unreadable spans, and the marks
//	repairer           what to do about damage: scrubs, rewrites and cuts
//	blobCollector      frees the space of dead values in blob files
//	deadCollector      frees the space of dead records in tables
//	compactor          compacts particular tables for the three parts above
//
// All that relies on Pebble's internals is in package pebblefiles. Its comment says what to check when you upgrade Pebble.
//
// # Files
//
//	DIR/LOCK, DIR/FORMAT  package disk; kind "statestore"
//	DIR/pebble/           the Pebble store
//	DIR/install/          incoming snapshots and bulk data; emptied by Open
//	DIR/DAMAGED-G-R       an empty file that marks replica R of group G
//	DIR/DIFFERENT-G-R     the same for a replica that differs from its group
//	DIR/UNCONFIRMED-G-R   the same for Replica.SetUnconfirmed
//	DIR/UNREADABLE        a line of JSON with the damaged files and the holes, and a line with its xxhash64
//	DIR/kept/             hard links to the files from which holes were cut
//	DIR/aside/N/          a former DIR/pebble; see SetAside
//	DIR/aside/N.set-aside an empty file that allows the store to delete that directory
//	DIR/UNREADABLE-PENDING  the holes of SetAside, until the next Open
//
// # Keys
//
// A replica's prefix comes before each of its keys; callers see keys without it.
// The key that consists of the prefix alone is the applied record, so callers
// cannot use the empty key. All data of a replica is in one range, which a single
// operation can replace or remove.
//
//	group(8) replica(8)         -> index(8) term(8) flags(1: bit 0 installed) | membership
//	group(8) replica(8) key     -> value
//
// Numbers are big-endian. "installed" means that the state comes from a snapshot
// and nothing has been applied since. Then the applied index may be after the end
// of the Raft log, if the node crashed before the log was reset. Without this flag, such an index proves
// that the log has lost its end.
//
// # Snapshot stream
//
// The stream is a sequence of bytes, cut into chunks of at most ChunkBytes. A
// record may span several chunks. Keys are in ascending order.
//
//	version               1   1
//	records:
//	  key length          uvarint, not 0
//	  key
//	  value length        uvarint
//	  value
//	end:
//	  0                   1
//	  number of records   8
//	  xxhash64            8   of all bytes of the stream before these 8
package statestore

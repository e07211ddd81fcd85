// Package logstore is the durable log of all Raft groups of a node.
//
// This package is for users: its API is kept from release to release. That covers what a program on package multiraft
// needs.
//
// All groups share one log, written by one goroutine, the writer. In each iteration, called a turn, the writer takes
// the queued requests, appends them as one checksummed frame, and syncs it. Writes that arrive during a sync share the
// next frame. So the number of syncs depends on the disk and not on the number of groups.
//
// # Terms
//
//   - A frame is the unit of writing: a numbered, checksummed sequence of records.
//   - A record is one change, such as new entries of one replica, or its term and vote.
//   - A segment is one file of the log. A checkpoint is its first frame.
//   - A run is a range of consecutive entries of one replica that one record holds, together with that record's position.
//   - A tail is the in-memory cache of a replica's most recent entries.
//   - The side files are the evidence file, which says how far the log was synced, and the votes file, which holds a
//     second copy of terms and votes.
//   - The log is cut if it has lost synced frames at its end. Its replicas are then suspect: they must not vote until a
//     leader has repaired their logs.
//   - The mover copies the entries that are still needed out of the oldest segment. A rescue does the same for a
//     damaged segment.
//   - The owner is the code that has opened the store.
//   - A group, in the code of this package, is the log of one replica.
//
// # Contract
//
//   - Append calls done(nil) when the write and all earlier writes are durable.
//     Calls come in the order in which the writes were queued.
//   - Create makes a replica durable and must come before its first write. The
//     store remembers the highest ReplicaID of each group for ever and refuses to
//     create a replica whose id is not higher, unless that replica exists. Only
//     Replace makes an exception.
//   - Terms, votes and replica records are stored in two places. Both are synced
//     before done is called.
//   - Open detects if the log was cut, that is, if it has lost synced frames at its end (see below). All replicas are
//     then suspect until ClearSuspect says that a leader has brought them up to date.
//   - If the disk fails, the store stops: it calls OnFatal once, calls every
//     waiting done with the error, and acknowledges nothing more. It never
//     retries.
//
// Open refuses a directory that is in use (disk.ErrInUse), was written by a newer version (*disk.FormatError) or is
// damaged (*DamagedError). It also refuses a missing log if the two side files, evidence and votes, show that there was
// one (ErrLogLost).
//
// # Segments
//
// The log is a sequence of files, the segments. A file gets its full size before
// it is used, so that a sync only writes data and no metadata. Each segment
// starts with a checkpoint: everything that the store knows except entries. The
// oldest segment can therefore be reused as soon as none of its entries is
// needed. Its new header is synced before anything else is written to it.
//
// The store keeps the file positions of all entries in memory, and caches the most recent entries. If the files are
// much larger than the entries that are still needed, it copies the remaining entries of the oldest segment to the end
// of the log. Otherwise a few old entries of a quiet group would prevent the reuse of all later segments.
//
// Open replays all segments. The log ends at the first frame that is damaged or out of sequence, unless the later
// segments hold all entries that are still needed. After the replay, the store continues in a new segment.
//
// # Damage
//
// A node checks all files while the store runs. A damaged side file is written again from memory.
// A damaged segment is emptied, together with all older ones, and then deleted:
//
//   - Entries that are in memory, or whose own checksum is right, are copied to the end of the log.
//   - Otherwise the replica's log is compacted past them, once its state machine has applied them durably. A follower
//     that needs them gets a snapshot, and an archive (a continuous backup) reads them from another replica.
//   - If the state machine has not applied them, the file stays, and the check reports it.
//
// By default, a read that meets a damaged entry stops the store. With Options.OnDamage only that read fails, and the
// owner checks the file. The terms of all entries are in memory, so elections and the comparison of logs still work. The
// store stops only if a reader needs an unreadable entry that the state machine has not applied.
//
// With Options.Applied, Open skips a damaged or missing segment and all older ones, if the state machines have applied
// their entries. Damage in the newest segment cuts the log, because no later checkpoint says what is missing.
//
// # After a failed sync
//
// If a sync fails, Linux marks the data as written and keeps it in the page cache. The next process reads it from
// there, and its syncs succeed although the disk does not have the data. So Open trusts only frames that are known to
// be synced: those through the number in the evidence file, and those in segments that have a successor. It rewrites
// all later frames in place and syncs them before it replays the log. These are the frames from the last second of the
// previous process, and never more than one segment. After a clean shutdown there are hardly any such frames.
//
// # How a cut log is detected
//
// A log that has lost synced frames looks like one whose last write was
// interrupted by a crash. To tell them apart, two side files record how long the
// log was. Each is written only after the sync that it records.
//
//   - The evidence file holds the number of the last synced frame. It is written
//     within a second of a sync, and at a clean close.
//   - The votes file holds the second copy of terms, votes and replica records,
//     each with the number of its frame.
//
// Each segment also names the last frame of the previous one. If the log ends before
// one of these frames, it was cut. Open then marks all
// replicas as suspect, restores terms, votes and replica records from the votes
// file, and continues with frame numbers above all that were ever used. If files
// do not fit together, for example because a segment in the middle of the log is
// missing or has a damaged header, Open returns a *DamagedError.
//
// Open also detects a frame that was written to the wrong position, and a write that the disk
// confirmed but lost: the checksum of a frame includes its number and a random
// number of its file.
//
// The store does not detect two cases:
//
//   - A cut that affects only frames of the last second, none of which has a term, vote or replica record. The applied
//     state may reveal such a cut (see package multiraft).
//   - An outdated record that the disk returns for a read after Open. A read verifies the record's checksum, replica
//     and indexes, but not its frame. So a record of the same replica with the same indexes, from an earlier term,
//     would be accepted until the next Open.
//
// # Lost votes
//
// If the log was cut and the votes file is damaged too, it is unknown how the replicas of this node have voted. They
// must not run again (Store.Lost). Both the log and the votes file record that the votes are lost, so that a second cut
// does not erase this fact.
//
// The node keeps its identity and the logs, but Load and Create return ErrVotesLost: the last replica may have been
// created in the part that was lost, so no ReplicaID is known to be unused. Replace the node by a new one; its replicas
// are then created elsewhere.
//
// # Files
//
//	DIR/LOCK, DIR/FORMAT   package disk; kind "logstore"
//	DIR/segments/N.log     the segments; N says nothing about their order
//	DIR/evidence           number of the last synced frame
//	DIR/votes              second copy of terms, votes and replica records
//
// Numbers are big-endian; uv is an unsigned varint. The columns are offset,
// field, size in bytes, and meaning.
//
// A segment starts with a header. A file is free if its header is not intact, or
// if it is not in the chain of segments that ends with the newest:
//
//	0   magic "FLSG"      4
//	4   number            8   ascending
//	12  prev segment      8   number of the previous segment; 0: none
//	20  prev last frame   8   last valid frame of the previous segment
//	28  first             8   number of the first frame here
//	36  nonce             8   random
//	44  crc32c of 0..43   4
//	64  frames, one after the other:
//
//	0   length            4   of the records
//	4   crc32c            4   of nonce, number and records
//	8   number            8   of the frame; the previous one plus 1
//	16  records, one after the other: kind 1, length 4, body
//
// In the records, an id is group(8) replica(8). A "start" is index(8) term(8) mark(1) [membership if mark is 1], and says
// that the log begins after that index. The byte mark is 1 if a snapshot with that membership was installed there, or if
// CompactKeeping has kept the membership.
//
//	kind 1   identity (JSON)
//	     2   id: the highest replica of the group that was ever created
//	     3   id flags(1: bit 0 suspect) first membership: the replica exists
//	     4   id: the replica was removed
//	     5   id term(8) vote(8)
//	     6   id start: the entries through index are compacted
//	     7   id start: the log was reset
//	     8   crc32c(4) of the rest, id first(8) count(uv), and for each entry
//	         term(uv) kind(1) length(uv) data: entries, which replace everything
//	         from first on
//	     9   like 8: entries copied from an older segment
//	     10  empty: the rest of this frame is a checkpoint
//	     11  id last(8) term(8) start: the extent of the log, that is, its last entry and its start
//	     12  empty: the votes are lost
//
// The evidence file has two slots of 4096 bytes. They are written in turn, so
// that a torn write leaves the other one intact:
//
//	0   magic "FLEV"      4
//	4   counter           8   the slot with the higher counter is valid
//	12  seq               8   last synced frame
//	20  votes             8   last synced record of the votes file
//	28  crc32c of 0..27   4
//
// The votes file has a header and records. Records are appended and synced; when
// the file has grown too large, it is replaced by one with the current state:
//
//	0   magic "FLVO"      4
//	4   number            8   records before this file
//	12  crc32c of 0..11   4
//
//	0   length            4   of everything after the checksum
//	4   crc32c            4   of everything after it
//	8   number            8   the previous record's plus 1
//	16  seq               8   of the frame that it copies
//	24  kind              1   1 term and vote, 2 replica created, 3 removed, 4 highest,
//	                          5 the votes are lost (group and replica are 0)
//	25  group             8
//	33  replica           8
//	41  kind 1: term(8) vote(8); kind 2: first membership; others: empty
package logstore

// Package peer is a stand-alone Raft peer on top of the core of package raft. Its
// API is the one known from teaching material: [Make], [Raft.Start],
// [Raft.GetState], [Raft.Snapshot] and [Raft.Kill], with a [Persister], and a
// channel that delivers commands and snapshots. Use it for a single replicated
// log. For many groups in one process, see package multiraft.
//
// This package is for users: its API is kept from release to release.
//
// # Contract
//
//   - Commands are numbered from 1 without gaps, whatever else is in the Raft
//     log. Start returns at once, with the index that the command gets if it is
//     committed. If another command is committed at that index, this one was
//     lost.
//   - applyCh receives commands and snapshots in order and never goes back. After
//     command or snapshot n comes command n+1 or a later snapshot. Everything on
//     applyCh is committed and durable at this peer. CommandTerm is the command's
//     term.
//   - A slow reader of applyCh does not delay elections or replication. It may call any
//     method of the peer, including Kill.
//   - A restarted peer continues from the persister. If that holds a snapshot,
//     the snapshot comes first, followed by the commands after it. A state
//     machine that has loaded the snapshot from the persister itself may ignore
//     it: the index is the same.
//   - A term has at most one leader. A leader that does not hear from a majority
//     steps down without starting a new term. Code that waits for a command must
//     therefore check both results of GetState, not only the term.
//   - Snapshot returns when the log through its index has been deleted and the
//     persister holds the result.
//   - Save always gets the complete state and the current snapshot. The peer sends no vote or acknowledgement before
//     the Save that it depends on has returned.
//   - All traffic uses one RPC, "Raft.Deliver", handled by [Raft.Deliver]. Its
//     arguments are plain exported structs that gob and similar encodings can
//     carry as they are. The reply carries the answers to the requests. The peer holds no lock
//     during a Call or while it writes to applyCh.
//   - Kill stops the peer and does not close applyCh.
//
// A group elects a leader within 5 seconds and commits commands within 10
// seconds, even on a bad network. Such a network loses a tenth of the calls
// and a tenth of the replies, delays some by seconds, reorders the others, and
// lets lost calls hang for seconds. Peers may crash and restart in the
// meantime. An idle leader makes 8.3 calls per second to each follower. If
// nothing is lost or reordered, a command is sent to each follower once.
//
// # What it refuses
//
//   - The persister must be empty, or hold the intact state of this peer of this group. Otherwise Make panics. A peer
//     that has lost its vote or its log must not continue, and this API has no other way to report it.
//   - A group has at most 32 peers. Its members never change.
//   - Deliver drops requests that no correct peer sends: for another peer, with
//     impossible terms or indexes, with entries out of order, with more than one
//     RPC in a Request, or with a snapshot that contradicts the log. No input
//     makes it panic.
//   - A peer does not follow a leader whose log has other terms than its own committed entries. That happens only if a
//     persister has gone back to an older state. This API cannot report it, and the peer keeps its log.
//   - A leader with 16 MiB of unapplied commands refuses Start as if it were not
//     the leader.
//   - A snapshot is sent in one piece.
//
// # How it works
//
//	inputs      Start, Snapshot, Deliver, replies and ticks are passed to the core under one
//	            lock, each for microseconds.
//	loop        One goroutine carries out what the core returns, in turns (iterations): pass
//	            requests to the lanes, call Save once for everything since the last
//	            turn, then release answers and committed entries.
//	lanes       A lane is the queue of requests for one other peer. Each lane has
//	            its own goroutine, which makes a call with all of the waiting
//	            requests, and makes the next call when that one returns or after 20 ms (up to
//	            200 ms for large ones). So calls stay in order on a good network, and a
//	            call that hangs does not hold up the next. At most 256 calls per peer are
//	            in progress. The queue is bounded too; Raft repairs what is dropped.
//	applier     One goroutine writes to applyCh. The core hands out at most 8 MiB beyond
//	            what has been applied. A new snapshot replaces everything that waits.
//
// The type replica in replica.go makes all decisions. It is a plain value without
// time and goroutines, so tests can step it directly.
//
// # What the persister holds
//
// The snapshot is stored exactly as the caller passed it. The state is, with
// big-endian integers:
//
//	offset  bytes
//	     0      4  "fpr1": format and version
//	     4      4  CRC-32C of everything after it
//	     8      4  number of peers
//	    12      4  this peer's position among them, from 0
//	    16      8  currentTerm
//	    24      8  votedFor: a peer's position + 1, or 0
//	    32      8  index of the last entry in the snapshot, or 0 without a snapshot
//	    40      8  term of that entry
//	    48      8  number of commands through that entry: SnapshotIndex
//	    56      4  CRC-32C of the snapshot
//	    60      .  the entries after the snapshot, each
//	                 uvarint  term * 2, + 1 for a no-op; then, unless it is a no-op:
//	                 uvarint  length of the command
//	                 n        the command
//
// Each term starts with a no-op entry. It has an index in the Raft log but no
// command number. The number of the command at entry i is therefore the value at
// offset 48 plus the number of commands among the entries through i.
package peer

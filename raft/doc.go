// Package raft is the consensus core of one Raft group. It is a deterministic
// state machine: messages, ticks and proposals go in, and a [Ready] comes out
// that says what to persist, what to send and what to apply. The core does no
// I/O, starts no goroutine, takes no lock and never reads a clock. All of that is
// the job of its driver: package multiraft, package peer or a simulator.
//
// This package is for users: its API is kept from release to release.
//
// Names and rules are those of the Raft paper (Ongaro and Ousterhout, 2014) and
// of Ongaro's thesis. Comments cite the section where a rule is coded.
//
// # Terms
//
//   - The driver is the code that owns a [Raft] and does its I/O. To step a message is to pass it to [Raft.Step].
//   - The core hands out a write or a committed entry when it returns it in a Ready.
//   - The epoch of a membership is its version number. It grows with each change.
//   - A read round is one exchange of heartbeats in which a quorum confirms that the leader still leads.
//   - A replica is suspect if its log may have lost entries that it had acknowledged. Such a log is said to be cut.
//   - A replica has diverged if its leader has other committed entries, or lacks some. It must stop.
//   - A replica is damaged if the data of its state machine is corrupt. Its log is intact.
//   - A replica is asleep if it has stopped its timers and heartbeats because its group is idle.
//
// # The driver's loop
//
//  1. Feed inputs: [Raft.Step], [Raft.Tick], [Raft.Propose], [Raft.ReadIndex] and
//     so on. Several inputs may come before one Ready: the core computes once
//     per Ready what to send to each follower, and all waiting reads share one
//     round.
//  2. Call [Raft.Ready] and send Ready.Messages at once. The core itself holds
//     back every message that must wait for the disk.
//  3. Persist Ready.Write. Several writes may be in progress, but the writes of a
//     group must reach the disk in the order in which they were handed out.
//  4. When a write is durable, call [Raft.Persisted] with its [WriteAck]. This
//     releases votes and acknowledgements, and lets the leader count its own log
//     for commitment. If a newer leader has meanwhile replaced entries of that write, the
//     WriteAck does not cover their replacements.
//  5. Apply Ready.Committed in order, then call [Raft.Applied].
//  6. For each member in Ready.Snapshots, stream a snapshot, then call
//     [Raft.SnapshotDone].
//
// The receiver of a snapshot calls [Raft.WantsSnapshot], makes the state durable
// and steps the [InstallSnapshot] message. It must not process any other input of
// that replica in between. The next Write then resets the log.
//
// If a replica's log has lost entries that were durable, the replica must start
// with Config.Suspect. The driver must remember this across restarts until
// [Raft.Suspect] returns false.
//
// # What it refuses
//
//   - Messages of another group or for another replica, and impossible terms.
//   - Entries out of order, of an unknown kind, or with a membership that does
//     not decode.
//   - Acknowledgements, votes and reads from non-members. Requests from
//     non-members are accepted, because an entry that this replica does not have
//     yet may have added the sender (thesis section 4.1).
//   - Proposals beyond Options.MaxUncommittedBytes.
//   - A membership change while another one is in progress, or before the leader
//     has committed an entry of its own term.
//   - A new voter that is not yet a caught-up learner.
//
// No message makes the core panic. It panics only if the driver breaks the
// contract, for example by acknowledging a write that was never handed out.
//
// # Reading the source
//
// Start with raft.go: the API and the rules for terms. Then there is one file for
// each part of the paper:
//
//	elections.go       RequestVote and pre-vote
//	replication.go     the leader's side of AppendEntries, with progress.go
//	append_entries.go  the follower's side
//	commit.go          commitIndex, and what is handed out to be applied
//	reconfigure.go     membership changes, with membership.go
//	snapshot.go        InstallSnapshot
//	readindex.go       linearizable reads
//	transfer.go        leadership transfer
//
// log.go is the log, durability.go decides which message waits for which write,
// and admit.go validates messages. sleep.go, suspect.go, divergence.go, damage.go and recover.go go
// beyond the paper. invariants.go has the checks that run after every step.
package raft

// Package rafttest tests the core of package raft in a simulated environment: a
// network that drops, delays, repeats and reorders messages, disks that lose
// unsynced writes, and state machines that are flushed late. Checkers verify the
// properties of the Raft paper after every step.
//
//   - [Replica] drives one core by hand, one turn, sync or apply at a time. The
//     paper tests and transcripts of package raft use it directly.
//   - [Sim] runs a group of replicas for some virtual time, with faults drawn
//     from a seed. The same seed gives the same trace and therefore the same
//     hash.
//   - [Checker] verifies Election Safety, Leader Append-Only, Log Matching,
//     Leader Completeness and State Machine Safety (figure 3 of the paper). It
//     also verifies that everything that a message claims to be durable is on
//     disk, that committed entries are durable on a quorum, and that operations
//     are linearizable.
//
// A turn processes everything that a core has ready. The chain at an index is
// the hash of a log through that entry, so equal chains mean equal logs. To
// cut a log is to remove durable entries from its end, as a faulty disk would.
// The replica is then suspect: it must not vote until a leader has repaired
// its log. To flush a state machine is to make its current state durable.
//
// Nothing here reads a clock or starts a goroutine.
//
// To run more seeds of [Sim], use "make run NAME=seeds". A failure prints the
// violated property, the latest events, and the command that replays its seed.
package rafttest

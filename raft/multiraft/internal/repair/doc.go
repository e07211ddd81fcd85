// Package repair decides which replica of a group is right, and when records may be copied from one replica to another.
//
// Everything here is a pure step: it takes the time and what the replicas have answered, and returns what to do next.
// Package multiraft takes the checkpoints, reads the replicas, stores the marks and runs the goroutines. Its comment
// describes the protocol. A new rule of repair belongs here, with a row in a table test. docs/runbooks/damage.md has the rules
// for operators.
//
// # Terms
//
//   - A piece is a bounded part of a key range, as one replica had it at a checkpoint.
//   - A reading is one replica's answer in a comparison.
//   - A dispute is a difference between replicas in which no majority of the voters says who is right.
//   - A patch repairs a replica by replacing only its unreadable key ranges with the records of other replicas.
//   - A witness is a further replica that confirms records before they are copied. A copy without one is unconfirmed.
//
// # Where decisions are made
//
//	compare.go      which replica is right, and what each one is told     Readings.Judge, Readings.Outcome
//	crosscheck.go   whether a damaged replica agrees with a piece         CrossCheck.Step
//	snapshot.go     whether a leader may send its state                   Offers.Next
//	witness.go      who reads for a snapshot, and whether it may end      WitnessScan.Step, StreamCheck.Admit
//	patch.go        who supplies a piece, and whether it may be copied    PieceSearch.Step, PieceCheck.Step
//	unconfirmed.go  what a copy without a witness may not do, how long    Confirmation.Extend
//	schedule.go     when a replica tries a patch, or takes a snapshot     Schedule
//	group.go        what the other members can still do for the group     Group
//	start.go        what a replica knows without its applied record       StartOf
//
// # Contract
//
// The caller reads all replicas at the same index of the log. It records each read in the replica's [Source] before
// the next step. No value is safe for concurrent use.
//
// # What it refuses
//
//   - No record is copied while a replica that was asked contradicts it. Without a witness, all replicas are asked,
//     unless the group needs the receiver to commit.
//   - No snapshot counts as confirmed, unless a witness has read the very records that were sent, at their index.
//   - No replica counts as wrong, unless a majority of the voters or an operator says so.
//   - A copy and its source do not outvote a third replica, unless the copy was confirmed.
//   - No range counts as lost while a replica that may have it is absent.
package repair

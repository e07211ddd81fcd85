// Command model checks the protocol for transactions across shards. It goes through every order of events, and checks
// each state that can occur. docs/internals/architecture.md describes the protocol. The model shares no code with it.
//
//	go run ./tests/model                     # all runs, with all rules
//	go run ./tests/model -without each       # breaks one rule after another, and prints what goes wrong
//	go run ./tests/model -without keep-close -only atomic -run 12,23
//
// # Runs
//
// A run has three shards with one key each, and two transactions with two attempts each. The first client sends a single
// write after its transaction. Messages are delayed, reordered and repeated without limit. A coordinator may stop at any
// step, or return and know only its number.
//
// In the run "12,123", the first transaction writes to shards 1 and 2, and the second to all three. Suffixes add to that:
//
//	+read    a reader of two keys, which fetches both and then checks both
//	+stale   the same, but each fetch may return any earlier state of its shard, even with a locked key
//	+move    one shard moves to another group
//	+fail    an operation of the first transaction fails if the second has not written its key yet, which must undo it
//	+wait    each attempt waits for locks in all shards at once. The router's time-out ends a deadlock, or that of
//	         a participant if the router has stopped
//
// # Properties
//
//	atomic     a transaction takes effect everywhere or nowhere
//	once       it takes effect at most once
//	told       its client hears the true outcome
//	decision   a decision is never contradicted
//	order      the writes of one client keep their order
//	together   the values that the reader returns existed together, at a time during its read
//	released   every lock ends: without any client, and without a participant's time-out if no client stops
//
// rules.go lists the rules of the protocol that a run can break. Without any one of them, a property is violated.
//
// # Limits
//
// The model has no Raft, time, expiry, compares, branches or recovered groups. A shard has one key, sessions never end,
// and two attempts cannot show starvation. No run has a reader beside two transactions that both touch three shards.
package main

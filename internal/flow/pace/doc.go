// Package pace gives the background work of a node one budget, which follows what its clients experience.
//
// Background work is whatever can wait: the first copy of a move, snapshots for new replicas, digests, comparisons,
// checks of files, and backups. Each job states the [Cost] of its next step to the node's [Pacer], which lets it go on
// when the budget allows. All jobs draw on the same budget, so ten of them hurt no more than one.
//
// Work that clients wait for must not use the Pacer. That includes repairs, the catch-up of a move or a replica, and
// everything that a move does while no group serves its shard.
//
// # The rate
//
// Without clients, there is no limit. With clients, a pure step sets the rate ten times a second; see controller. It
// lowers the rate if goroutines wake up late, or if the syncs of the log take much longer than usual. Otherwise it raises
// the rate. Late wake-ups reveal every shortage of processors: the node's own load, other processes on the machine, and
// a container's quota. The rate never falls below [Floor], so all work ends.
//
// Late wake-ups do not say whether clients need the processors. So there is a second floor, in processor time: half of what
// requests leave of the node's cores; see [Machine]. Work begins at that rate, and only slow syncs take it lower. Under full
// load nothing is left, and that floor is zero.
//
// A move also has a fixed cost, because moving a small shard consists of round trips and syncs, which a count of bytes
// would miss. The planner limits the moves that begin by each node's rate without the second floor, because many small
// moves at once delay clients by seconds on a busy machine.
//
// # A minimum rate for copies
//
// An operator may give copies a higher floor; see [Pacer.SetMinRate]. A step of a copy then goes on when the budget
// or the floor of its [Stage] allows it, whichever is sooner. Other work keeps its part of the budget.
//
// Raising the node's one floor would speed up checks and backups too, and the speed of a move would depend on how many
// of its stages share a node. The price is that a node which follows several leaders of moves stores the sum of their
// rates.
//
// # Work for other nodes
//
// A follower cannot delay the entries of a move, because the writes of clients are in the same log. So its leader waits
// in its place. Nodes exchange a [Signal] with their pings. It says whether the sender has clients, what they leave of its
// cores, how much work it causes at the receiver, and how much it accepts from the receiver. A node divides its rate among
// those that cause work on it, including itself.
//
// # Cost when idle
//
// A Pacer has a timer only while background work runs on its node. It measures wake-ups only if there are clients too.
package pace

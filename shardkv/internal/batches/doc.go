// Package batches runs programs in memory, at the leader of a group. A program is a list of Redis commands that run
// together: one command, several of a pipeline, a MULTI or a script. The package reads keys through an interface.
// Package leader decides which programs run together, and handles the result of their log entry.
//
// A [Program] is one request: commands that run one after another and take effect together. languages.go says what a
// command can be. A [Batch] is a set of programs that are committed with one log entry:
//
//  1. If a program uses keys of other groups, the batch fetches those that the node has not cached.
//  2. [Batch.Run] runs the programs in order, on a shared in-memory state. The result is a log entry: the versions of
//     the keys that were read, what has changed, and the replies.
//  3. The group commits the entry, or the node's client commits it as a transaction of several groups.
//
// If a program cannot finish, the others are committed without it. [UnfinishedProgram] gives the reason, and what must
// happen before it runs again. A frame is a program whose commands are independent. If one of them cannot finish, only
// that command is refused; see frames.go.
//
// # Fences across groups
//
// A batch across groups fences its keys after a conflict, because beside constant writes it would never commit. Fences
// exist only in memory, and the commit still compares all keys, so losing one is safe. The price is that a fenced fetch
// writes to the logs, and that other writes may wait until a fence ends.
//
// The batch fetches its keys with a transaction whose steps carry a random ticket. Each step leaves a full fence, for
// which writes, transactions and other batches wait. The commit has the same ticket, so it passes the fences and their
// queues. The batch lifts its fences when it ends. Otherwise they end a second after the group has last admitted one of
// its steps. A lift can miss its fence if the shard has just moved.
//
// Fences are taken with locks, and so in their order. A batch leaves that order if it finds further keys while it runs,
// or has lost a fence in a lower group.
//
// A fenced fetch has the limits of a write, and may return about 4 MiB from each group. If it is refused, the batch
// lifts its fences and fetches without a ticket.
//
// # Terms
//
//   - A space (keyspace.Space) is the in-memory state on which commands run. It records what they read and change.
//   - A page is a part of a large collection or string. It is stored like a key.
//   - A receipt is the stored reply to a command that was sent with ONCE. It keeps the command from running twice.
//   - A fence makes other writes to a program's keys wait, after the program has failed repeatedly because of them.
//   - The home of a transaction on several groups is the group that decides it.
//   - A virtual etcd is a key space that is served through etcd's API.
//   - An import replays the commands of a Redis server, to copy its data into the cluster.
package batches

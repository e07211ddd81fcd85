// Package owners implements keys that end with their owner. Package ownership describes an owner's records and
// commands.
//
// [Run] runs a command at the leader, like a Redis command. So retries, transactions across groups, moves and backups
// need no special code. A renewal is no command: the client extends the expiry of the lease with a plain write.
//
// # How keys end
//
// The roster has a sweep time, like a virtual etcd or a hash with expiring fields. When the group's time reaches it, the
// state machine reports the roster, and repeats that every two seconds until the roster has a later time or is gone. So
// the work survives elections, restarts, moves and restores. The group's leader passes each report to its [Reaper]:
//
//  1. Sweep. If the lease exists, the roster gets the lease's expiry as its sweep time, and that is usually all.
//  2. List reads a page of the roster.
//  3. Remove deletes the page's keys, if they still have the owner's mark. Each request goes to one group, so a group
//     that is down delays only its own keys.
//  4. Forget removes these keys from the roster, and deletes the roster and the reservation with its last entry.
//
// Every step can be repeated, also by two nodes at once. Steps 2 to 4 need no transaction: Put requires the lease, and a
// lease never returns, so the roster of an ended owner does not grow.
//
// Unlike a lease of a virtual etcd, an owner gets no grace period after an election, because its client has to give up
// by the clock anyway.
//
// # Pruning
//
// Clients delete and overwrite owned keys without telling the roster. So the reaper prunes the roster of a live owner
// whenever it has doubled. It takes the same steps, but in step 3 it only reads which keys have lost the mark. Each Put
// gives its entry a new stamp, so that step 4 spares a key that the owner has written again meanwhile.
//
// # The stored roster
//
// A roster is a keyspace.Tables. Its first map leads from stored names to stamps (uvarint), and its second is empty. The
// head has the last stamp, and the length at which the roster is pruned (both uvarint).
package owners

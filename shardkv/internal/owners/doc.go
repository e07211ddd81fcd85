// Package owners implements keys that end with their owner. Package ownership describes an owner's records and
// commands.
//
// [Run] runs a command at the leader, like a Redis command. So retries, transactions across groups, moves and backups
// need no special code. A renewal is no command: the client extends the expiry of the lease with a plain write.
//
// # How keys end
//
// The key list has a sweep time, like a virtual etcd or a hash with expiring fields. When the group's time reaches it, the
// state machine reports the key list, and repeats that every two seconds until the key list has a later time or is gone. So
// the work survives elections, restarts, moves and restores. The group's leader passes each report to its [Reaper]:
//
//  1. Sweep. If the lease exists, the key list gets the lease's expiry as its sweep time, and that is usually all.
//  2. List reads a page of the key list.
//  3. Remove deletes the page's keys, if they still have the owner's mark. Each request goes to one group, so a group
//     that is down delays only its own keys.
//  4. Forget removes these keys from the key list, and deletes the key list and the reservation with its last entry.
//
// Every step can be repeated, also by two nodes at once. Steps 2 to 4 need no transaction: Put requires the lease, and a
// lease never returns, so the key list of an ended owner does not grow.
//
// Unlike a lease of a virtual etcd, an owner gets no grace period after an election, because its client has to give up
// by the clock anyway.
//
// # Pruning
//
// Clients delete and overwrite owned keys without telling the key list. So the reaper prunes the key list of a live owner
// whenever it has doubled. It takes the same steps, but in step 3 it only reads which keys have lost the mark. Each Put
// gives its entry a new stamp, so that step 4 spares a key that the owner has written again meanwhile.
//
// # The stored key list
//
// A key list is a keyspace.Tables. Its first map leads from stored names to stamps (uvarint), and its second is empty. The
// head has the last stamp, and the length at which the key list is pruned (both uvarint).
package owners

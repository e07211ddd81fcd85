// Package rebuild reconstructs the data of a cluster at a point in time, called the cut. The cut is a moment: a value
// of the groups' hybrid logical clocks. The input is a snapshot of each group at any index, and all log entries after
// that index.
//
// This package is a part of the node, and its API may change in any release.
//
//  1. Install the state of each group.
//  2. Apply its log, up to the first entry whose moment is later than the cut. A cause in one group never has a later
//     moment than its effect in another, so the combined state is consistent: if it includes the decision of a
//     transaction, it also includes all of its prepares.
//  3. Settle chooses one copy of each shard, and resolves the transactions that were in flight. They are committed if
//     their home group had decided to commit, and aborted otherwise.
//  4. Records returns what the cluster held.
//
// A page is a part of a large collection or string, and is stored like a key. A virtual etcd is a key space that is
// served through etcd's API. The home group of a transaction on several groups is the one that decides it.
//
// To follow a growing archive, postpone Settle, and repeat Advance and step 2 for each later cut. Changes then lists
// the records that have changed, and View reads them.
//
// The groups run the same state machine as in a cluster. Their states are in a store of their own on the disk, so
// memory stays bounded.
package rebuild

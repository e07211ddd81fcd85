// Package rebuild finds out what a cluster held at some moment of its groups (their hybrid logical clocks), from copies
// of the groups: the state of each at any index, and all log entries after it.
//
//  1. Install the state of each group.
//  2. Apply its log. That stops before the first entry whose moment is later than the cut. Whatever an entry follows
//     from, in another group, has no later moment. So the groups together have a state that is whole: if the
//     decision of a transaction is in it, so are all its prepares.
//  3. Settle chooses one copy of each shard, and ends the transactions that were under way: they take effect if
//     their home had decided so, and otherwise never.
//  4. Records returns what the cluster held.
//
// To follow an archive, put off Settle: repeat Advance and step 2 for each later cut. Changes then names the records
// that have changed, and View reads them.
//
// The groups run the same state machine as in a cluster. Their states are in a store of their own on the disk, so
// memory stays bounded.
package rebuild

// Package backup copies a cluster into a repository, and writes what a copy has into another cluster.
//
// # Create
//
//  1. Copy the state of each group, from any replica. From the index of that state on, follow the group's log.
//     So it does no harm that the states are of different moments.
//  2. When all states are there, choose the cut: a moment of the groups' hybrid logical clocks that is not before anything
//     that was acknowledged until now. Mark it in the log of each group, and follow the logs to these marks.
//  3. Save the record. Without it, the rest is never found.
//
// If a node fails, another replica continues. If none has the next log entries any more, the group begins again.
// Nothing is stored at the nodes for it.
//
// # Archive
//
// An archive makes records in the same way, one after another. All but the first have only logs. With the logs of all groups one can go
// back to any moment between the first cut and the last.
//
//   - The nodes keep the log after the last record for half an hour, as far as their disks have room (KeepLog). So an archive that fails or is
//     killed continues from its last record, and nothing is missing. It handles every failure in this way, whether in the repository or in the cluster.
//   - A new group is found within about a second. Its log is copied from its first entry on, so it needs no state.
//   - When a group has been removed, its nodes keep it until the archive has the end of its log. Only a log after
//     which the group has no shards counts as ended: the replica that was asked last may have been cut off.
//   - If a part of a log is missing nevertheless, Spans has a gap until the next record with a state of that group.
//
// # Restore
//
// Package shardkv/rebuild finds out what the cluster held at the cut. That is written into another cluster, which may have
// other nodes, groups and shards. The records travel through the groups' logs, in the order of their keys. Each replica
// writes them to finished files of its state store (docs/decisions/0022).
//
// # Follow
//
// A Mirror is a rebuilt cluster that is not settled, and applies each new record of an archive. A Follower keeps a
// standby equal to one (docs/decisions/0031):
//
//  1. Close the standby, with a held clock (Target). Raise the versions of all shards, which shuts out earlier
//     followers.
//  2. Compare each slice with the mirror, and clear and write those that differ.
//  3. For each record, send what the changed keys and pages have now. Then let the clock go on. Meanwhile compare one
//     slice after another.
//  4. TakeOver gives the place to the standby. When the follower sees that, it applies the last records, settles the
//     mirror, sends what that has changed, marks all groups as complete, and opens them.
//
// The follower stores nothing that lasts. After a crash or a gap it begins at step 1.
//
// If the location is lost, TakeOver asks the follower through the standby's groups, or opens the standby as it is
// (lostarchive.go). The location also keeps a replaced primary from serving again (thaw.go, docs/decisions/0032).
package backup

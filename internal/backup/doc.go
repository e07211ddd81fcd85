// Package backup copies a cluster into a repository, and restores such a copy into another cluster.
//
// # Terms
//
//   - A moment is a value of the groups' hybrid logical clocks. The cut is the moment that a backup represents.
//     A mark is the log entry that records a cut in one group.
//   - A state is a snapshot of one group. A whole backup has a state of every group, so it needs no other record.
//   - A location is the directory or bucket of a repository. Its ownership says which cluster stores backups there.
//   - A [Record] describes a backup, or one increment of an archive. A rebuild.Record is a stored key or page. A page
//     is a part of a large value, and is stored like a key.
//   - A slice is a set of source shards and target shards that cover the same keys. The two clusters may have
//     different numbers of shards, so one side of a slice has a single shard, and the other has one or more.
//   - A cluster is closed during a restore or an import, as a standby, and while it is frozen. A closed cluster refuses
//     clients, except that an import allows reads. A closed state says why a group is closed, and under which name. A step
//     is a request that checks or changes a closed state. A load is a request that writes keys into a shard.
//   - A primary is a cluster that archives, and a standby is a cluster that follows the archive.
//   - To freeze a cluster is to close it with its keys, so that a successor misses no write.
//   - To hold a clock is to keep a closed cluster's time from passing a limit, so that no key expires early.
//   - To settle is to resolve the transactions and shard moves that were in progress at a cut.
//
// # Create
//
//  1. Copy the state of each group from any replica, and follow the group's log from there. Because of the logs, the
//     states need not be from the same moment.
//  2. When all states are copied, choose a cut that includes every write acknowledged so far. Mark the cut in the log
//     of each group, and follow the logs to these marks.
//  3. Store the users (users.go), and save the record, which makes the backup visible.
//
// If a node fails, the copy continues from another replica. If no replica has the next log entries any more, the copy
// of that group starts over. The nodes store nothing for a backup in progress.
//
// # Archive
//
// An archive makes records in the same way, one after another. All but the first contain only logs. With the logs of
// all groups, any moment between the first and the last cut can be restored.
//
//   - The nodes retain the log after the last record for half an hour, if their disks have space (KeepLog). So an
//     archive can continue from its last record without a gap. It recovers in this way from being killed, and from
//     every failure of the repository or the cluster.
//   - A new group is found within about a second. Its log is copied from the first entry, so it needs no state.
//   - The nodes retain a removed group until the archive has the end of its log. The log counts as complete only if
//     the group has no shards at its end, because the replica that was read last may have been cut off.
//   - If part of a log is lost anyway, Spans has a gap until the next record with a state of that group.
//   - The archive holds the repository's backup lock only while it copies states; see stateLock.
//
// # Restore
//
// Package shardkv/rebuild reconstructs the cluster's data as of the cut. The data is then written to another cluster,
// which may have different nodes, groups and shards. It passes through the groups' logs in key order, and each replica
// builds table files for its state store directly from it; see "Bulk data" in package statestore.
//
// A [LiveRestore] writes into a cluster that keeps serving. It asks each shard which keys it lacks, and inserts those; see
// insertion.go. Deletions leave no record, so a key that was deleted on purpose returns too.
//
// # What other packages build on
//
// Standbys (internal/backup/standby), imports and exports share these parts:
//
//   - A [ReplayedCluster] is a local reconstruction of a cluster that applies each new record of an archive. It is not
//     settled, so it may contain unfinished transactions.
//   - A [Target] is a closed cluster that takes keys. Its [Loader] sends the steps and loads.
//   - The location keeps a replaced primary from serving again (replaced.go).
package backup

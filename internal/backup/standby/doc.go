// Package standby keeps a second cluster equal to a primary, and switches over to it. It does the work of the commands
// follow, take-over and freeze. Package internal/backup reads the archive and writes the keys, and its "Terms"
// apply here too. This package uses those types directly, without an interface of its own, because a standby is a restore
// that does not end, and needs most of what a restore does.
//
// # Terms
//
//   - A take-over makes the standby replace the primary. It first claims the location, which means that it makes the
//     standby the owner.
//   - To thaw a cluster is to undo its freeze.
//
// # Follow
//
// A Follower keeps a standby equal to a [backup.ReplayedCluster] (docs/decisions/0031):
//
//  1. Close the standby and hold its clock ([backup.Target]). Raise the versions of all shards, which fences off earlier
//     followers.
//  2. Compare each slice with the replayed cluster, and rewrite those that differ.
//  3. For each record, send the current values of the changed keys and pages. Then let the clock advance. In the
//     background, compare one slice after another.
//  4. TakeOver gives the location to the standby. The follower then applies the last records, settles the replayed
//     cluster, sends the resulting changes, installs the users (users.go), marks all groups as complete, and opens them.
//     If it cannot install the users, it leaves them and the opening to TakeOver.
//
// The follower has no persistent state. After a crash or a gap it starts again at step 1.
//
// If the location is lost, TakeOver signals the follower through the standby's groups, or opens the standby as it is
// (lostarchive.go). The location also keeps a replaced primary from serving again (thaw.go).
//
// # What it refuses
//
// Unless the operator accepts a loss:
//
//   - A take-over before the archive shows that the primary is frozen.
//   - A thaw if a standby or a Redis may have replaced the cluster.
//   - To abandon a standby that may have the only copy of the keys.
//
// Unless the operator leaves the users out, it also refuses to open a standby that is less protected than its primary.
package standby

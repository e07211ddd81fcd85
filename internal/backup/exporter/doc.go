// Package exporter copies a cluster into a single Redis or Valkey, and keeps that up to date until the cluster is
// frozen. It reads the cluster's archive, through a backup.ReplayedCluster.
//
//  1. Check that the server is an empty master of version 7.0 or later, and that it can store all keys.
//  2. Send each key with RESTORE. A mark, the key flotilla:export, says that the server holds an unfinished export.
//  3. For each record of the archive, send the complete value of each changed key. So a key that expires at the
//     server comes back if the cluster has extended its TTL. Large keys are sent at most once a minute.
//  4. At the first new record that shows the cluster as frozen, resolve the transactions in progress, send the
//     remaining changes, and compare the key counts. If a later record shows that the cluster has stayed frozen,
//     remove the mark. Only then does the server hold a consistent snapshot of the cluster.
//
// If the connection breaks, a range of keys is cleared, or the archive has a gap, the exporter deletes its keys and
// starts again at step 1.
//
// The exporter deletes and replaces only keys that it has written itself. Before each batch it compares the server's
// count of write commands with the count in the mark, and stops if they differ. WATCH covers the time between this
// check and the batch.
//
// Virtual etcds (the key spaces of the etcd port) and the receipts of the command ONCE (the replies that it stores
// for retries) are left out.
package exporter

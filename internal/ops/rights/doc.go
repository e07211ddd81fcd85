// Package rights gives a cluster the users of another one, whose keys it receives by a restore or a take-over.
//
// The source is the cluster that was backed up, and the target is its successor. A [Transfer] adds the users that the
// target lacks, and then enforces rights if the source did. It changes no user that is configured at the target, so it
// is safe to repeat.
//
// A transfer never fails, because a successor must be able to open. Its [Result] says what is still unprotected, and so
// does the target's status.
//
// # What it refuses
//
// It installs nothing if the caller could then no longer manage users, or open the cluster.
package rights

// Package rights gives a cluster the users of another one, whose keys it receives by a restore or a take-over.
//
// The source is the cluster that was backed up, and the target is its successor. A [Transfer] adds the users that the
// target lacks, and the names of deleted ones, which no node may take. It then enforces rights if the source did. It
// replaces a configured user only if that escapes the source's restrictions altogether. It is safe to repeat.
//
// A successor must not open while it is less protected than its source. [Transfer.Check] foresees that before anything
// is written, and [Result.Exposure] says it afterwards. If an operator chooses to open it anyway, the [Result] names what
// is unprotected. The target's status shows missing users and enforcement.
//
// # What it refuses
//
// It installs nothing if the caller could then no longer manage users, or open the cluster. A caller without a user
// keeps the rights that it has: it gets an unrestricted user before rights are enforced.
package rights

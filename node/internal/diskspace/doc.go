// Package diskspace keeps a cluster working while disks fill up.
//
// The level of a disk says how full it is: disk.SpaceAmple, disk.SpaceLow (the reserve is in use) or disk.SpaceExhausted
// (full). A ballast is a file that reserves disk space.
//
// A [Disk] watches this node's disk, keeps its ballasts, and reclaims the space of deleted data. [Groups] combines its level
// with those that the other nodes send, and decides for each group.
//
// # What it refuses
//
// A group refuses new data unless a majority of its voters has space. Reads and deletes still work. A node with a full disk
// drops large appends and snapshots of the groups that can commit without it, and transfers its leaderships.
package diskspace

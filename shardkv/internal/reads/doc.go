// Package reads decides how a group answers a read. It has no goroutine, mutex or clock: it reads one view of the store,
// and returns an [Outcome], which package shardkv carries out.
//
// A [Read] has one of four forms. Each gets to its keys through [Source], which checks that the group serves their shard,
// and that no lock is in the way. The forms differ in what they do at such an obstacle:
//
//	ops.go       queries on one or more shards        returns the obstacle
//	frame.go     small reads of many callers          refuses that command
//	scan.go      one range in several shards          returns it at the first shard; ends before a later one
//	program.go   read-only commands and scripts       returns it
//
// A rule for all reads belongs in Source.open if it is about shards or locks, and in [Source.Answer] otherwise.
package reads

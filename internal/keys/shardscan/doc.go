// Package shardscan scans many shards with few requests. The Go client and the Redis port share it.
//
// A run is a list of shards of one group that share a request. [SortByGroup] sorts the shards, [CutRun] splits off the
// next run, [AddRun] adds the run to a request, and [SplitResponse] splits the response by shard. The node always scans
// the first shard of a run, but may stop before any later shard, for example one that has moved. The caller then
// requests the remaining shards again, so a stale shard map only costs extra requests.
//
// A short scan takes one request for each group: [CutGroup] or [SplitByGroup] makes the runs,
// and [AddMergedRun] asks for one page with the keys of all their shards. The node may decline or stop early. The caller
// then reads the remaining shards in ordinary runs.
//
// A [Walk] uses these to read one page of the Redis command SCAN.
package shardscan

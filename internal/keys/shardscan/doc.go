// Package shardscan makes scans of many shards with few requests. The Go client and the Redis port share it.
//
// [Order] sorts the shards by their groups. [Cut] takes a run from them: shards of one group that share a request.
// [Ask] puts the run into a request, and [Read] takes the response apart. The node may stop before any shard but the
// first, for example because it has moved. The caller then asks again for the rest. So a stale map costs only requests.
//
// Below feature level 4 a node may be of release 0.3.0, which scans only the first shard. Each run then has one.
package shardscan

// Package watches turns the history of a group into the messages of a watch.
//
// Package shardkv receives the request, and calls [Watch.Report] when the group has committed
// something and [Watch.ReportProgress] once a second. Report reads one piece of the history from
// where the watch is, so nothing is buffered for a slow client:
//
//	events.go   changes, for each shard from BEGIN to MOVED or COMPACTED
//	keys.go     the keys of a shard, if the watch starts with them; empty.go has the shards without any
//	horizon.go  transactions that may be acknowledged, but are not in the history yet
//	room.go     memory for large messages, for which a watch may have to wait
//	waker.go    which watches a commit concerns
//
// A watch of a shard begins when the shard is served here. It ends if the shard was handed off and
// all its changes are reported, or if the history no longer has the next change.
package watches

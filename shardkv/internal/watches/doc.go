// Package watches turns the history of a group into the messages of a watch.
//
// The history is the list of the group's recent changes, which each replica keeps in memory. An intent is what a group
// stores of a transaction on several groups until it learns the decision of the transaction's home group. A page is a
// message with a part of a shard's initial snapshot. A piece is the part of the history that is read at a time. A
// shard's version counts its writes, and the hand-off is the entry with which a group stops serving a shard.
//
// Package shardkv receives the request. It calls [Watch.Report] when the group has committed something, and
// [Watch.ReportProgress] once a second. Each Report reads one piece of the history, starting at the watch's position,
// so nothing is buffered for a slow client.
//
//	events.go   changes, for each shard from BEGIN to MOVED or COMPACTED
//	keys.go     the initial snapshot of a shard's keys; empty.go is a fast path for empty shards
//	horizon.go  transactions that may be acknowledged, but are not in the history yet
//	admission.go  memory for large messages, for which a watch may have to wait
//	waker.go    which watches a commit concerns
//
// A watch of a shard begins when the shard is served here. It ends if the shard was handed off and
// all its changes are reported, or if the history no longer has the next change.
package watches

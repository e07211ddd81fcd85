// Package metrics defines all Prometheus metrics of a node: their names, their help texts and how their values are computed.
//
// The other parts of the node know nothing of Prometheus. They count for themselves, and a method Export... of [Metrics]
// takes the functions that read their counts. It may be called only once. Durations arrive as events instead, such as
// [Metrics.Synced].
//
// # Where a new metric goes
//
// A count in the Stats of the host, the groups' server, channels or the Redis port needs one line in stats.go. Any other
// metric goes into the file of its subject, and node/metrics.go connects a new source. Then run make reference.
//
// # What it refuses
//
// Metrics can be read without a password, so none names a key. No metric has a series for each group or virtual etcd,
// because there may be thousands. For the same reason, only a limited number of users have their own series.
package metrics

// Package probation records a node's failures, so that the config group can put a node that keeps failing on probation.
// Other nodes then lead its groups, and take over its replicas if the probation lasts.
//
// [Failures] keeps the record across restarts, and recognizes crashes and disk errors by marks: empty files in the data dir
// whose existence records a fact. A [Monitor] adds damage and lasting faults while the node runs.
//
// The package only reports. The config group decides when a probation begins and ends.
package probation

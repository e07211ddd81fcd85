// Package readiness decides whether a node is ready, and says what it still waits for.
//
// A [Tracker] computes the answer whenever it is asked. /readyz, the gRPC health service ([HealthService]), the node's
// reports and node.Node.WaitReady all ask it, so they agree.
//
// # What it refuses
//
// A node is not ready while it stops, or during a standstill: a time in which a part of its host makes no progress. After a
// restart it is not ready until its replicas have caught up, so that a rolling restart may then stop the next node.
package readiness

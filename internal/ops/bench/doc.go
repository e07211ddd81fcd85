// Package bench implements flotilla bench. [Run] sends a workload of reads and writes to a cluster, and measures
// throughput and latency. [MoveBench] measures how moving a shard affects clients.
//
// Each client of the workload keeps its pipeline of requests in flight. Without a rate, a client sends the next
// request when it receives a response, and latency counts from the time of sending.
//
// With a rate, all requests share one schedule. A client takes the next request from it when its pipeline has room,
// and latency counts from the scheduled time. A stalled cluster therefore does not slow down the schedule, which
// would hide the stall (coordinated omission).
//
// Only successful requests count for latencies.
package bench

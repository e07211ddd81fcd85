// Package plan decides which worker of a set owns which partitions. It is pure: it reads no clock and sends nothing.
// Package client/partition runs it, and package store keeps its state in the cluster.
//
// Each worker writes a [Report]. [Step] computes the next [Table] from the reports, and the worker writes that table if it
// has not changed meanwhile. So any number of workers may run steps at once. The oldest does so after every change.
// Another does so to join, to leave, to remove a dead worker, or if its report has waited for a tenth of a TTL.
//
// # Safety
//
// A partition leaves an entry in one of three ways:
//
//   - The entry's lease has ended.
//   - The worker has confirmed an [Order]. It does not open the partition again while its table has that order.
//   - The worker has reported that it leaves, and that it no longer works on the partition.
//
// All other rules, and all times, decide only where and when partitions move.
//
// # A step
//
//	members.go    a worker joins or leaves, or is removed
//	step.go       confirmed orders release their partitions
//	failures.go   failures and deaths enter the history
//	unserved.go   ownerless and failed partitions get new owners, at once
//	served.go     pins, drains and the shares of shares.go move others, in the rounds of pace.go
//	health.go     workers become ready or failing
//
// A step needs the reports of all workers. An entry lacks one if somebody has deleted it, or if release 0.6.0 stored the
// table. The step then drops [Head.IsPlanned], which cancels all orders, and only lets workers join, leave and be removed.
// Planning begins again once each such entry has a report, or has ended.
//
// # Failures
//
// A worker reports a load before it begins. A dead worker gets partitions until it is removed. If those counted as its
// loads, the loss of a zone would park healthy partitions.
//
// Failures are remembered by process, not by name, and all new processes share one wait. That bounds a loop of crashes
// with any names, and lets a fixed release try soon after a single failure.
//
// # Terms
//
//	newcomer   a process that has neither opened a partition nor failed
//	rest       the time after a failure in which a worker gets only what no other can take
//	trial      the one partition that a newcomer gets first, or a worker after its rest
//	suspect    a partition that a worker was loading when it died
//	parked     a suspect that has killed two serving workers. It has an owner, which does not open it
//	sick       parked, or failed on two workers
package plan

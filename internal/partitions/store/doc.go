// Package store keeps the state of a set of partitions in the cluster. It uses only the public API of package client.
//
// Programs of different releases share a set, so these keys may only gain fields. The values are JSON, with the fields
// of the types in package plan.
//
//	SET/{SET}/table/head           plan.Head and "format":1. Each change of the table rewrites it
//	SET/{SET}/table/wishes         plan.Wishes. Only operators write it
//	SET/{SET}/table/worker/NAME    plan.Entry
//	SET/{SET}/state/failures       plan.History
//	SET/{SET}/state/worker/NAME    plan.Report. Only that worker writes it
//	SET/{SET}/lease/NAME           the name of a lock, whose value is its TTL, such as "10s"
//	SET/{SET/5}/fence              the name of the worker that has last claimed partition 5
//	SET/{SET/5}/data/              the prefix for the application's keys of partition 5
//
// All workers and callers mirror table/. Only the oldest worker mirrors state/, and others read it for a step. So a step
// may see the two parts as of different times. Each step therefore rewrites the history, and is written only if both the
// head and the history are unchanged. Its reports are then at least as new as those of the step before it.
//
// A table that cannot be decoded is an error, because it decides who may serve. A report that cannot be decoded counts as
// missing, and such a history or such wishes as empty. Entries that conflict are an error too, which workers repair; see
// [ConflictError].
//
// A restore into a cluster that serves leaves out the entries, the reports, the history and the leases. Package
// internal/keys/presence knows their names.
package store

// Package partition spreads the keys of your own service over its workers. It uses only the public API of package client.
//
// This package is for users: its API is kept from release to release.
//
// A set has a name and a fixed number of partitions, and each key hashes to one of them. Workers [Join] the set, and each
// gets a share. The owner of a partition keeps its state in memory, and handles its requests in [Worker.Do]:
//
//	w, err := partition.Join(ctx, c, partition.Options{Set: "carts", Partitions: 256, Address: addr}, loadCarts)
//	if err != nil {
//		return err
//	}
//	defer w.Leave()
//	...
//	err = w.Do(ctx, user, func(p *partition.Partition, carts *Carts) error { ... })
//
// Callers [Follow] the set. [Directory.Owner] names the worker for a key, and [Directory.Dial] routes gRPC calls by key.
// examples/counter is a complete service, which docs/partitions.md explains.
//
// # Guarantees
//
//   - Once a holder has opened a partition, no fenced write of an earlier holder takes effect. That does not depend on
//     clocks. A write is fenced if it uses [Partition.Commit] or [Partition.Held].
//   - A holder's context ends before the next holder opens the partition. As with a [client.Lock], this does not hold if
//     the cluster's clocks jump forward, or if somebody deletes the set's keys. Reads from memory rely on it.
//   - At equal weights and without failures, limits or pins, the shares differ by at most one partition. A join moves only
//     the newcomer's share, and a leave or a death only the partitions of that worker. With fewer partitions than workers,
//     a hash decides who has one, so a join may move a set's only partition.
//   - A partition stays with a worker that serves it until the next one has time to load it, unless the first leaves or
//     dies. A new worker that cannot open anything stops one partition at a time.
//   - An idle worker sends one write in a quarter of its TTL, and has three watches, for any number of partitions and
//     workers. The oldest has four.
//
// # How it works
//
// Each worker holds a lock with its name, its lease. The table lists the workers from the oldest to the youngest, each
// with its partitions. All workers and callers mirror it. Each worker reports which partitions it has opened, and which
// have failed. The oldest computes the next table from the reports, and writes the difference if the table has not changed
// meanwhile. It needs no election, because any other worker may do the same at any time.
//
// A partition leaves a worker in one of two ways. The worker confirms that it has closed it. Or its lease ends: each worker
// watches the lease of the next one in the table, and then removes that worker.
//
// The new owner claims a partition by writing its fence. The version of that write is the token, and Held compares it.
//
// The fence is in the shard of the partition's data, so a fenced write costs one log entry. A lock for each partition
// would make renewals and watches grow with their number. Consistent hashing needs no table, but gives uneven shares,
// and workers with different views would disagree about an owner.
//
// The partition of a key is its XXH64, with seed 0, modulo the number of partitions. Programs of different releases share
// a set, so that never changes. internal/partitions/store lists the keys, and internal/partitions/plan has the rules.
//
// # Reading the source
//
//	core.go         a worker's life: one lease after another
//	membership.go   its loop under one lease, with writer.go and successor.go
//	holdings.go     its partitions, and which calls may use them
//	holding.go      one partition from its claim to its end, with loader.go and handover.go
//	directory.go    the mirror of the table, on which grpc.go routes calls
package partition

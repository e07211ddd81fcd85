// Package partition spreads the keys of your own service over its workers. It uses only the public API of package client.
//
// A set has a name and a fixed number of partitions, and each key hashes to one of them. Workers [Join] the set, and each
// gets an equal share. The owner of a partition keeps its state in memory, and handles its requests in [Worker.Do]:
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
// examples/counter is a complete service, and docs/routing.md has the recipes.
//
// # Guarantees
//
//   - Once a holder has opened a partition, no fenced write of an earlier holder takes effect. That does not depend on
//     clocks. A write is fenced if it uses [Partition.Commit] or [Partition.Held].
//   - A holder's context ends before the next holder opens the partition. As with a [client.Lock], this does not hold if
//     the cluster's clocks jump forward, or if somebody deletes the set's keys. Reads from memory rely on it.
//   - The shares differ by at most one partition. A join moves only the newcomer's share. A leave or a death moves only
//     the partitions of that worker.
//   - An idle worker sends one write in a quarter of its TTL, and has three watches, for any number of partitions and
//     workers.
//
// # How it works
//
// Each worker holds a lock with its name, its lease. The table lists the workers from the oldest to the youngest, each
// with its partitions. All workers and callers mirror it. There is no coordinator: a worker computes the next table
// with a pure step, and writes the difference if the table has not changed meanwhile.
//
// A partition leaves a worker in one of two ways. The worker gives up what exceeds its share, after the work on it has
// ended. Or its lease ends: each worker watches the lease of the next one in the table, and then removes that worker.
//
// The new owner claims a partition by writing its fence. The version of that write is the token, and Held compares it.
// Why it works this way: docs/decisions/0057.
//
// # Keys
//
// Programs of different releases share a set, so neither these keys nor the hash may change. The partition of a key is
// its XXH64, with seed 0, modulo the number of partitions.
//
//	SET/{SET}/table/head           {"format":1,"partitions":256}; each change of the table rewrites it
//	SET/{SET}/table/worker/NAME    {"address":"host:80","lease":17,"rank":3,"leaving":true,"partitions":[0,5]}
//	SET/{SET}/lease/NAME           the name of a lock, whose value is its TTL, such as "10s"
//	SET/{SET/5}/fence              the name of the worker that has last claimed partition 5
//	SET/{SET/5}/data/              the prefix for the application's keys of partition 5
package partition

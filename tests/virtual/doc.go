// Package virtual tests whole nodes in virtual time, through their ports, as clients use them. It contains only tests.
// The gate runs those in tests/steady.txt, and make ci the others. The build tag "long" adds further faults.
//
// They show three things:
//
//   - Features that the simulator does not cover survive kills, cut links and moves: ONCE, the expiry of
//     hash fields, users, client-side caches and the etcd port. Each has a workload and a checker, which
//     run under each fault in faults_test.go. The files promises_*.go do the same for the guarantees in
//     the doc comments of the Go client's Update, Mirror, Watch, Lock and Subscribe.
//   - The time limits in the docs hold. Each limit is a constant whose comment names its source.
//     If the docs give no figure, the comment says so, and derives one from the product's timeouts.
//   - Each operation takes the round trips that its row in roundtrips_*.go lists. The flag -rows selects rows.
//
// Computation and disk I/O take no virtual time, and a message takes a millisecond. So a limit depends only on
// timeouts and round trips, not on the speed of the machine. If a test exceeds a limit, either the product or the docs
// are wrong. Run a test with -v to see its measurements.
//
// A virtual second of an idle cluster costs about 20 ms of CPU, so clients pause between their calls.
//
// # Terms
//
//   - A scenario is a cluster of three nodes, one fault, and the clients that run during that fault.
//   - The victim is the node that cannot serve during a fault. The other nodes are the survivors.
//   - The finder port is a node's second Redis port, at which Sentinel and cluster clients find the nodes.
//   - An order is an operator's request to the config group, such as draining a node or changing a user.
//   - A frame is one request in which a client sends the small commands of many callers to a group.
//   - A page is a part of a large collection or string. It is stored like a separate key.
//   - One group decides a transaction on several groups. The others are its participants.
//   - A virtual etcd is one named set of keys, leases and revisions that the etcd port serves.
//   - The data groups store the keys. Their IDs begin at 2, because group 1 is the config group.
//   - A table is a file of the state store (an sstable). A row is a key and its value in such a file.
//   - A halted replica has stopped applying its log, because its data is unreadable or differs from the others'.
//   - A round of the files promises_*.go is one transaction that writes the next number to a set of keys, the ledger.
//   - A mirror is the Go client's local copy of the keys with a prefix. In lostarchive_test.go it is the follow
//     process's local copy of a cluster.
//
// The files import*.go test imports from Redis:
//
//   - A closed cluster refuses the writes of ordinary clients. An import closes the cluster, and opens it at the end.
//   - The position is a key in which an import records how much of its source it has applied.
//   - Finish and abandon are the commands that end an import. Finish makes the source refuse writes, seals the position
//     so that no importer can advance it, and opens the cluster. Abandon deletes the imported keys.
//
// The tests that use regions (standby_test.go) have two clusters, a primary and a standby:
//
//   - The location is the directory that stores the primary's backups.
//   - An archive is the process that keeps copying a cluster's logs to the location, and also the data that it has
//     written. It adds a record every second, which describes one consistent state of the cluster.
//   - The follow process (standby.Follower, not a Raft follower) applies those records to the standby.
//   - A frozen cluster refuses reads and writes. A take-over turns the standby into the new primary. A planned
//     take-over requires a frozen primary, and loses no writes.
package virtual

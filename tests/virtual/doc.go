// Package virtual tests whole nodes in virtual time, from outside: through their ports, as clients use
// them. It has only tests, and they are part of make test. Those with the tag long add
// further faults.
//
// They show two things:
//
//   - What the simulator lacks keeps its promises through kills, cuts and moves: ONCE, the expiry of
//     hash fields, users, client-side caches and the etcd port. Each has a workload and a checker, which
//     run through each of the faults in faults_test.go. The files promises_*.go do the same for
//     the doc comments of the Go client's Update, Mirror, Watch, Lock and Subscribe.
//   - The limits on time that the docs give hold. Each limit is a constant that names its source.
//     Where the docs give no figure, the comment says so, and derives one from the product's timeouts.
//
// Computing and disks take no time here, and a message takes a millisecond. So a limit is about
// timeouts and round trips, and the speed of the machine has no effect. If a test misses one, the
// product or the docs are wrong. Run it with -v to see what it has measured.
//
// A virtual second of an idle cluster costs about 20 ms of CPU, so clients pause between their calls.
package virtual

// Package virtual tests whole nodes in virtual time, through their ports, as clients use them. It contains only tests,
// which are part of make test. The build tag "long" adds further faults.
//
// They show two things:
//
//   - Features that the simulator does not cover survive kills, cut links and moves: ONCE, the expiry of
//     hash fields, users, client-side caches and the etcd port. Each has a workload and a checker, which
//     run under each fault in faults_test.go. The files promises_*.go do the same for the guarantees in
//     the doc comments of the Go client's Update, Mirror, Watch, Lock and Subscribe.
//   - The time limits in the docs hold. Each limit is a constant whose comment names its source.
//     If the docs give no figure, the comment says so, and derives one from the product's timeouts.
//
// Computation and disk I/O take no virtual time, and a message takes a millisecond. So a limit depends only on
// timeouts and round trips, not on the speed of the machine. If a test exceeds a limit, either the product or the docs
// are wrong. Run a test with -v to see its measurements.
//
// A virtual second of an idle cluster costs about 20 ms of CPU, so clients pause between their calls.
package virtual

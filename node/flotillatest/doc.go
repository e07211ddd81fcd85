// Package flotillatest gives a test a Flotilla cluster of its own.
//
//	func TestOrders(t *testing.T) {
//		cluster := flotillatest.Start(t, flotillatest.Nodes(3))
//		shop := NewShop(cluster.Client())
//		...
//		cluster.Kill(cluster.LeaderOf("order:7"))
//		...
//	}
//
// This package is for users: its API is kept from release to release.
//
// The nodes are the real ones, with their Raft groups, stores and ports. They run in the test's process, listen at
// free ports of 127.0.0.1, and keep their data in a temporary directory. They need no binary and no container, and end
// with the test. If the test fails, it prints the last lines of their logs.
//
// Tests with clusters may run in parallel. They cannot run in a bubble of testing/synctest, because the nodes use
// real sockets.
package flotillatest

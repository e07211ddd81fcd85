// Package cluster is the harness for all tests that need whole nodes. A [Cluster] starts, kills and restarts nodes,
// connects clients, sends administrative commands, and waits until the cluster has settled, which means that its background
// work is done. [Cluster.Bootstrap] creates and initialises a cluster. A [NodeRun] is one run of a node.
//
// A [Backend] runs the nodes:
//
//   - cluster/embedded runs them in the test's process, in virtual time on a network in memory. A
//     test there can cut and delay links, and check the times that the manual promises.
//   - tests/internal/processes runs the binary. A test there can send signals, fill disks and mix
//     releases. It checks correctness within a generous deadline, but never speed.
//
// Nodes are numbered from 0, and named n1, n2 and so on. A method without an error result fails the test if something
// goes wrong, so only the test's goroutine may call it.
//
// This package does not import node, and uses only calls that every release supports.
package cluster

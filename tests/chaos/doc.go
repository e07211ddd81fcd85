// Package chaos tests clusters of real processes. While many clients run, it kills, pauses and stops nodes, partitions
// the network in many ways, changes clocks, and makes disks slow, full or faulty.
//
// # Running it
//
// The tests need Linux and Go, and build their own binary.
//
//	go test -tags chaos ./tests/chaos       the short run: every test, each fault once, and 30 s of random ones
//	make chaos DURATION=30m NODES=5         random faults, for 30 minutes, on 5 nodes
//	make chaos SEED=7                       the faults of seed 7
//	make run NAME=chaos-links               one link at a time cut, and all links slow
//	make run NAME=chaos-archive             an archive of backups during random faults
//	make run NAME=chaos-damage              flipped bits on all disks during random faults
//	make run NAME=chaos-upgrade             a rolling upgrade from the last release during random faults
//	make unattended DURATION=45m            seven nodes that get no command while all kinds of things break
//	go test -tags chaos ./tests/chaos -v -run TestFaults
//	                                        each scenario by itself
//	go test -tags chaos ./tests/chaos -v -run TestRedisHistories
//	                                        single Redis commands at all nodes during faults, with both hashes
//
// # What is checked
//
//   - Responses are linearizable.
//   - Every acknowledged write is present.
//   - Every increment and every token that was appended to a string or a list
//     took effect once, and a watch reported it once.
//   - Transfers between 100 accounts in all shards took effect once and as a
//     whole, and the total of the accounts never changed.
//   - After the faults are healed, every shard serves again.
//   - No process ends unless the test ended it, or its disk failed.
//   - No node uses more than 1 GiB of memory.
//   - In the end all replicas of a group hold the same data.
//   - In the end flotilla verify finds no damage. Unless the test has flipped bits,
//     the cluster has never found any.
//
// The tests log how long clients waited, and fail only at a generous deadline. The tests in virtual time assert the
// time limits. tests/mutants plants bugs that these tests must find.
//
// # The unattended run
//
// TestUnattended runs only with the flag -unattended. It differs from the other tests in that it neither waits for the
// cluster nor helps it: faults happen at the times in a script, and a supervisor only starts processes. Its parts:
//
//	script_test.go      the faults and their times, as a function of the seed and the duration
//	unattended_test.go  the set-up, the loop that follows the script, and the final checks
//	supervisor_test.go  restarts nodes, and replaces lost machines
//	rot_test.go         flips bits, so that each record keeps a good copy
//	starve_test.go      makes a node slow, and checks that it hands its groups over
//	crowds_test.go      sends crowds of clients from a child process
//	bulk_test.go        the data that does not fit in the caches
//	observe_test.go     probes the groups, and reads the status and the memory
//	recording_test.go   what happened in each second; picture_test.go draws it
//
// # Terms
//
//   - A round injects one to three faults together, holds them for a few seconds, and heals them.
//   - An epoch is a period of client load with its own keys. The checks above run at its end.
//   - A door is a way into the cluster: one client library, and the node that it connects to.
//   - A run of a node is one process, from its start to its exit.
//   - An order is an operator's command, such as moving a shard. A fault's node order is something else: a random
//     permutation of the nodes, of which the fault affects the first ones.
//
// # Reading a failure
//
// A failure prints a line with PROBLEM, the latest events, the last log lines of
// each node, the directory with all logs, data directories and histories, and the
// command that runs the same seed again. A seed determines which faults happen,
// but not their exact timing, so a failure may need several runs to happen again.
//
// If the history is not linearizable, the message names an HTML page that shows the operations on a timeline. Start
// with the last response, which no order of the operations can explain.
//
// # How it works
//
// The binary is built with the tag chaos. Its nodes take their disk, clock and
// network settings from a file, which the tests change (package internal/testkit/chaos).
//
// As root, if the kernel allows it, each node runs in its own network namespace.
// Otherwise all nodes are on loopback, with a TCP proxy for each direction
// between two nodes; gossip then bypasses the faults. -chaos.network selects
// "namespaces" or "proxies".
//
// The nodes end with the test that started them, even if it is killed.
package chaos

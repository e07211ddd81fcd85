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
//	make unattended DURATION=45m            seven nodes that get no command while all kinds of things break
//	go test -tags chaos ./tests/chaos -v -run TestFaults
//	                                        each scenario by itself
//	go test -tags chaos ./tests/chaos -v -run TestRedisHistories
//	                                        single Redis commands at all nodes during faults, with both hashes
//
// Four variants run with "make run NAME=...". They take flags instead of variables, as in
// ARGS='-duration 30m -nodes 5 -chaos.seed 7':
//
//   - chaos-links cuts one link at a time, while each message takes 50 ms, or -delay. All clients must still be served.
//   - chaos-archive kills an archive of backups again and again during the faults. No time may be missing from it.
//   - chaos-damage flips bits on all disks before each round, takes a backup, and kills a node during its repair. The
//     cluster must become whole after each round. Bits at random offsets spare one replica of each group. Bits in keys
//     that the load does not use hit all replicas.
//   - chaos-upgrade upgrades a cluster from the last release during the faults.
//
// # The faults
//
//	processes  kill -9, SIGTERM, pauses, crashes during the start
//	networks   isolated nodes, one-way cuts, chains, rings, half-open connections, low bandwidth
//	clocks     jumps by an hour, 7 % too fast or too slow
//	disks      slow, full, failing fsync
//	operators  moving shards, adding and removing groups, draining nodes
//
// # What is checked
//
//   - Responses are linearizable.
//   - Every acknowledged write is present.
//   - Every increment and every token that was appended to a string or a list
//     took effect once, and a watch reported it once.
//   - Transfers between 100 accounts in all shards took effect once and as a
//     whole, and the total of the accounts never changed, not even in a view.
//   - The writes of a Redis pipeline took effect in their order, for another pipeline and for a view.
//   - After the faults are healed, every shard serves again within two minutes.
//   - No process ends unless the test ended it, or its disk failed.
//   - No node uses more than 1 GiB of memory.
//   - In the end all replicas of a group hold the same data.
//   - In the end flotilla verify finds no damage. Unless the test has flipped bits,
//     the cluster has never found any.
//
// The tests log how long clients waited, and fail only at a generous deadline. The tests in virtual time assert the
// time limits: tests/virtual allows 30 seconds after healing, and 5 seconds after a single cut link is back.
// tests/mutants plants bugs that these tests must find.
//
// # The unattended run
//
// TestUnattended runs only with the flag -unattended. It differs from the other tests in that it neither waits for the
// cluster nor helps it: faults happen at the times in a script, and a supervisor only starts processes. It restarts each
// node that exits, as the systemd unit does, and starts an empty node 20 seconds after a machine is lost.
//
// The cluster has seven nodes in three zones, and eight data groups with three replicas. Each node has --memory 512MiB,
// and a cgroup of that size if the machine has cgroups of version 1. The 512 MiB of data are half in values of 1 KiB and
// half in values of 32 KiB, so each node stores more than its caches of 96 MiB hold.
//
//	                                in a run of 45 minutes  of 13 minutes
//	verify-every                    3 minutes               1 minute
//	replace-after                   2 minutes               1 minute
//	time without faults at the end  6 minutes               2 minutes
//
// The seed and the duration decide all faults and their times. These faults come one at a time:
//
//   - A node flaps: it is killed every 20 seconds, for longer than replace-after.
//   - A disk stalls: all its reads, writes and syncs hang for 25 seconds.
//   - A node is slow: for 45 seconds, its process runs for only 50 of every 250 ms.
//   - A machine is lost: it falls silent, and its data is deleted.
//   - A zone is away: its nodes are cut off from the others for 40 seconds, or for longer than replace-after. Clients
//     still reach them.
//   - Redis crowds: 4 writes of 16 MB, 150 slow readers of 5 MB, and 1,000 connections that each write 34 KB.
//   - etcd crowds: 50 writes of 1 MB, 100 slow readers of 6 MB, and 2,000 watchers.
//   - Go crowds: 4 writes of 16 MB, 60 clients that keep reading 5 MB, and 100 mirrors.
//
// Meanwhile up to three bits flip on each disk, about every two periods of verify-every: in a known value, anywhere in a
// table, and anywhere in a blob file. Every third time only known values are hit, but on all replicas of a group. A flip
// is left out if it could destroy the last good copy of a record, or stop the last intact replica.
//
// The load is sized for two cores: about 40 checked clients each pause for 150 ms between operations. On a busy machine,
// a crowd may stay into the next fault. The run is tested only with network namespaces, which need root.
//
// It fails in these cases:
//
//   - One of the checks above fails, an etcd history is not linearizable, or any client gets a wrong value.
//   - A node exceeds 512 MiB, or exits for another reason than damage that stops a node (docs/runbooks/damage.md).
//   - A slow node still leads a group after its 45 seconds.
//   - In the end a group lacks a replica, or the status has a problem other than the lost machines.
//   - The first and only flotilla verify finds damage, or cannot check something.
//
// Members of a crowd may be refused or time out. The test logs how many. It also reports the share of seconds in which
// all groups served, but does not fail for it. A Go client begins a write and a read in each data group five times a
// second. The group has served in a second if one such pair has ended in it. The config group gets only reads.
//
// "make unattended" draws the time line in bin/unattended.svg. Its last panel shows whether the machine was short of
// cores.
//
// The parts of the test:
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
// Read the events upwards from the line with PROBLEM. -chaos.dir DIR keeps the directory after a success too.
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
// between two nodes; gossip then bypasses the faults. -chaos.network, or NETWORK for
// "make chaos", selects "namespaces" or "proxies". Delays and half-open connections need the proxies.
//
// The nodes end with the test that started them, even if it is killed.
package chaos

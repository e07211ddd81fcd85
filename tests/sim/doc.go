// Package sim simulates whole clusters in one goroutine. Everything that happens
// is drawn from a seed. The same seed gives the same run, with the same trace
// hash, on every machine.
//
// # Running it
//
//	make sim                          1,000 seeds, starting at 1
//	make sim FIRST=5000 SEEDS=200     other seeds
//	make sim SEED=7                   replay seed 7 and print its timeline
//	make sim ONLY=transactions        small clusters that run mostly transactions
//	make sim ONLY=races               small clusters in which programs and plain writes use the same keys
//	make sim ONLY=reads               small clusters in which read-only programs meet locks
//	make sim ONLY=views               small clusters in which nodes use views, checked reads and ranges
//	make sim ONLY=shared              the same, but most transactions are shared
//	make sim ONLY=scans               replicas serve merged pages from tiny caches of names
//	make sim ONLY=unreadable          parts of the states become unreadable or wrong, and must be repaired
//	make soak DURATION=1h             new seeds until the time is over
//	make soak LIMITS=tight            the same with very low limits in the code
//	go test ./tests/sim               10 seeds and some scenarios
//
// # Reading a failure
//
// A violation is printed with the name of the property, what it concerns, the
// command that replays the seed, and the file with the timeline:
//
//	seed 7: violation: One Owner: at 5210 ms: shard 3 of generation 2 is owned by groups 2 and 3
//	replay: make sim SEED=7
//	timeline: sim-failures/seed-7.txt
//
// The timeline has a line for each event, with these columns: time in ms; node
// (n1), client (c1) or, for the simulation itself, "-"; event; two numbers, whose
// meaning depends on the event; details. Hashes are shortened and start with "#".
// The file also contains what the nodes log; to get that in a replay, use
//
//	go run ./tests/sim/run -seed 7 -logs
//
// To find the cause, search backwards from the end for the key, shard or group
// that the violation names. Faults are the events "fault", "aimed", "crash", "cut",
// "wipe", "clog", "jump", "stall", "lag" and "vanish".
//
// # What is real and what is simulated
//
// The real code includes everything that makes decisions: the Raft core,
// multiraft, the state machines of the config group and of the replica groups,
// the reconciler, request handling, watches, shard moves, liveness detection
// between nodes, and the client's router with its sessions and retries.
//
// The simulation replaces time, the network, the disks and the loops that call
// the real code. The disks are models of both stores, in which the simulation
// decides what is durable.
//
// # Terms
//
// Requests:
//
//   - A program is a sequence of Redis commands that run together, such as a script.
//   - A lane is a sequence of a client's requests that must take effect in order, within each shard.
//   - A frame is one request that carries the small commands of several calls for one group.
//   - A spread request carries operations on several shards of one group.
//   - The home of a transaction on several groups is the group that decides it. The others are its participants. A
//     participant stores its writes as an intent until it learns the decision.
//   - A page is a part of a large value, stored like a separate key, or a part of a shard's copy in a move.
//
// Time and backups:
//
//   - A group's moment is its hybrid logical clock.
//   - The cut of a backup is the one moment as of which it copies all groups. The fault "cut" is unrelated: it
//     truncates a log.
//   - A closed group refuses clients, for example because it is frozen or belongs to a standby. Its closure record says
//     why. A standby is a cluster that keeps a copy of another one. Its groups have held clocks, which advance only
//     when the writer that feeds the standby says so.
//
// Damage:
//
//   - A suspect replica may have lost log entries that it had acknowledged. It does not count towards a quorum until it
//     has caught up.
//   - A halted replica has stopped applying its log, because its state is unreadable or differs from that of the
//     others.
//   - The applied record is the part of a replica's state that holds its applied index.
//   - A patch repairs unreadable keys with records from other replicas' checkpoints, which are views of their states at
//     one log index.
//   - A witness is another voter that confirms the data of a snapshot or patch before it is used.
//
// The simulation:
//
//   - A task is a function that may block. It runs as a coroutine, and waits in simulated time.
//   - A turn is one iteration of a loop that the simulation repeats at intervals.
//   - The host is a node's multiraft.Host, which runs its replicas.
//   - A token is a unique string that a write appends to a list, so that the checks can recognize that write.
//   - An aimed fault is injected right after a step of a transaction or of a repair, and not at a random time.
//
// # A run
//
// First the cluster is created: one node initializes it, the others register, and
// groups are created.
//
// Then faults happen, in a mix that the seed draws (profile.go):
//
//   - Network: messages are lost, repeated and delayed. Nodes are isolated, in
//     one or both directions, or connected only in halves, rings or chains.
//     Snapshots are corrupted in transit.
//   - Processes: they crash, stop gracefully or pause, and come back.
//   - Disks: they are slow, blocked or full. After a crash any part of the
//     unsynced data may survive. Logs lose synced entries at their end, which
//     also models torn and damaged frames, because the log store treats them
//     the same way. Nodes lose all their data.
//   - Clocks: they run at different rates and jump, alone or all together. Clients' clocks are
//     wrong by up to weeks.
//   - Transactions: a leader fails when it has just applied a step of one, and clients die or
//     pause between two steps. See aimed.go.
//   - Reads: a slow one takes its view long after it has got its read index. See detached.go.
//   - An operator keeps requesting shard moves, new groups and drains, and pauses or cancels them.
//   - Releases: in three of ten runs the cluster begins at the newest feature level. In three it stays at
//     protocol.Serving, and in half of those it must first raise itself to that level. In the others all nodes begin
//     with the last release. They get the new one, and sometimes the old one again, and an operator tries to finish
//     the upgrade. See levels.go.
//
// Leaders compare the replicas of all groups at random times (compare.go).
//
// Finally all faults end. Within 40 simulated seconds every group must serve
// again, all replicas must have caught up, all operator commands must have completed, and
// no transaction may have left anything behind. A last comparison must then find all replicas equal.
//
// # Damage
//
// With ONLY=unreadable, ranges of keys become unreadable at one replica of a group or at all of them, but each record
// keeps a good copy (unreadable.go). In some runs one replica also has a wrong record (wrong.go). Nodes crash during
// repairs, and start without applied records.
//
// All replicas must be undamaged in the end, with three exceptions that the result counts (repairs.go):
//
//	StuckApart       The good copies are at replicas that have stopped at different indexes.
//	StuckInDispute   Replicas disagree without a majority, and the operator has no undamaged, correct replica to trust.
//	WrongCopied      The wrong record was copied while no voter could be a witness, or the copy could not wait for one.
//
// A run with a stuck group ends early. No replica may have lost a record, and all responses so far must be correct.
//
// The scenarios in moves_digests_test.go give wrong records to the replicas of a moving shard, and kill a leader at each
// entry of its move.
//
// # Checked properties
//
//	Election Safety, Log Matching, Leader Append-Only, Leader Completeness,
//	State Machine Safety   figure 3 of the Raft paper (raft.go)
//	Quorum Commit          a leader commits an entry of its own term only when a majority has
//	                       acknowledged it (raft.go)
//	Group Time             a single wrong clock does not determine a group's time, unless the group has
//	                       only one voter (raft.go)
//	Durable Promise        votes, terms and acknowledgements are on disk before they are sent (raft.go)
//	LogCut                 no replica loses acknowledged entries without the log store noticing (node.go)
//	Diverged               no replica stops because its leader has another history (node.go)
//	One Owner              in each generation a shard belongs to one group (state.go)
//	Replay                 a recorded decision of the controller gives the same result again (state.go)
//	Equal Replicas         replicas with the same applied index hold the same bytes (state.go)
//	No False Alarm         no comparison finds a difference that was not planted, or blames the wrong replica
//	                       (compare.go)
//	Good Copies            no snapshot or patch spreads a wrong record that another replica contradicts (wrong.go)
//	Clean Apply            a replica can apply each entry, and every compare that it would skip as an
//	                       optimization really holds (raft.go)
//	Explained              questions about shards, groups, nodes and decisions get correct explanations (state.go)
//	Equal Histories        a version of a shard is the same change at every replica (state.go)
//	Linearizability        of each key; writes with an unknown outcome may or may not have happened
//	                       (linearizability.go)
//	Exactly Once           an acknowledged write took effect once, a failed one did not, and one with an
//	                       unknown outcome at most once (history_check.go)
//	Stale Reads            return a value that the key had, with its version, within the requested age
//	                       (stale.go)
//	Watches                report every change once and in order, or say that they cannot (watch.go)
//	Merged Pages           equal a scan of each shard in the same view; reported as Assertion (scans.go)
//	First Scan             of a named lock sees the write that has joined its queue (firstscan.go)
//	Versions               no two writes of a shard have the same version (history_check.go)
//	Lanes                  operations that a client orders take effect in that order (history_check.go)
//	Strict Serializability some order of all operations and transactions explains all responses, and
//	                       respects their real-time order (txn_check.go)
//	One Moment             all reads of a transaction see the same point in time: money that moves between
//	                       accounts is never lost or doubled (txn_check.go)
//	All or Nothing         a transaction is undone exactly if an operation of its branch fails (undone.go)
//	Backup                 a backup can be rebuilt, and holds the keys of one point in an order of all
//	                       transactions that respects each client's own order (backup.go, txn_check.go)
//	Views                  are equal at leader, spare and in a restore to their cut, have all acknowledged writes, and are checked like backups
//	                       (views.go)
//	Ranges                 of two transactions that each need a range to be empty and write into it, one fails
//	                       (ranges.go)
//	Held Clock             no replica of a standby lacks a key that expires after its held clock (standby.go)
//	Acknowledged Writes    are still there at the end (history_check.go)
//	Lost Updates           a program overwrites no write that came after its read (races.go)
//	Expiry                 a key exists as long as it should, and never comes back (expiry.go)
//	Feature Levels         never decrease, and no data of a level reaches a node whose files are not prepared
//	                       for it (levels.go)
//	Progress               after the faults the cluster recovers in time (progress.go)
//	Queue                  repairs and orders wait for nothing less urgent, and pauses and cancellations are
//	                       obeyed (queue_long_test.go)
//	Balanced               after the cluster is reported as balanced, nothing moves unless something changes
//	                       (queue_long_test.go)
//	Bounded                queues stay within their limits (progress.go)
//	Assertion              no code panics (world.go)
package sim

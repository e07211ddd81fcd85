// Package multiraft runs the replicas of many groups on one node.
//
// This package is for users: its API is kept from release to release.
//
// A [Host] connects a node's shared components (the log store, the state store and the transport)
// with its many replicas. Each replica has a core of package raft and a [StateMachine]. The core
// makes the decisions. The host does the I/O, and guarantees the order in which things become
// durable, are sent and are applied.
//
// # Terms
//
//   - A turn is one iteration of a worker's loop.
//   - The stamp of an entry is the time that its leader has recorded in it.
//   - A replica is suspect if its log may have lost entries. It is damaged if a part of its state is unreadable or
//     wrong, and halted if it therefore cannot apply entries. It is frozen while a snapshot replaces its state.
//   - A checkpoint is a log entry at which each replica keeps a view: a read-only snapshot of its state. The holder of
//     a checkpoint is the replica, if any, that stops applying there in order to be repaired.
//   - The mark of a snapshot is the index and term of its last entry, with the membership at that point.
//   - The applied record is the record in the state store that holds a replica's applied index, term and membership.
//   - A copier reads a group's log from outside the cluster. An archive is a copier that keeps a continuous backup.
//   - The survivor is the one replica from which a group was recovered after it had lost its majority.
//
// Package internal/repair defines piece, reading, dispute, patch, witness and unconfirmed.
//
// # Goroutines and ownership
//
//	worker      One goroutine each. The group with id g belongs to worker g mod n. A worker owns
//	            the cores of its groups, and everything in a replica that is not listed below.
//	            Other goroutines talk to it through its inbox.
//	applier     A pool of goroutines. Replicas are applied in parallel, but each replica by one
//	            applier at a time, in the order of its log. The applier owns the state machine and
//	            the batch for the state store.
//	outcomes    The proposals and reads of a replica that wait for an index. The worker adds them,
//	            the applier resolves them. They have a lock of their own.
//	trimmer     One goroutine. It decides which part of the log can be deleted, and when to flush
//	            the state store.
//	watchdog    One goroutine. It checks that workers, appliers and the log make progress.
//	snapshots   At most SnapshotSendsMax goroutines stream snapshots to followers. Each has another
//	            one that asks its witnesses. An incoming snapshot runs in a goroutine of the transport.
//
// No lock is held during calls to a store, the transport, a state machine or a callback.
//
// # One turn of a worker
//
// Start reading at turn.go. The turn calls the queues and other helpers,
// and they never call back into it.
//
//  1. Take the inbox: durable writes, applied indexes, messages, proposals, reads and functions to
//     run. Then read the clock.
//  2. Pass all of it to the cores. Tick the cores that are awake, once for each elapsed tick.
//  3. For each group that has work: combine the queued proposals into one entry (or several, if
//     they exceed EntryBytes), request one read index for all queued reads, and take the core's Ready.
//  4. Give the messages of all groups to the transport, sorted by node. The core holds messages
//     back that must wait for the disk.
//  5. Give the writes of all groups to the log store in ONE Append, and do not wait for it. When the
//     batch is durable, the store's goroutine tells the worker through its inbox. Only then does the
//     core send votes and acknowledgements, and count its own copy of an entry towards a majority.
//  6. Pass committed entries to the appliers.
//
// A worker never blocks. While its unfinished writes exceed its share of LogQueueBytes, it adds no
// proposals to the log, and drops AppendEntries messages that carry entries, which Raft resends.
// Ticks and heartbeats continue.
//
// Nothing is delayed to form larger batches: a batch has whatever arrived during the previous one. Most of the cost is
// per request, so delays gain no throughput. The price is that with many groups, entries hold few commands.
//
// # Apply
//
// An applier takes the queued entries of a replica, up to ApplyBatchBytes, and applies them in one
// batch of the state store. The batch contains the writes of the state machine, the applied index
// and its term. After the commit, the applier delivers the results, answers reads and informs the
// worker.
//
// A follower with ReplicaSpec.Lazy collects its entries until its next tick, unless a read waits for them.
//
// The core hands out at most UnappliedBytes of entries that are not applied yet; the rest waits in the log. The applier
// wakes the worker only if the core may have reached that limit. Otherwise the worker learns of the applied index in
// its next turn.
//
// Only durable entries are applied. The state store is not synced, because the Raft log is its
// write-ahead log.
//
// # Entries
//
// The proposals that a group has received since its last turn travel in one entry of kind
// EntryCommand. Integers are big-endian:
//
//	0   version   1   1; another version stops the node
//	1   stamp     8   unix ms: lower median of the clocks of the group's voters
//	                  at the leader. It goes back if the clocks do, so that a
//	                  temporary clock error has no lasting effect
//	9   count     uvarint
//	    count times: length uvarint | command
//
// # The outcome of a proposal
//
//	ErrBusy, ErrNoGroup, ErrStopped, ErrTooLarge   refused at once; it has no effect
//	ErrNotLeader                                   it has no effect, and never will
//	ErrUnknown                                     it may have taken effect, or may still do so
//
// A proposal in the log waits for its index and term. If the entry applied at that index has the
// same term, the proposal gets its result. If it has another term, the proposal is permanently lost,
// and the answer is ErrNotLeader. A change of leader alone decides nothing. The answer is
// ErrUnknown after ProposalTimeout, if a snapshot skips the index, or if the replica stops.
//
// Admission limits the bytes of all unanswered proposals, for each group and for the node.
//
// # Snapshots
//
// If the leader's log no longer has a follower's next entry, the leader streams a snapshot of the
// state store. With Options.Peers, other replicas confirm it meanwhile, so that a wrong record cannot gain a majority
// (witness.go). The snapshot is then the state at a checkpoint (see below). One witness at a time computes the digests of
// its view there, and the leader sends the end mark only if the records that it has sent have the same. Otherwise it
// compares the replicas, and sends nothing while they disagree. If no other replica can be read, it sends what it has.
// The follower then does the following:
//
//  1. The worker decides whether the snapshot is wanted.
//  2. The chunks are written beside the replica's state.
//  3. Apply is paused. The snapshot replaces the whole state, durably.
//  4. The state machine is restored from the new state.
//  5. The core is told. In a synced write, its log restarts after the snapshot's mark.
//  6. The core acknowledges the snapshot.
//  7. For one election timeout, other snapshots are refused. A leader that was elected during the
//     transfer learns in this time what the follower has.
//
// After a crash between steps 3 and 5, the applied index is beyond the end of the log. If the state has the mark of a
// snapshot, the log begins there. If it has none, the log has lost entries, and all replicas of the node are suspect:
// until a leader has caught a replica up, it does not vote, and its acknowledgements do not count.
//
// # Damage
//
// Package internal/repair has the rules of comparisons and repairs, as pure steps. This package does their reads and
// writes, in compare.go, witness.go and patcher.go.
//
// If the state store marks a replica as damaged, its owner calls [Host.Damaged]. The replica still votes and
// acknowledges, and it applies and serves what it can read. If applying fails, it halts and refuses all requests; see
// ReplicaSpec.HaltOnDamage. It campaigns after all other voters. If it leads, it hands over to a voter with less
// damage.
//
// The replica first tries a patch, which replaces only its unreadable key ranges (patcher.go). It asks the leader for a
// checkpoint (see below) and stops applying there. It then fetches each range, in bounded pieces, from the views that
// the other replicas keep at that checkpoint. Those replicas may be damaged too: if one of them cannot read further,
// the next one supplies the rest. A range stays as it is if no replica can read it, or if two replicas disagree about
// it. A halted replica cannot advance to a checkpoint. It can be patched only from replicas that are at the same index,
// because they have halted at the same entry or have applied nothing since.
//
// If patches fail or the replica has halted, it accepts a snapshot from an undamaged leader. The follower stops
// applying when the first snapshot is offered, so that the next one is at least as new as its state. It installs that
// snapshot as usual, but keeps its log. If the leader stops offering snapshots, the follower resumes applying.
//
// # Checkpoints
//
// A checkpoint is an entry of kind EntryNoop with the following data. Readers of the log ignore it.
//
//	0   tag       1         'c'
//	1   holder    uvarint   the replica that wants to stop applying here, or 0
//
// A checkpoint ends an apply batch. Each replica keeps a read-only view of its state at that index until the view is
// released or has been idle for a minute. Reading a view does not involve the appliers.
//
// [Host.Compare] takes a checkpoint, and asks each replica for the digest of a bounded range. A replica that differs
// from a majority of the voters is marked as different, and halts until a snapshot has replaced its state. Without such a majority
// nothing is marked, unless an operator chooses a replica with [Host.CompareTrusting].
//
// A replica whose applied record is unreadable starts halted, at the beginning of its log. It stores and acknowledges
// entries. It also votes and campaigns, because each compaction leaves a copy of the membership in the log. If that
// copy is missing, it does neither until a snapshot or an entry tells it the members.
//
// # How much of the log is kept
//
// The log keeps the entries that the state store has not flushed, and those that a member of the
// group still needs. The leader tells the followers what is needed, because one of them may lead
// next. The limit for the whole node is LogKeepBytes. Beyond it, entries that only a member needs
// are deleted too, from the largest log first.
//
// While a leader streams a snapshot, it keeps the log after the snapshot's mark. After the transfer,
// it keeps that log as long as the follower is catching up. It gives up if the follower's lag has not shrunk for as
// long as the transfer took. The other followers keep that log too, within LogKeepBytes.
// While a follower refuses snapshots, the leader keeps all of its log, within LogKeepBytes: the
// follower may be receiving a snapshot from the previous leader.
//
// The state store is flushed when the oldest unflushed batch is about as old as FlushAfter, and if the
// log exceeds LogKeepBytes.
//
// # Sleep
//
// A group without work for SleepAfter falls asleep, if its core agrees. A worker whose groups are
// all asleep has no timer. A group wakes up if it gets work, or if its leader's node dies or
// restarts. A leader also wakes up if the node of a member comes back, because that member may lag
// or may have restarted.
//
// # Elections
//
// A replica that has no leader, after its start or after the leader's node has died, waits before
// it stands for election. The delay depends on its rank: first the preferred node, then the other
// voters in an order that differs between groups, so that leaders are spread over the nodes.
//
// A worker runs at most CampaignsMax campaigns at the same time; a campaign that has failed a few times no longer
// counts towards this limit. Attempts are repeated with increasing delays. While no majority of a group is alive, the
// host starts no campaign for it, and the core's own election timer runs at an eighth of its speed. A replica that is
// still storing its vote neither begins nor supports another campaign, so an election outlasts slow disks.
//
// While timers or pings are delayed, a follower waits longer for its leader, and a leader for its
// quorum; see Options.Lateness. The heartbeat interval does not change.
//
// # Progress
//
// Other nodes consider this one alive while its pings arrive, but pings do not pass through a
// worker. So the host itself must detect that it cannot do its work. Every half second it checks
// whether each busy worker, each busy applier, and the log if it has writes, has made progress
// since the last check. A worker is stuck after StuckAfter without progress, an applier or the log
// after three times as long. While the disk is full, appliers and the log may wait for space, and
// never count as stuck.
//
// While anything is stuck, the host is silent: it neither sends nor accepts messages, and the
// transport sends no pings; see [Host.Stuck]. Other nodes then consider this one dead and elect new
// leaders, even in groups that are asleep. The host resumes as soon as everything makes
// progress.
//
// A state machine with ReplicaSpec.Isolated does not silence the host. If a call to Apply takes more than a second, its
// applier is detached from the pool and replaced. After StuckAfter the replica is suspended until the batch ends
// (suspend.go): it counts as halted, but accepts no repair.
//
// After each silence the time limits double, up to eight times the normal ones, until ten minutes
// have passed without a silence. Otherwise, if the disks of all nodes pause occasionally,
// leaderships would keep moving from node to node.
//
// # What it refuses
//
// Messages for a group that is not on this node, or for another replica of it, are dropped and
// counted. A replica id that was used before cannot be started again (logstore.ErrOldReplica). An
// entry that cannot be decoded stops the host, and so do a store that fails and a replica
// whose leader has another history (raft.ErrConflictsCommitted). Proposals in the log
// then end with ErrUnknown, all others with ErrStopped.
//
// # Without goroutines
//
// With Options.Manual, the host starts no goroutines. A simulator then drives the same turns with
// [Host.RunOnce]. It must make all calls from one goroutine, and provides its own stores, transport
// and clock. If it also sets Options.Go, the host uses that to run functions that wait for a
// snapshot transfer. Close cancels them, but does not wait for them.
package multiraft

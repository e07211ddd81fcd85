// Package topology is the state machine of the config group: which nodes belong to
// the cluster, which Raft groups there are, where their replicas are, and which
// group serves which shard.
//
// # How it works
//
// Everything here is a pure function: no clock, no goroutine, no network.
//
//	State + log entry ──ApplyEntry──▶ new State, results, changed records
//
// Package planner decides what should change. It imports this package, which must not import it.
// The leader of the config group calls planner.Plan with what it observes of the cluster and
// commits the operations to the log. Package shardctrler then has them carried out
// and reports the outcome with more commands.
//
// A State keeps the desired state apart from the actual state:
//
//   - A [Config] says which group each shard should be in. State.Shards says which
//     group serves it. Moves make them equal.
//   - [Group].Members are the replicas that nodes should run. The group's own log
//     decides who votes; an [Observe] command reports it.
//
// # Terms
//
//   - An order is a command of an operator. Its receipt is its stored outcome, which a repeated order gets back.
//   - A decision is a plan or an order. It is stored with its inputs.
//   - The shard table (State.Shards) says which group serves each shard. A data group is any group but the config group.
//   - The epoch of a group numbers its memberships. The generation of a shard grows whenever another group serves it.
//   - A new group is born when it has received its first shards.
//   - A copy is the move of a shard, or a new replica. It is held while its nodes are told to suspend it; see [Holds].
//   - The load of a shard measures its requests. Its weight measures its size, and is 1 for a shard of the usual size.
//   - A hot node or group has been near its limit for some time. A relief takes work off it.
//   - After a recovery, a group is in doubt until a Settle operation has compared its shards with the shard table.
//
// The other terms are defined where they are implemented: slow and distant nodes in speed.go, probation in probation.go,
// and checks for damage in checks.go.
//
// # Invariants
//
//   - Applying the same log gives the same records on every replica, byte for byte.
//     Nodes of neighbouring releases share one config group, so any change to the stored
//     result of an entry needs a new feature level, even a change to the text of an
//     event: see levels.go. The tests in released_test.go check this.
//   - If applying an entry needs one of the planner's rules, it has a frozen copy: see order_zones.go.
//   - A published State is never modified.
//   - An operation has an ID in the log before anything is sent. IDs only grow. An operation names the membership
//     epoch or the shard generation that it was planned for, and is refused if that is outdated. So every step can
//     be retried safely.
//   - From feature level 4 on, an operator's order takes effect once: see receipts.go.
//   - A group has at most one pending operation, and a shard at most one move that has
//     not ended.
//   - Each decision is stored with its inputs, so that it can be explained, and replayed by the release that made it.
//   - A [shardmap.Map] has the index of the last entry that changed it as its revision.
//     The higher revision wins. For a single shard, the higher generation wins
//     whatever the revisions are.
//   - A node ID belongs to one data directory forever. A name may pass to another one: see succession.go.
//   - After a recovery, the config group or a group continues from an earlier state, so the shard table and the
//     groups may disagree. These groups are in doubt (see [Doubt]): each is asked for its shards, and the higher
//     generation of a shard wins.
//   - Only the config group chooses the survivor of a group that has lost its majority. A tool on one node would see
//     only its side of a partition, and a second operator could use it on the other side.
//   - The config group grows from 1 to 3 and from 3 to 5 voters: learners first, then
//     one joint step. It shrinks only if an operator drains or removes nodes.
//
// # What is frozen
//
// Everything that ApplyEntry, Restore, the codecs or State.Map reach is frozen: a change to its result needs a new feature
// level. That includes the limits, texts and queries that the planner shares, such as [BalanceShards], [ReassignsMax]
// and [BestLeaders]. The map is not stored, but one revision must have the same content on nodes of all releases.
//
// The rest may change in any release, because its results are at most proposed or shown:
//
//   - the thresholds and rules with which [Observed] is filled in: strain.go, processors.go, costs.go. Its encoding is frozen;
//   - when nodes count as down or absent: absences.go, [AllowedSilence];
//   - the functions that prepare a command, such as [Rebuild], [MembershipCommands] and State.PlanRemake.
//
// # Where to add things
//
// Earlier releases stop at a tag that they do not know. So a new command or operation may be proposed only once State.Has
// reports the feature level that introduces it; see levels.go.
//
// A new command needs:
//
//   - a type, in command.go or in the file of its subject;
//   - a tag and its fields in codec_command.go, and a line under Encoding below;
//   - a case in apply.go, unless it is a goalOrder (order_shards.go);
//   - an example in everyCommand (codec_test.go), and a draw in the history of the level that is not released yet: see
//     released_test.go;
//   - if it is an order: a case in IsOrder (users.go), one in receipts.go if it has a result, and its explanation in
//     package planner.
//
// A new operation needs a type in operation.go, a tag in codec_command.go, its cases in apply.go, a line under Encoding
// and a draw. If it stays pending, check recover.go. Package planner lists what else it needs.
//
// A new record needs a kind and its cases in records.go, a place in inputs.go if decisions depend on it, a line under
// Encoding, and its key in export_test.go. A new setting belongs in settings.go, and needs a draw too.
//
// # Encoding
//
// u is a uvarint, i a signed varint, t a length (u) and that many bytes, b a byte, and
// x* a count (u) and that many x. The first byte is the version: 2 for commands, 3 for
// records. Times are Unix milliseconds. "Likewise" means from the same feature level on as the line above.
//
// Commands have their tag in the second byte:
//
//	1 Init          cluster t, shards u, replicas u, groups u, replace after u, registration
//	2 Register      cluster t, node u, registration
//	3 Commit        operation*, applied u, inputs t
//	4 Finish        operation u, done b, detail t
//	5 Observe       group u, epoch u, member*
//	6 Prefer        group u, node u
//	7 OrderMove     shard u, group u
//	8 CancelMove    move u
//	9 ReportMove    move u, state b, pause i, bytes i
//	10 AddGroups    (node u*, preferred u)*, config u
//	11 RemoveGroup  group u
//	12 DrainNode    node u, back b
//	13 RemoveNode   node u
//	14 RecoverGroup group u, node u, replica u
//	15 TakeOver     cluster t, previous cluster t, floor u
//	16 ReportShards operation u, epoch u, (shard u, generation u, serves b, handed off b)*
//	17 AdoptGroup   group u, epoch u, member*
//	18 RemakeShard  shard u
//	19 StallMove    move u, stalled b
//	20 RaiseLevel   level u, prepared node u*, by t. From level 9 on, then protection
//	21 Register     highest level of the node u, then as 2; from level 2 on
//	22 Init         level u, then as 1; for a cluster that begins with level 2 or higher. From level 4 on, then auto groups b.
//	                From level 6 on, then cluster name t and hash. From level 9 on, then protection
//	23 PutUser      name t, rules t, base revision u, redacted rules t; this and the following from level 3 on
//	24 DeleteUsers  name t*
//	25 SetEnforced  on b
//	26 UserOrder    user t, then the tag and the fields of another command
//	27 NoteRestore  description t
//	28 Set          name t, number u, text t; from level 4 on
//	29 Once         id u, after u, subject t, note t, refused b, then 0 or the tag and the fields of another
//	                command; likewise
//	30 ReportFailures node u, (number u, age in nanoseconds i, cause t, severe b)*; from level 5 on
//	31 EndProbation node u, number u; likewise
//	32 ReportAbsence node u; likewise
//	33 FinishMove   move u; likewise
//	34 ReportPasses pass*, verified i; likewise
//	35 ReportDispute group u, shard u*; likewise
//	36 ReportFindings node u, finding*; likewise
//	37 RemakeShards shard u*; from level 6 on
//	42 PauseMoves   nanoseconds i; likewise
//	43 ResumeMoves  no fields; likewise
//	44 CancelAllMoves nanoseconds i; likewise
//	45 ExpireHolds  now i; likewise
//	46 SetSpeed     node u, speed u, own and best time in nanoseconds i; from level 7 on
//	48 MoveShards   (shard u, group u)*; from level 6 on
//	49 DrainNodes   node u*, back b; likewise
//	50 MoveReplica  group u, from u, to u; likewise
//	51 UnpinReplicas group u; likewise
//	56 MaintainNode node u, nanoseconds i, end b; from level 7 on
//	60 UserOrder    host t, then as 26; likewise
//	61 RecordClears clear*; likewise
//	62 MissingRights users b, enforcement b; from level 8 on
//	70 NameCertificates node u, name t*; from level 9 on
//	71 RememberLocation digest u; likewise
//	72 RecoverUsers node u, revision u, enforced b, (name t, rules t, revision u)*, digest of a deleted user u*; likewise
//	73 AddFormerUsers digest u*; likewise
//	74 NoteServed   shard u, move u; likewise
//
//	registration  random id t, name t, zone t, addr t, gossip t, resp t, http t, version t
//	protection    (node u, name t)*, (the fields of 23)*
//	pass          group u, began i, next t, bytes i
//	finding       number u, time i, kind t, node u, group u, text t
//	clear         user t, host t, kind t, database u, etcd t, prefix t, start t, end t, truncated b, id i, before i, last i
//	member        replica u, node u, flags b (1 learner, 2 first, 4 gone)
//	operation     id u, at i, decision u, reason t, tag b, and by tag
//	  1 CreateGroups      (node u*, preferred u)*, owner's index u*
//	  2 SetNodeState      node u, state b; "removed" takes effect from level 8 on
//	  3 Birth             group u, generation u
//	  4 TransferLeader    group u, epoch u, node u
//	  5 ChangeMembership  group u, epoch u, member*, added u
//	  6 StartMove         shard u, from u, to u, generation u
//	  7 DestroyGroup      group u
//	  8 SetPreferred      group u, node u
//	  9 Reassign          config u, (shard u, group u)*, group u, weight u
//	  10 NoteEffect       config u, has u, others u
//	  11 Recover          group u, node u, replica u, epoch u, floor u
//	  12 Settle           group u
//	  13 Rebalance        config u, (node u*, preferred u)*, removed group u*, (shard u, group u)*; from level 4 on
//	  14 BeginMoves       move u*; from level 6 on
//	  15 YieldMoves       move u*; from level 6 on
//	  17 HoldCopies       held b, move u*, (group u, replica u)*; from level 6 on
//
// The key of a record is its kind (1 byte) and an id (8 bytes, big-endian). The host
// stores the applied index in the same batch.
//
//	'm' 0          cluster t, replicas u, groups u, replace after u, time i, applied u, revision u, and the last
//	               node u, group u, operation u, event u, decision u
//	'n' node       id u, registration, state b, drain b, since i
//	'g' group      id u, member*, epoch u, preferred u, last replica u, initial b, born b, leaving b
//	'w' group      placement: id u, abandoned u, (node u, from u, pending b)*, changed u; from level 6 on
//	's' page       (group u, generation u)*, 256 shards a page
//	'c' config     num u, created i, reason t, (group u, node u*)*, owner u*, pinned shard u*, expected group u and weight u,
//	               flags b (1 noted, 2 balancing)
//	'o' operation  as above
//	'v' move       id u, shard u, from u, to u, generation u, state b, reason t, decision u, started i, ended i,
//	               flags b (1 begun, 2 stalled, 4 turn, 8 pinned, 16 forced, 32 yielded, 64 superseded), cancel b, pause i,
//	               bytes i, turn i if its flag is set
//	'e' event      id u, time i, kind t, subject t, reason t, operation u, decision u, then, as far as they
//	               are used: user t, host t, clear
//	'd' decision   id u, time i, (operation, made u)*, order t, digest u, inputs t
//	'l' 0          ids that may have been given and are forgotten: nodes, groups, moves (after u, through u)
//	'f' 0          feature level u; from level 2 on
//	'a' 0          revision of the users u, enforced b; from level 3 on. From level 8 on, then the fields of
//	               MissingRights if one is set
//	'p' user       id u, name t, rules t, revision u; likewise
//	't' 0          auto groups b, paused b, copy rate u, leader zone t, rights timeout u, master name t;
//	               from level 4 on. From level 5 on, then verify every i, cluster name t and hash,
//	               keyspace events t, and copy min rate u, up to the last that is not the default
//	'r' receipt    number u, id u, subject t, config u, move u, group u*, deleted u, groups fixed b, note t; likewise
//	'x' node       failures: id u, number u, cause t, count u, since i, time i*; from level 5 on
//	'u' group      in doubt: id u, members b, flags b (1 settled, 2 told), missing shard u*, shard to remake u*
//	'k' 0          checks: since i, verified i, found u, repaired u, finding*; from level 5 on
//	'q' group      comparison: pass, verified i, size i, disputed i, shard u*; likewise
//	'j' node       journal: id u, number u, since i, events u; likewise
//	'h' 0          holds: pause since i and until i, cancellation since i and until i, node u*, (shard u, until i)*,
//	               move u*, (group u, replica u)*, user of the pause t and of the cancellation t; from level 6 on
//	'y' node       speed: the fields of SetSpeed, since i, count u, group u*, (group u, learner u)*; from level 7 on
//	'b' node       maintenance: id u, until i; from level 7 on
//	'i' 0          earlier pins: (shard u, group u)*; from level 7 on
//	'C' 0          certificates: (node u, name t)*, digest of a deleted user u*; from level 9 on
//	'L' 0          locations: digest of a backup location u*; from level 9 on
//	'R' 0          recovered users: revision u, is replaceable b; from level 9 on
//	'z' 0          zones arrive until i; from level 7 on
package topology

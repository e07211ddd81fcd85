// Package machine is the replicated state machine of a replica group: the keys of its
// shards, the sessions of the clients that write them, and the moves of shards between
// groups.
//
// [Machine.Apply] is a pure step. It takes a log entry, writes to a batch of the state store, and returns an [Answer]
// for each command. The same entries produce the same bytes at every replica, no matter how entries were batched or
// when a replica was restarted. Replicas of different releases run in one group, so the records and answers that an
// entry produces must not change by a byte, not even in the text of a refusal. See "What is frozen".
//
// The package therefore has no clock, no goroutines, no network and no wire types. Package
// shardkv supplies them: it feeds entries in, and publishes what [Machine.Committed] returns.
//
// # Terms
//
//   - A copy is what one group stores of one shard. Its incarnation is a number that the group gives it, and that is
//     part of each of its stored keys. A view is a read-only snapshot of the state store.
//   - A move takes a shard from a source group to a target group. The hand-off is the entry with which the source stops
//     serving the shard. A touch is the source's record that a key or an answer has changed during the move.
//   - A session numbers the writes of one client, so that each takes effect at most once. Its birth is the time at which
//     the client created it. A "number" is the sequence number of a write. To close a number is to record that no write
//     with that number can take effect any more.
//   - A moment is a reading of a group's hybrid logical clock. A stamp is the leader's timestamp on a log entry.
//   - The home of a transaction on several groups is the group that decides it. The other groups are participants. An
//     intent is what a participant stores of the transaction until it learns the verdict, which is the decision.
//   - A program is a list of Redis commands that run together: one command, several of a pipeline, a MULTI or a script.
//     The leader runs programs, and proposes the writes of several of them in one entry, a batch of programs.
//   - A frame holds small commands of many callers of one client. They share one request and one sequence number.
//   - A receipt is the stored reply to a Redis command that was sent with ONCE. It keeps the command from running twice.
//   - A page is a part of something large: of a collection or a string, in which case it is stored like a key; of the
//     result of a scan; or of a copy that is sent to the target of a move.
//   - A stage holds the pages of a value that is being restored, until the entry that stores its key.
//   - A span is a range of keys. To clear a span is to delete its keys.
//   - A "space" is the prefix that the stored records of one kind share in a copy.
//   - To settle a shard is to reconcile it with the shard table after a group was recovered from an earlier state.
//   - Reserved names are the names that no client can choose for a key. Pages, receipts, the keys of Redis databases
//     other than 0, and the keys of virtual etcds are stored under them. A virtual etcd is a separate key space that is
//     served through etcd's API.
//
// # Where to find things
//
//	command*.go, move_entry.go, move_item.go                    log entries and their encoding
//	record.go, keys.go, answer.go, codes.go                     stored records and answers, and their encoding
//	machine.go, level.go, time.go                               applies entries, at the group's feature level and time
//	apply_write.go, effects.go, operations.go, bounds.go        a write, its operations, its limits
//	dry_run.go, forecast.go                                     running operations without an effect
//	flush.go, etcd_guard.go                                     what clears and writes must spare
//	exactly_once.go, session.go, slot.go, watermark.go          sessions and their recorded answers
//	txn.go, txn_parts.go, txn_lock.go                           transactions on several shards, and the keys that they lock
//	txn_range.go                                                compares and locks of spans
//	txn_shared.go                                               shared transactions, whose locks do not exclude each other
//	txn_command.go, txn_record.go                               their log entries and stored records
//	program_batch.go                                            Redis programs that share an entry
//	frame.go, frame_read.go, frame_programs.go                  frames of writes, of reads and of programs
//	last_writes.go, paged_keys.go                               which records need not be read
//	pieces.go                                                   commands that are too large for one entry
//	expiry.go, expiry_index.go, fields.go                       removal of expired keys, and of expired fields of hashes
//	collection.go, large_string.go                              pages of large collections and strings
//	move_apply.go, move_export.go, move_import.go, settle.go    moves
//	change_tracker.go, export_digest.go                         tracks the changes of a moving shard
//	copy_pages.go, copy_compare.go                              pages of a shard's copy, and comparing them
//	contents.go, served.go, load.go                             what a shard holds, and restoring that from a backup
//	insert.go, stage.go                                         restoring missing keys beside clients
//	closed.go, standby.go                                       closing a group to clients, and holding its clock back
//	digest.go, copy_digest.go, verification.go                  digests of copies
//	moves_view.go                                               the group's moves as the drivers see them
//	history*.go, events.go, ring.go, selection.go               recent changes, for watches and checked reads
//	resolution.go                                               what Resolve writes, for the views of clients
//	query.go, view.go, further_scan.go, read_state.go           reads from a view of the state
//	read_limits.go                                              the limits of a page that a read returns
//	merged_scan.go, name_cache.go, name_reader.go               one page for several shards, from the cache of names
//	count_keys.go, count_expiring.go                            estimates of the number of keys
//	loss.go, loss_backlog.go                                    keys that a recovery has deleted, and the entries after that
//	versions.go                                                 skips the versions of lost writes
//	restore.go                                                  rebuilds the memory after a start or a snapshot
//
// # Feature levels
//
// What an entry does depends on the feature level of the group. The command RaiseLevel raises it.
// So all replicas change at the same entry, and an entry that is replayed after a restart has the same effect as the
// first time.
// A build supports all levels up to protocol.Highest, and stops at an entry or record of a higher one.
//
// # What is frozen
//
// All code that [Machine.Apply], [Machine.Finish] and [Machine.Reload] reach is frozen: it may be rewritten, but another
// result needs a new feature level. That includes:
//
//   - Limits, costs and quotas, such as how many expired keys an entry removes, or how many keys a scan returns.
//   - What it uses of other packages: names (keyname, lockqueue.IsKey), formats (frame, largestring, ownership.IsMark),
//     the size of a string's pages, some of package limits, and the rules for freezes and imports in package protocol.
//
// If other code shares a rule and may want to tune it, this package has its own copy; see frameOpsMax, entryPageLimits
// and freezeText.
//
// These parts are free:
//
//   - Reads, estimates, and building the pages of a move or a backup. No entry reaches them. freeFiles in frozen_test.go
//     lists their files. Reads share the code of view.go with entries, so that file is frozen, but their limits are in
//     read_limits.go. The pinned histories build the pages of moves themselves, so tuning copy_pages.go changes no hash.
//   - What entries keep only in memory, as long as no record or answer depends on it: the history for watches, the cache
//     of names, last_writes.go, the filter in paged_keys.go, prefetching and buffers.
//
// Three tests guard this:
//
//	TestReleasedBytes                fixed histories give the released bytes, also with restarts, and apply all that
//	                                 an entry can have
//	TestReleasedLimits               limits have their released values
//	TestApplyReachesOnlyFrozenCode   entries reach no free file, and no unlisted limit or name of another package
//
// # Adding a kind of entry
//
//  1. Describe it at a feature level that is not released yet, in package protocol. Propose it only from that level on.
//  2. Give it an unused number in command.go, and cases in EncodeCommand and decodeCommand. Its type needs isCommand.
//  3. Apply it in Machine.applyCommand, and refuse it below its level. If it reads or writes values, add it to the check of
//     the entry's work there.
//  4. Say in ClosedState.Refuse whether a closed group takes it. By default it does.
//  5. Change keys through the type effects, which tells moves, watches and the expiry index. For a new kind of record,
//     see keys.go, restore.go and deleteCopy.
//  6. If it adds data, list it in addsAnyData (shardkv/host.go), so that a full disk refuses it. If it restores keys with
//     pages, list it in EachLoadedKey. If clients send it, see the switches on commands in the packages requests and
//     leader, and shardkv/damage.go.
//  7. Add it to "Commands" below, to the seeds in fuzz_test.go, and to a history in released_test.go. Draw it only from
//     its level on, so that the hashes of released levels stay the same.
//
// A new operation needs a row in operations.go, and cases in Op.encode, decodeOp, effects.do and bounds.go. It needs a
// history too, and so does a new field or mode of a command, or a new kind of MoveItem.
//
// # Shards
//
// The Birth command gives a group its first shards, once. A group serves a shard that is
// owned or exporting. A write to any other shard changes nothing, is not recorded, and is
// answered MOVED. Writes are checked when their entry is applied, reads in the view that
// answers them.
//
// Each shard counts its writes. A key's version is the shard's count at the key's last write,
// so versions only grow, and no two writes of a shard share a version. Everything that
// changes a key is a write, the removal of an expired key too.
//
// Stored keys carry an incarnation number. The group assigns a new one to each copy of a shard that it creates, so that
// a late entry for one copy cannot touch another.
//
// # Time
//
// The leader stamps each entry with the median of the members' clocks. The group's time is the largest
// stamp that was applied. A key exists until the group's time reaches its expiry. From then on it is absent for
// every reader, and a later entry removes it. One entry removes a bounded number of keys. From level 7 on, the keys of
// named locks, owners and virtual etcds have an index and a bound of their own, so that they never wait behind others.
//
// From level 2 on, the time steps back if clocks were ahead: an entry whose stamp is more than a second lower sets the
// time to that stamp. To keep expired keys from reappearing, the step waits until the served shards have removed all
// keys that had expired by the old time. Until then each entry removes more of these keys, and new keys get their
// expiry from the old time. After the step, keys that were written while the time was ahead expire late, by at most the
// size of the step. Other keys are not affected.
//
// In two cases the leader commits an entry just to advance the time: a read would otherwise return a key that has
// expired by the leader's clock, or background work is due (see [Machine.NextDue]). A group without expiries and
// sessions does nothing while idle.
//
// Time does not affect a copy that is not served: its keys do not expire, and its sessions do not end. At level 1, a
// group that begins to serve a copy raises its time to the time of the hand-off. From level 2 on this is unnecessary,
// because HandOff first removes all expired keys. A group whose time is ahead answers BUSY instead of serving a new
// copy until its time has stepped back. Otherwise it would expire the copy's keys too early.
//
// # Sessions
//
// Sessions apply a numbered write at most once (RIFL). The group records the answer in the shard, under the session ID
// and the sequence number. It records every answer that depends on the state: a result, a condition that was not met,
// or a refusal because the request exceeds a limit. A retry gets exactly the answer of the first attempt, previous
// values included.
//
// Each write carries the lowest number whose answer the client still waits for, and so acknowledges all lower numbers.
// Acknowledged answers are dropped, and writes with acknowledged numbers are refused.
//
// A session's ID contains its birth: the time at which the client created it, by the client's clock. Writes of an ended
// session are answered SESSION_EXPIRED. That answer includes a birth that the group accepts for a new session, so a
// client can proceed even if its clock is wrong.
//
// At level 1 a session ends one hour after its birth, by the group's time. One whose birth is more
// than a minute ahead of that time is refused.
//
// From level 2 on no clock decides whether a write may be applied:
//
//   - The shard knows a session from its first write until the session ends. The shard has the answers to
//     all the session's writes that are not acknowledged. So a repeated write is found, whatever the time is.
//   - When the shard forgets a session, ShardRecord.Ended rises above the session's birth. Ended never falls, and
//     moves with the shard.
//   - A write of an unknown session is refused if the session was born before Ended. So a write that
//     may have been applied in a forgotten session is never applied again.
//   - Level 1 forgets sessions without raising Ended. So in two cases Ended rises to the latest birth that may have
//     been forgotten: when the group reaches level 2, and when it begins to serve a copy that was handed off at
//     level 1.
//
// From level 2 on, the command EndSessions ends sessions. The leader proposes it once its clock has shown for ten
// consecutive minutes that a session is over an hour old. The birth of a new session may be up to a day in the future.
// Such sessions live longer, so they may use at most half of the group's session limit.
//
// The Outcome command asks what became of a number. If the number was not applied, the command
// closes it, so that it never will be.
//
// Limits:
//
//	one session in one shard  16,384 answers or 64 MiB
//	all sessions of a group   2^20 answers or 1 GiB
//	sessions of a group       2^18, counted once for each shard that knows them
//	compacted sessions        2^14
//
// When a group reaches its limits, the oldest sessions end early, but none within five minutes of its birth. From then
// on the shard treats every unknown session of the same age or older as ended. If that does not make enough room, or if
// a single session has reached its own limit, new numbers are answered BUSY.
//
// Ending the least recently used sessions is not possible: all replicas must end the same ones, and a restarted replica
// does not know when they were used.
//
// A numbered write costs two changes of the store: the key and its answer. Answers are stored in slots, numbered from 0
// for each session and shard. An acknowledged answer is deleted only if it is larger than 256 bytes. Otherwise it stays
// in its slot as a leftover until a new answer overwrites it; a new answer takes the lowest free slot. So a session has
// at most 4 MiB of leftovers, which are deleted when the session ends.
//
// Leftovers need no marker. Each answer stores the session's lowest unacknowledged number at the time of its write. The
// maximum over all slots is the current value, and any answer with a number below it is a leftover. The answer that
// stores the maximum is never overwritten, because only a later write with a higher value can acknowledge it. Answers
// carry the shard's write count in the same way. The shard's own record is written only if no answer carries the count,
// or if slots that may have carried it are deleted.
//
// # Compacted sessions
//
// A client that writes to all shards has a session in each, so the number of sessions grows with shards times clients.
// From level 4 on, a group that has reached half of its session limit compacts them. A client numbers its writes to all
// shards in one series, and sends a watermark: a number that it never assigns to a write, and below which it waits for
// no answer. The leader proposes the watermark in the command CompactSession. The group stores it once, and deletes the
// session from each shard in which it has neither an answer above the watermark nor an intent.
//
// A shard that does not know a compacted session behaves as if the client had closed the watermark's number there with
// an Outcome. A client is allowed to do that, so writes and transactions need no additional rules:
//
//   - The shard refuses numbers up to the watermark. Before it takes a higher one, it records the watermark as a
//     closed number. So a shard that knows a session never needs the group's watermark.
//   - BeginExport records all watermarks in the shard, and they move like any answer. Nothing is compacted in a shard that
//     takes part in a move. After the move, the group that serves the shard compacts these records again.
//   - A watermark ends like a session: when its lifetime is over, or early if there are too many. Ended then rises
//     in all served shards.
//
// A client does not advance its watermark past a write with an unknown outcome. Clients up to release 0.3.0 send no
// watermark.
//
// Sessions are not always kept for the whole group, because each write would then delete an answer in another shard
// instead of overwriting one. A write of a compacted session costs up to five changes of the store instead of two.
//
// # Transactions on several shards
//
// A write changes one shard. A transaction on several shards has one step for each group, with all
// parts that lie in it. One group is the home: its decision counts for all. The others are
// participants. If all shards lie in one group, it is a single Decide without participants, and
// nothing is locked.
//
//	participant  ─Prepare─▶ intent: keys locked, operations kept ─Resolve─▶ operations run or dropped
//	home         ─Decide─▶ own operations run, decision kept ─Forget─▶ only the recorded answer left
//
// Each step has a sequence number from the client's session, like a write. Its answer is recorded in the highest shard
// of the step. The number of the Decide identifies the transaction.
//
// Prepare evaluates the compares, and checks the limits of both branches. Nothing can change the
// keys before Resolve, so what it found still holds then. Resolve runs the operations at the
// group's time of Prepare. It creates versions, events for watches and the answer, as a write does.
// From level 7 on, Prepare can return the results in advance, without their versions; see forecast.go.
// From level 9 on, it reports the operations that must succeed but would fail; see dry_run.go.
//
// Decide never locks. It evaluates the home's compares, runs the home's part, and records the
// answer. From then on the transaction has taken effect. The home's leader repeats Resolve to all
// participants until they have confirmed.
//
// While a key is locked,
//
//   - writes and steps that name it are answered BUSY with Locked, and are not recorded. So are
//     scans and clears of a span that contains it. A retry still gets its recorded answer.
//   - readers find a lock marker in their view, which tells them that the stored value may be stale.
//   - the key does not expire. Prepare has removed the keys that had expired, so none of them
//     reappears if the time steps back.
//   - the session of the intent's Prepare does not end.
//   - the shard is not handed off.
//
// These rules keep a transaction atomic if messages are delayed, duplicated or reordered:
//
//   - AskVerdict answers from the decision, else from the recorded answer. If there is neither, it
//     closes the number, so that a late Decide has no effect.
//   - A Resolve without an intent closes the number, so that a late Prepare locks nothing. If the Resolve
//     says that the transaction has taken effect, the answer is the recorded one, or VerdictNone if
//     the client has acknowledged that answer.
//   - Below the session's lowest unacknowledged number nothing takes effect any more, so nothing has to be
//     recorded. The same holds for sessions that have ended.
//   - Decisions move with the shard of their number. Activate brings them, and the source keeps its
//     own until it deletes its copy.
//
// After a group was recovered from an earlier state, another group may serve some of its shards and know other
// decisions. So the group answers steps UNAVAILABLE until it has reconciled its shards with the shard table, which the
// command Settled records. Settled includes the floor of the group's membership, a number that rises with each
// recovery. If reconciling drops a shard, the shard's locks are dropped too, but the intents keep their parts in other
// shards. If the home's shard had to be recreated empty, it has no decisions, and reports its transactions as aborted.
// So no lock stays forever, but such transactions may be applied only in part.
//
// The group's moment is its hybrid logical clock: the maximum of its own time and of the moments that it has received
// in steps of transactions and moves. Answers carry it to other groups. It never decreases, even if the group's time
// steps back. So an effect never has an earlier moment than its cause in another group.
//
// Limits of a group. Beyond them, Prepare or Decide is answered BUSY:
//
//	intents     16,384 or 64 MiB; from level 3 on 544 MiB
//	decisions   65,536 or 4 MiB that participants have not confirmed; a Decide without participants needs none
//
// # Moves
//
// A shard moves by entries in the logs of both groups. Each entry names migration, generation
// and attempt, and does nothing if the shard is not in that state.
//
//	source  owned ─beginExport─▶ exporting ─handOff─▶ handed-off ─deleteCopy─▶ absent
//	             ◀─cancelExport─            ◀──────takeBack────── (to owned)
//	target  absent ─beginImport─▶ importing ─chunk*─changes*─activate─▶ owned, not verified ─verified, done─▶ owned
//	             ◀─dropImport, refuse─
//
// From beginExport on, the source records what each entry touches: the order and the names,
// not the operations. The target takes pages of the copy in stored order (chunks), and then
// the current state of everything that was touched since beginExport (changes). Each page
// applies only at the position where it continues the copy, so a repeated page does nothing.
//
// Both groups know the digest of their copy. The source computes it from a view taken at
// beginExport and then follows each change. The target keeps its digest in its state. HandOff
// is the point of decision: the source stops serving the shard. With Activate the target begins
// to serve the copy, if the digests are equal. "Time" above says what happens to the target's time.
//
// Each BeginExport, also a repeated one, is a mark: the replica keeps in memory what its digest was at that entry, so
// that the replicas of the source can compare their digests while clients write.
//
// Until the move is verified, the target updates its digest with each write. If the move began below level 6, it also
// stores a tombstone for each deleted key, so that it can compare its copy with the source's; see [Verification].
//
// The digests cannot follow a clear of more than 10,000 keys, unless it clears all keys. Below level 7 such a clear is
// answered BUSY. From level 7 on it ends the export, or waits until an imported copy is verified; see move_clear.go.
//
// If the stored copy differs, both copies are kept. From level 9 on, clients are then refused; see quarantine.go.
//
// If a group, or the config group, was recovered from an earlier state, the group's shards may
// disagree with the shard table. Settle entries make them agree; see settle.go. From level 8 on, the shards of a
// recovered group also skip the versions that the lost writes may have had; see versions.go.
//
// # History
//
// Each replica keeps the recent changes of its group's shards in memory: every write under its
// version, in log order, published when it is committed. Watches read them. The history
// begins anew after a restart or a snapshot, and for each shard that arrives. It also tracks the
// absent keys that Redis clients WATCH; see absent_keys.go.
//
// # Limits of one request
//
// A transaction is answered INVALID, before its first operation takes effect, if its results
// may exceed 11 MiB, or if it may read and write more than 256 MiB of values. Reads may return
// 68 MiB. If the requests of one entry together read, write and answer more than 64 MiB, the
// rest of them are answered BUSY and have no effect. See bounds.go.
//
// An entry that the state machine does not understand stops the node.
//
// # Commands
//
// This is the encoding of one command. uv is an unsigned varint, v a signed (zigzag) varint.
// bytes are a uv length followed by that many bytes. All other numbers are big-endian, and the number after the name of
// such a field is its size in bytes.
//
//	version  1   1
//	kind     1   1 write, 2 birth, 3 time, 4 outcome, 5 to 21 entries of a move, 22 level, 23 end,
//	             24 prepare, 25 decide, 26 resolve, 27 ask, 28 forget, 29 settled, 30 batch of programs,
//	             31 close, 32 open, 33 load, 34 backup, 35 piece, 36 compact, 37 batch with a basis,
//	             38 frame, 39 batch of frames, 42 close for a reason, 43 hold, 44 changes, 45 insert
//
//	write    shard uv | client 8 | birth v | seq uv | lowest uv (seq 0: not numbered)
//	         | compares | ops | otherwise, each a uv count followed by that many of
//	compare  target 1 (0 exists, 1 absent, 2 version, 3 value, 4 content, 5 count, from level 9 on) | key bytes
//	         | version uv (2) | value bytes (3) | digest bytes (4) | count uv, and start, end, prefix bytes (5)
//	op       from level 9 on: the byte 11 if it must succeed, and the byte 12 if it replaces an etcd | kind 1, followed by
//	  1 get       key bytes | flags 1 (4 no value, 64 any type)
//	  2 put       key bytes | value bytes | flags 1 (1 keep ttl, 2 previous, 32 typed, 128 shrinks) | type 1 (if typed)
//	              | condition 1 (0 always, 1 absent, 2 present, 3 version, 4 value)
//	              | version uv (3) | expected bytes (4) | ttl v | expire at v
//	  3 delete    key bytes | flags 1 (2 previous, 128 shrinks) | version uv
//	  4 append    key bytes | value bytes
//	  5 incr      key bytes | by v
//	  6 expire    key bytes | ttl v | expire at v
//	  7 scan      start, end, prefix bytes | limit uv | flags 1 (8 keys only, 16 count only)
//	  8 clear     as scan
//	  9 expire if conditions 1 (1 none, 2 any, 4 later, 8 sooner) | as expire
//	  10 splice   key bytes | type 1 | expire at v | offset uv | bytes to cut uv | value bytes
//	birth    generation uv | count uv | count times shard uv
//	time     nothing, or from level 2 on: moment v
//	outcome  shard uv | client 8 | birth v | seq uv | lowest uv (left out if 0)
//	level    feature level uv
//	end      sessions that are over at v (from level 2 on)
//	move     shard uv | migration uv | generation uv | attempt uv | other group uv, followed by
//	         5 beginExport, 6 handOff, 7 cancelExport, 8 takeBack, 9 deleteCopy,
//	         10 beginImport, 14 refuse, 15 dropImport, 17 cancelImport, 18 done, 19 differs, 46 release (level 9): nothing
//	         16 verified: pause v | 20 compared: to bytes
//	         21 settle: may recreate the shard empty 1
//	         11 chunk, 12 changes: from bytes | to bytes | changes begin at bytes
//	         | flags 1 (1 last; from level 6 on, 2 verified by digests) | items
//	         13 activate: to bytes | time v | writes uv | digest | pause v | ended v
//	         from level 2 on also: moment v | decisions, a uv count followed by that many of
//	         number | a decision, as it is stored
//	items    a uv count followed by that many of
//	item     kind 1 ('k' key, 'a' answer, 'S' session, 'C' cleared span) | name bytes | exists 1 | stored bytes (if it exists)
//	digest   of keys, then of answers: high 8 | low 8 | count uv | bytes uv
//
// From level 2 on:
//
//	prepare  shard uv | client 8 | birth v | seq uv | lowest uv | home number | moment v | parts
//	         | the byte 1, if it wants results (level 7), or 2, if it is shared (level 9)
//	decide   shard uv | client 8 | birth v | seq uv | lowest uv | moment v
//	         | verdict 1 (from level 9 on, plus 32 if it is shared, 64 if ops fail elsewhere, 128 if otherwise does)
//	         | participants numbers | if it is shared, the group of each uv | parts
//	resolve  number of the prepare | verdict 1 | moment v | from level 9 on, if known: by how much the decision is earlier v
//	         | if it has a turn: number of the previous prepare
//	ask      number of the decide | moment v
//	forget   numbers of decides | moment v
//	settled  floor of the membership uv | from level 8 on: ID of the order uv
//	31 close     name of the backup bytes | 1 if it only checks
//	32 open      name of the backup bytes | 1 (0 if empty, 1 restored, 2 delete all keys, 3 restored, but not yet,
//	             4 thaw) | round uv, unless it is 0 (from level 4 on)
//	33 load      name of the backup bytes | later versions are higher than this uv | as write
//	34 backup    time v
//	35 piece     number of the command uv | it begins at uv | flags 1 (1 last, 2 the command adds data) | data bytes (from level 3 on)
//	36 compact   client 8 | birth v | watermark uv (from level 4 on)
//	37 batch     index that the leader had applied uv | from v | until v | as a batch of programs (from level 4 on)
//	38 frame     shard uv | client 8 | birth v | seq uv | lowest uv | commands bytes (from level 4 on)
//	39 frames    as 37 | for each program: a uv count and the shards of its commands, each uv (from level 4 on)
//	42 close     reason 1 (1 follow, 2 import, 3 freeze) | until v | as 31 (from level 4 on)
//	43 hold      name bytes | until v | lag v | round uv (from level 4 on) | StandbyReport, unless it is zero (from level 5 on)
//	44 changes   round uv | as load (from level 4 on)
//	45 insert    shard uv | a uv count followed by that many of (from level 7 on):
//	             name bytes | stage uv | previous page uv | pages, a uv count and for each: number uv | type 1 | value bytes
//	             | 1 if it is the last part, and then: type 1 | expire at v | value bytes
//	number   shard uv | client 8 | birth v | seq uv
//	numbers  a uv count followed by that many numbers
//	parts    a uv count followed by that many of: shard uv | compares | ops | otherwise
//	verdict  1 aborted, 2 the compares hold, 3 a compare does not hold
//
// # Stored records
//
// Keys are relative to the replica's space in the state store.
//
//	'g'                                               the group: version 1 (3, or 4 from level 2 on) | born 1 | time v
//	                                                  | last incarnation uv | version 4: feature level uv | moment, as the difference to time v
//	                                                  | floor of the membership when its shards were last settled uv
//	                                                  | from level 8 on: floor when they last skipped versions uv | ID of the last order to settle uv
//	                                                  | if one of them is set: name of the backup that is being restored bytes | time of the last backup v
//	                                                  | name of the last backup that was restored bytes | from level 5 on: followed archive bytes
//	                                                  | if it is closed, but not for a restore: the other fields of its ClosedState
//	'h'                                               the applied index at which a recovery has last deleted keys: uv
//	                                                  | end of the backlog uv | count uv | each: diverged shard uv, version uv
//	's' shard 4                                       a shard: state 1 | generation uv | incarnation uv
//	                                                  | writes uv (the shard's slots may hold a larger count)
//	                                                  | migration uv | other group uv | beginExport at uv | handOff at uv
//	                                                  | time of handOff v (0 from level 2 on) | not verified 1 | pause v | copied uv | ended v
//	                                                  | 1 if the shard has had a collection with pages, or a receipt; may be left out if 0
//	                                                  | from level 6 on: 1 if its last move is verified by digests; may be left out if 0
//	                                                  | from level 7 on: moves in a row that clears have ended uv, time of the last v; may be left out if 0
//	                                                  | from level 9 on: 1 if it is in quarantine; left out if 0
//	'i' shard 4                                       an import until it is verified: generation uv | attempt uv
//	                                                  | scan bytes | position bytes | flags 1 (1 scanned, 2 unequal, 4 cleared, 8 refused,
//	                                                  | 16 to be cancelled, 32 verified, 64 lacks its digest) | writes at HandOff uv | compared bytes | digest
//	                                                  | from level 5 on, after activate: digest at HandOff
//	'u' shard 4 | incarnation 8 | index 8 | ordinal 4 touched by that entry: kind of item 1 | name
//	'd' shard 4 | incarnation 8 | key                 (empty) deleted since Activate, in a move that began below level 6
//	'k' shard 4 | incarnation 8 | key                 a key: version 8 | expiry 8 (unix ms, 0 never) | value
//	                                                  | (from level 2 on the first byte of the version is the type of the value)
//	'e' shard 4 | incarnation 8 | expiry 8 | key      (empty) check that key when the group's time gets there
//	'f' shard 4 | incarnation 8 | expiry 8 | key      the same for a key that holds a lease (from level 7 on)
//	'a' shard 4 | incarnation 8 | client 8 | birth 8 | slot 2   an answer, or a leftover
//	'w' client 8 | birth 8                            the watermark of a compacted session: uv
//	't' shard 4 | client 8 | birth 8 | seq 8          an intent, by the number of its prepare: home number | verdict 1 (plus 32 if it is shared)
//	                                                  | time of prepare v | lowest uv | most bytes of results uv | parts
//	                                                  | from level 9 on: failures, left out if there are none
//	'l' shard 4 | incarnation 8 | key                 (empty) an intent has locked that key
//	'q' shard 4 | client 8 | birth 8 | seq 8          a decision, by the number of its decide: verdict 1 (plus 32 if it is shared)
//	                                                  | participants numbers | if it is shared: order uv, and for each participant:
//	                                                  group uv | number of the previous prepare
//	'p' begins at 8                                   a piece of a command that is not complete: number of the command uv | term uv | time v | data
//
// An entry of the expiry index may be outdated: the expiry in the key's own record counts. So
// a write need not read the record that it replaces.
//
//	answer   writes uv (the shard's count at that time) | seq uv | lowest uv (the session's at that time)
//	         | flags 1 (1 compared, 2 closed, 4 undone)
//	         closed: message bytes | failures, if it is undone
//	         otherwise count uv, and count times
//	         status 1 | flags 1 (1 existed, 2 value left out) | value bytes | version uv | number v
//	         | expiry v | count uv | pairs uv, each key bytes | value bytes | version uv
//	         | expiry v | next bytes
//	failures count uv, and count times: 1 if in otherwise | index uv | a result, as in an answer
//
// [Digest] tells whether two copies of a shard are equal. It depends neither on the slots in which answers are stored,
// nor on leftovers.
package machine

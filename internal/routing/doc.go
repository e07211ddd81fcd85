// Package routing decides where to send each request of a client, and what to do after
// each response. It is a pure state machine without goroutines, locks, clocks or I/O. A
// driver, such as package client or a simulator, passes events in and carries out the
// output:
//
//	events   Submit, Response, LinkUp, LinkDown, MapChanged, Cancel, Tick
//	Output   requests to send, connections to make or close, finished calls,
//	         whether a new shard map is needed, and when to call Tick next
//
// A Router must not be used by two goroutines at once. The same events at the same
// times with the same random source give the same output.
//
// # Terms
//
//   - A session is an identity under which the client numbers its writes, so that a shard can detect a retry. Its birth
//     is its creation time.
//   - To close a number is to record in the shard that no write with this number can take effect any more.
//   - A lane ([Lane]) keeps the calls of one caller to the same shard in order.
//   - A frame is one request with small calls of many callers for one group. A preframed call is one whose caller has
//     encoded its commands in Request.Frame.
//   - A spread request has independent operations on several shards of one group.
//   - A moment is a value of the groups' hybrid logical clock. Requests and responses carry it from group to group.
//   - Programs, as in Request.Programs and frame.Programs, are Redis commands that run together, such as a MULTI or a
//     script.
//   - A part is a call within a frame. In a transaction, a part is what the call does in one shard.
//   - A party is one of the groups of a transaction. The party that decides is the home; the others are participants.
//   - A step is one request of a transaction to a party, such as a Prepare.
//   - A bundle is one transaction with the operations of several callers' transactions, its members.
//   - A round is the frames for several groups that are sent together.
//   - A link is the connection to one node. A sign of life is an empty message with which a node says that it delays
//     requests.
//   - A local read is a linearizable read that a nearby replica answers instead of the leader.
//
// # Guarantees
//
//   - Every submitted call is delivered exactly once, at its deadline at the latest.
//   - A write takes effect at most once. It gets a number in the client's session before
//     its first attempt (as in the RIFL paper), and every attempt carries that number. It gets a new
//     number only if the session expired before any attempt can have had an effect.
//   - A call with KeepsSession carries its caller's number instead, and never gets a new one.
//   - A failure says whether the write may have taken effect (Failure.Possible). False
//     means that no attempt had an effect.
//   - A session tells shards which responses they may discard, with two bounds. The bound `lowest` is for one shard,
//     and never passes the number of a call whose caller still waits. The watermark is for all shards. It never passes
//     the `lowest` of a shard in which a caller still waits, or may still query the outcome of a write.
//   - If two maps disagree about a shard's owner, the higher generation wins, whichever
//     arrives first. A "moved" response overrides the map until a map has a newer owner, or until the
//     group named in the response turns out not to know the shard.
//   - A call that may still succeed is retried until its deadline. Waits between attempts
//     grow to 100 ms. Waits after "busy" do not lengthen those after failures.
//   - An attempt is not repeated while its node sends signs of life, or still answers earlier requests. A write of over
//     16 KiB is not repeated while its node sends anything.
//   - While calls wait for a silent node, the router asks other members for the leader, at most once in 100 ms for each
//     group. If another node leads, the calls go there without waiting for their timeouts.
//   - A call is not retried if its response exceeds Request.ReplyBytes. A slow read with Redis commands is cancelled
//     if the client connection in Request.Owner has closed.
//   - Requests of one Lane to the same shard take effect in order. The lane has one
//     request in flight per shard. The Redis port orders its commands itself, so the lanes of its connections are Serial.
//   - Small calls for a busy group share a frame. Each keeps its deadline and its outcome. If the group refuses a call
//     in the frame, that call is sent again singly.
//   - A call with Request.Spread has keys in several shards of one group, but is sent as one request.
//     If that is not possible, it is refused without an effect.
//
// # Transactions on several shards
//
// If the keys of a call are in several shards, the router coordinates a transaction. Each step is a
// call that the router makes itself. Package shardkv describes what the groups do. The group with the
// highest ID is the home, which decides; the others are participants.
//
//	Prepare  to each participant: check compares, lock keys
//	Decide   to the home: check compares, carry out its part, commit
//	Resolve  to each participant: unlock keys. The router sends it only to abort an attempt;
//	         after a Decide, the home sends it
//
// These rules hold:
//
//   - Failure.Possible is false if no Decide can have had an effect. Failure.Write is the home's
//     number, so an Outcome request answers for the whole transaction.
//   - An attempt ends if a key is locked, a shard has moved or a session has expired. The next one
//     has new numbers. After a lock conflict it waits for locked keys, in one group at a time.
//   - A participant with a long queue may offer to be the home. A call takes one such offer.
//   - The call ends before the Resolves if the caller needs no results of participants, or their Prepares have
//     returned them. A repeated Prepare returns none.
//   - In a lane, the transaction starts when it is first in the queues of all its shards. It stays in
//     them until it ends. If its outcome is unknown then, only the home's shards wait for it.
//   - A read without compares reads all keys, and then asks the leaders whether any has changed. If so, it starts
//     again. Its first attempt may fetch old values from a nearby replica, because they would fail the check.
//     It locks keys only after several failed attempts, and never with Request.Divisible.
//     A stale read makes no such check, and reads each shard
//     independently.
//   - If the results of all groups together are too large for one response, the call is refused
//     before it has an effect.
//
// Messages carry all parts of a group, so their number depends on the groups and not on the
// shards. A transaction of a single group is one Decide.
//
// # Bundles
//
// Under load, reads of several groups share a bundle. So do shared writes, and unconditional writes that queue for the same key. Package
// bundle has the rules for joining one.
//
//   - A bundle is sent after its members have begun, so their reads are linearizable.
//   - Each member keeps its deadline and its reply limit.
//   - A bundle dissolves if it is refused, or if a shard has moved. Its members go on without it, and each gets its own
//     error. That is allowed only while no Decide can have had an effect. Afterwards they share its outcome and its number.
//   - If a write ends before the Decide, its bundle dissolves, and the other members go on as a smaller one: its
//     remainder. If it ends later, its outcome is unknown. The bundle then makes no further attempt, and does not repeat
//     a Decide that has met a lock.
//   - A write that was sent alone may still join a bundle after its first lock conflict.
//   - If a key has changed, only the members that use its shard read again.
//   - Reads that must lock the same key share a bundle like writes do.
//
// # Limits
//
// Transactions on several shards cannot contain scans or clears, and have
// the size limits of a request on one shard. The driver limits the number of calls.
//
// # Files
//
//	call.go         a call: the request, its attempts, its place in a lane
//	attempt.go      one attempt: choose the node, connect, send
//	response.go     what a response means, and what the router learns from it
//	retry.go        what follows a failed attempt; rules.go is the table behind it
//	failover.go     calls leave a silent node for a new leader; silence.go says when a node is silent
//	halfopen.go     connections that stay silent are closed
//	routes.go       which group serves a shard, and who leads the group
//	table.go        the routes as a driver sees them, and announcements of nodes
//	stats.go        counters
//	localreads.go   reads at a replica in the same zone or on the same node
//	lane.go         order among calls
//	frames.go       which calls share a frame, and when it is sent
//	frameparts.go   the calls in a frame: their commands, responses and refusals
//	spread.go       one request to several shards of a group
//	sessions.go     numbers of writes; acknowledge.go lets shards discard responses
//	births.go       which session a write uses, and which clock dates the session
//	transaction.go  the attempts of a transaction; parts.go divides the request
//	commit.go       Prepare, Decide and Resolve
//	waits.go        in which groups a Prepare waits for locks
//	shared.go       transactions whose locks do not exclude each other
//	bundles.go      the request and the response of a bundle
//	hotkeys.go      another home for transactions that queue for a key
//	snapshots.go    requests for the nodes of a view, and the positions for checked reads
//	multiread.go    reads of several shards; stalefetch.go says when their first phase may be stale
package routing

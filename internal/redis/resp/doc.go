// Package resp is the Redis port of a node. Any Redis client that speaks RESP 2 or 3 can connect to
// any node and use all keys of the cluster.
//
// A [Server] turns commands into requests to its [Backend], which is the node's own client, and
// replies like Redis 7.0. To Redis clients the cluster looks like a single Redis server. They need
// not know about shards, because any keys can be used together.
//
// # Terms
//
//   - A lane ([Lane]) runs the requests of one connection in the cluster.
//   - A frame holds small commands for one group in encoded form. The frames of many connections share a request.
//   - A job is the command that a connection's reader is working on.
//   - A leader is the leader of the Raft group that serves a key. A Run is an operation that asks the
//     leader to run a Redis command.
//   - A part is the operations of one command that travel together. Only a transaction has several parts.
//   - A slot holds the reply to one command until it is written. The slots of Redis Cluster are called hash slots.
//   - A fault, or error line, is the text of an error reply. "" means no error.
//   - A receipt is what the prefix ONCE stores of a command to detect a duplicate: its reply and a digest of its arguments.
//   - The feed is this node's watch of all keys. It supplies client-side caching and keyspace notifications.
//   - A review checks a connection against the current users and their rules.
//   - The finder port is a second port, at which clients of Redis Cluster and Sentinel discover the nodes. Its topology
//     lists the nodes and their hash slots.
//   - A grant is a reservation of memory for commands. "Memory" below explains gate, owner, allowance and reservation.
//
// # Where to look
//
// A file may call functions of files in its own line and below, but none above. TestLayers checks that.
//
//	layer     file                       question
//	server    server.go                  Who may connect? How does the server close?
//	          reader.go                  When does a received command run, and when is it refused?
//	commands  table.go                   Which function runs a command?
//	          all files not named here   What does that function do?
//	          redirect.go                Which commands get MOVED?
//	          skips.go                   Which commands fail because an earlier write has?
//	          steps.go                   How does it ask the cluster several times?
//	          job.go                     How does it name its keys, its operations and its reply?
//	session   review.go                  Who may log in? What if the rights of a client change?
//	          userlimits.go, turn.go     What if a user has too many connections, or sends too many commands?
//	          waitqueue.go, waitcall.go  Which clients wait for a key? Which of them get something when it changes?
//	          monitor.go                 Who sees the commands of all clients?
//	          conn.go, transaction.go    What does the server know about a client? What has it queued in MULTI?
//	          watched.go                 Which keys does it WATCH, and how are their leaders asked?
//	pipe      output.go, subscriber.go   What if a client does not read its replies or messages?
//	          feed.go                    Which keys of the cluster change?
//	          notifications.go           Which subscribers are notified?
//	          notificationclasses.go     Which notifications are enabled?
//	          sentinelchannels.go        Who may publish and subscribe on Sentinel's channels?
//	          mailbox.go                 How does a message reach a client?
//	          pipe.go, admission.go, reread.go, windows.go, outbox.go   How do reader, writer and cluster work at once? What waits for memory?
//	          request.go                 What does the server keep of a request in flight?
//	replies   results.go                 How does a response of the cluster become a reply?
//	          replies.go                 How do replies stay in order, and how much memory may they take?
//	          stats.go, forwarding.go    What is counted?
//	          replyslot.go, inbox.go     What does the server know about one reply? Which messages wait?
//	input     input.go                   When has a command arrived?
//	          hangup.go                  Has the client gone?
//	basics    asrun.go                   Which command does the same as some operations?
//	          memory.go, cluster.go      How much may a connection hold? How many shards are there?
//	          grants.go                  Which memory was reserved for its commands?
//	          login.go                   Which user does a connection have?
//	          rate.go                    How many commands and bytes are there per second?
//	          ops.go, backend.go         How does an operation look? How does a request reach the cluster?
//	          scanoutage.go              What does a scan get if its shard is unavailable?
//	          impossiblekeys.go          Which names cannot be keys?
//	          errors.go, command.go      Which error does a client get? What is a row of the command table?
//
// Four tasks have packages of their own:
//
//	internal/parser    What has the client sent?
//	internal/pipeline  Which operations travel in one request? When, and for how long? What is sent again?
//	internal/finder    To which node is a client of Redis Cluster or Sentinel sent?
//	internal/tracking  Which clients cache which keys?
//
// Subscriptions have no package of their own, because they share the login lock, the inbox and the reserved memory with
// their connection.
//
// # The path of a command
//
//	socket -> input -> reader -> command -> pipe -> pipeline -> Lane.Submit
//	socket <- output <-------- replies <--- pipe <- pipeline <- its response
//
// Each connection has two goroutines, a reader and a writer. The reader parses all commands of one read. For each it adds
// a slot to the replies, and passes the command's operations to the pipeline. A connection has one request in flight, or at the
// finder port one for each shard. The commands that arrive meanwhile share the next one. Small commands for one shard are encoded
// as a frame, which the lane joins with the frames of other connections. The writer sends the replies. But if a response
// completes the connection's only reply, and that is small, the goroutine that delivers the response writes it at once.
//
// So commands take effect in order, even if some are retried; see package pipeline. The connection's [Lane] neither orders nor
// merges them again. It only ensures that a command whose outcome is unknown cannot take effect after a later one on its keys.
//
// Most commands are forwarded unchanged. The leader of their keys runs them (package commands) and returns
// the reply. Some common commands on strings and expiry are translated to KV operations instead, which cost
// less; see directCommands. A request cannot mix forwarded commands and KV operations. So EXEC forwards all its
// commands if one of them cannot be translated. If both kinds wait together, the operations are translated back.
//
// Scripts are commands, too. The request has the source, so any leader can run them (see scripts.go). A script
// that may write is first tried as a read; see package pipeline.
//
// Messages of channels (package pubsub) wait in an inbox of the connection. The writer sends them between
// replies. They may overtake replies that are not complete, but not the confirmation of a subscription.
// The message of a PUBLISH waits in an outbox until earlier commands on keys are answered. Most later commands start meanwhile.
//
// Invalidations for client-side caching and keyspace notifications take the same path. They come from the feed,
// which runs only while a client wants them.
//
// At the finder port the same server also answers CLUSTER and SENTINEL; see package finder.
//
// SCAN, KEYS, DBSIZE, FLUSHALL and WATCH need several steps. They run in the reader after all
// earlier commands are answered.
//
// Commands that wait for a key, such as BLPOP, also run in the reader. If one finds nothing, its client enters the
// key's queue. The node watches the key once for all queued clients, or polls it. When the key changes, the queue sends
// the commands of the first clients in one request, with a [Lane] of its own. They run in the order in which the
// clients came, until there is nothing left. So it does not matter which node leads the key's group, or whether the
// leader dies meanwhile: an element is taken only by a request, and each request takes effect once.
//
// The reader checks the rights of the client's user (package access) before a command runs or is queued, and again at EXEC. Commands
// for a leader name the user, so that each key that they use is checked there. Names from scans and from the watch of all keys are filtered here.
//
// # Guarantees
//
//   - Replies come in the order of the commands.
//   - Commands with several keys and MULTI with EXEC are atomic, and their values are from one point in time.
//     WATCH remembers the versions of keys, and EXEC compares them in the same request. For absent keys,
//     see absentkeys.go.
//     A command is refused if it has more keys or values than a request may have.
//   - Outside MULTI and scripts, DBSIZE, KEYS and FLUSHALL work shard by shard.
//   - An error that begins with NOTAPPLIED means that the command had no effect and may succeed later.
//     If that is not certain, the error begins with "UNKNOWN outcome unknown". No error makes a client
//     library send commands again by itself, because that could repeat other commands of the pipeline.
//   - A pipeline is answered within about the request timeout, or four times that during a bulk load, even
//     if many of its commands need a shard that is down. Commands that are received after a failure have
//     the full time again. While commands wait, the server receives up to 16 MiB more, so a larger pipeline
//     may take that long for each 16 MiB.
//   - SCAN returns every key that exists from its beginning to its end. It repeats keys only after a lost cursor
//     (see package cursors), or at the finder port. Every number is a valid cursor.
//   - While its shard is unavailable, a scan command gets empty pages instead of errors; see scanoutage.go.
//
// # Limits
//
// Lengths are checked before memory is allocated. A line may have up to 64 KiB, an argument 64 MiB,
// and a command 1,048,576 arguments and 80 MiB. The server skips a larger command and refuses it.
// After malformed input, the server replies "-ERR Protocol error" and closes the connection. It
// closes a connection that speaks HTTP without a reply.
//
// A connection may have a limited number of operations in progress, and an eighth of the node's memory for commands and
// replies. At a limit the server executes no further commands of the connection, and reads at most 16 MiB
// ahead. If the client reads no replies for 15 seconds, its further commands are refused with an
// error each. If it neither reads nor sends for a minute, it is disconnected.
//
// If a user is above its rate, its connections take turns, and are not read meanwhile; see userlimits.go.
//
// # Memory
//
// The node's admission gate (package admit) accounts for the memory of each connection, which it calls an owner. A
// connection may use a small allowance freely. Beyond that it needs memory from the gate: a grant for a short
// time, or a lasting reservation. A server without [Options.Admission] has a private gate, which counts commands and replies
// against [Options.HeldBytesMax].
//
//   - A large command gets a reservation as soon as its header states its length. A deep pipeline gets reservations of
//     the size of an allowance, one after another.
//   - A read whose response does not fit runs again with a reservation. Replies to writes are always kept.
//   - Long-lived state needs a reservation: the connection, subscriptions, tracking, watched keys, a queued
//     transaction and a blocked command.
//   - A connection holds no reservation while it waits at the gate.
//
// # Differences from Redis
//
//   - A header and a bulk string must end with CR LF. Redis accepts any two bytes.
//   - Keys have 1 to 65,535 bytes. In databases other than 0, the maximum is 10 bytes less. Any other name
//     reads as a missing key.
//   - HELLO, AUTH, ACL SETUSER, ACL DELUSER, CLIENT REPLY, MONITOR and the commands that subscribe or unsubscribe are not
//     allowed inside MULTI.
//   - SCAN returns at most 10,240 keys at a time, and KEYS up to 64 MiB.
//   - CONFIG SET refuses what would change a guarantee. It keeps the settings that only tune Redis, see settings.go.
package resp

// Package pipeline decides how the commands of one Redis connection travel to the cluster: which commands share a
// request, when a request may be submitted, how long it may take, and what happens after its response.
//
// A [Pipeline] is a pure state machine. It has no lock, clock or goroutine, and it submits nothing itself. Sockets,
// replies and memory belong to its caller, package resp.
//
//	Add(part)                queues the operations of a command
//	AddTransaction(t)        queues those of a MULTI
//	AddMessage()             gives a PUBLISH its position among the commands
//	Flush(out)               ends a batch of commands, usually one read from the socket
//	HandleAnswer(r, a, out)  handles the response to a request
//
// Flush and HandleAnswer append to an [Output] the requests to submit and the parts that have ended.
//
// # Terms
//
//   - A part ([Part]) holds operations of one command that take effect together. Only a transaction has several parts.
//   - A Run is an operation that holds a Redis command for the leader to execute.
//   - A trial is a script that is sent as a read, although it may turn out to write.
//   - The lane is the caller's connection to the cluster, to which it submits the requests.
//   - A frame is a request that holds small commands for one Raft group in encoded form. The group runs the first commands of
//     each shard, and may refuse the rest. Any other request takes effect as a whole or not at all.
//   - A response is dropped if there is no memory for it. Its request has then had no effect, and can be sent again.
//
// # Guarantees
//
//   - A command with Part.IsOrdered takes effect after all earlier commands and before all later ones, or in one step with them.
//     While one is in progress, the connection has one request in flight. Requests are strictly serializable, so the order
//     also holds in backups and views.
//   - Other commands keep their order on each shard, which has at most one request in flight.
//   - Both hold if commands are sent again. But a write with an unknown outcome may follow later commands on other keys.
//   - Each operation ends exactly once, provided that the caller answers each request in Output.ToSubmit, and submits or
//     fails each request in [Pipeline.Dropped].
//   - If a shard is down, all commands that wait for it end within about one timeout.
//
// Commands are sent again in five cases:
//
//	the group refused them in a frame   as operations
//	their request was invalid           in two halves, until the invalid command is alone
//	the response was too large to keep  in pieces, once the caller has the memory
//	other clients wrote their keys      with the commands on those keys apart
//	a trial has turned out to write     from that script on
//
// # Where to look
//
//	part.go      what the caller adds
//	command.go   what the pipeline keeps of it
//	order.go     which commands may start
//	plan.go      how many of them share a request, and in which form
//	request.go   how a request is built
//	answer.go    how a response ends parts
//	resend.go    how commands are sent again
//	hotkeys.go   which commands travel alone after a conflict
//	skips.go     which commands fail because earlier ones have
//	trials.go    how a script is tried as a read
//	messages.go  when a PUBLISH may be sent
//	timeouts.go  how long a request may take
package pipeline

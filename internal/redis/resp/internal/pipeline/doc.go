// Package pipeline decides how the commands of one Redis connection travel to the cluster: which commands share a
// request, when a request may be submitted, how long it may take, and what happens after its response.
//
// A [Pipeline] is a pure state machine. It has no lock, clock or goroutine, and it submits nothing itself. Sockets,
// replies and memory belong to its caller, package resp.
//
//	MustWait(part)           reports whether earlier commands must end before Add
//	Add(part)                queues the operations of a command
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
//   - A wake-up is a command that can wake or notify other clients, such as LPUSH.
//   - A request is crossing, or cross-shard, if one of its parts has keys in several shards.
//   - The lane is the caller's connection to the cluster, to which it submits the requests.
//   - A frame is a request that holds small commands for one Raft group in encoded form; see below.
//   - A response is dropped if there is no memory for it. Its request has then had no effect, and can be sent again.
//
// # Guarantees
//
//   - Commands on the same key, or on keys with the same {tag}, take effect in the order in which they were added, even
//     if some are sent again. To ensure that, each shard has at most one request in flight.
//   - A command that can wake other clients takes effect after all earlier writes, or together with them.
//   - A command that may use keys that it does not name keeps its order with all commands, except those of its own kind on
//     other shards.
//   - Each operation ends exactly once, provided that the caller answers each request in Output.ToSubmit, and retries or
//     fails each request in [Pipeline.Dropped].
//   - If a shard is down, all commands that are queued for it end within about one timeout.
//
// # The two forms of a request
//
// A frame holds small commands for one group as bytes. The group runs or refuses each of them separately. Any other
// request holds operations, and succeeds or fails as a whole. A request keeps its form while it is being filled: a
// command that does not fit a frame starts the next request.
//
// Commands are sent again in five cases:
//
//	the group refused them in a frame   one request per shard
//	their request was invalid           one request per command, or per shard for a command such as MGET
//	the response was too large to keep  the same request or one per command, once the caller has the memory
//	a group offered a batch             one request of Runs, in the time that is left
//	a trial has turned out to write     one write per shard
//
// # Where to look
//
//	part.go      what the caller adds
//	order.go     which request a part joins, and which requests wait for each other
//	request.go   what a request may hold
//	combine.go   how the requests that wait for one shard travel as one
//	offers.go    how a write across groups becomes Runs if its keys are in demand
//	trials.go    how a script is tried as a read
//	progress.go  which commands have ended
//	messages.go  when a PUBLISH may be sent
//	wakeups.go   which commands wait until earlier writes have taken effect
//	roaming.go   which commands wait because of undeclared keys
//	timeouts.go  how long a request may take
//	answer.go    how a response ends parts
//	resend.go    how commands are sent again
package pipeline

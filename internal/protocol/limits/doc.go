// Package limits has the limits that several packages must agree on.
//
//	limit                   protects                                                 beyond it
//	KeyBytesMax             memory: locks, watches and caches hold names of keys     refused
//	ValueBytesMax           the group, which reads and writes a record as a whole    refused
//	ElementBytesMax         memory: an element is read and answered as a whole       refused
//	StringBytesMax          memory: a string is sent and answered as a whole         refused
//	RequestOpsMax           memory of the nodes that it passes through               refused
//	RequestBytesMax         memory of the nodes that it passes through               refused
//	RequestResultBytesMax   memory of node and client: a read has one answer         refused
//	ProgramResultBytesMax   CommandBytesMax: stored replies move with their shard    refused
//	RequestWorkBytesMax     the group, which does nothing else meanwhile             refused
//	Merged...Max            callers, who wait for all that was merged                another request is sent
//	CommandOpsMax           the group, which does nothing else meanwhile             refused
//	CommandBytesMax         memory: each replica applies a command in one step       refused
//	PieceBytes              other requests, which wait while an entry is written     the command takes several entries
//	EntryProgramsMax        the group, which applies an entry in one step            BUSY, and sent one by one
//	EntryResultBytesMax     EntryBytesMax: recorded answers move in entries          refused
//	EntryWorkBytesMax       memory: an entry's changes are written together          BUSY for the rest of the entry
//	EntryBytesMax           MessageBytesMax: followers receive whole entries         multiraft.ErrTooLarge
//	MessageBytesMax         memory of the node that receives the message             the message is not sent
//	ReceiveBytesMax         memory of the node that receives the message             gRPC refuses the message
//	AddressBytesMax         gossip, which has one byte for the length                the node does not start
//	MaintenanceMax          groups, which may lack a copy meanwhile                  refused
//	User...Max              shard maps and log segments, which list all users        refused
//
// EntryOpsMax and EntryDataBytesMax limit the messages that carry the records of a backup.
//
// "Program" in a name means Redis commands that run together, such as a MULTI or a script. "Command" in a name means
// what a leader proposes to the log of its group, not a Redis command.
//
// "Refused" means that the request fails with INVALID and has no effect. docs/reference/limits.md lists the
// user-visible limits.
//
// Package keyspace limits what a Redis command builds in memory. shardkv/internal/batches limits how many large
// commands run at a time, and package wire limits the parts of a gRPC message.
//
// # Requests, commands and entries
//
// Limits named Request are for what a client asks at once. Each group carries out its part of a write with one
// command. A small command shares a log entry with others. A large one enters the log in pieces, and takes effect with
// the last one; see machine.Piece.
//
// # Changing a limit
//
// When a state machine applies an entry, it checks KeyBytesMax, ValueBytesMax, StringBytesMax, RequestWorkBytesMax,
// CommandBytesMax, EntryProgramsMax, EntryResultBytesMax, EntryWorkBytesMax and the User...Max limits. All replicas
// must decide alike. So a new value for one of these needs a feature level; see package protocol.
// A higher MessageBytesMax needs one too, because older nodes refuse the messages.
//
// # Where a new limit goes
//
//   - If one package enforces it: there, next to the code. Most limits are of this kind: queues,
//     batches, retries, caches. What a program may set is a field of the package's Options.
//   - If several packages enforce it, or a limit here follows from it: here. Check it where a request
//     enters: shardkv/internal/requests for the cluster's own requests, package resp for Redis commands,
//     and internal/redis/commands for those that scripts can call too, such as PUBLISH.
//   - If it is a fact about an operation, such as whether it adds data: a column in a table of operations. The
//     table for requests is in internal/protocol/wire/operations.go, and the one for log
//     entries is in shardkv/internal/machine/operations.go.
//   - If it says from which release on something works: a feature level, in package protocol.
package limits

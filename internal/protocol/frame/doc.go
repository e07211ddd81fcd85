// Package frame defines the encoding of frames. A frame batches small commands of many callers for one group. They
// share one request, one sequence number, and one log command or read index. Clients, leaders and the state machine
// work directly on the bytes, so that a command needs no allocations. A command is either a list of operations on
// keys, or a program, which here means one Redis command.
//
// Each command either takes effect atomically or is refused on its own. A command is refused whenever anything is
// unusual: a key is locked, its shard has moved, its value is large, or its user lacks permission. A refusal carries no
// reason. The caller resends the command as a separate request, which can wait or return the proper error.
//
// # Exactly once, and in order
//
// The answers are recorded under the frame's sequence number, the refusals too. So a late copy of the frame cannot
// carry out a command that its caller has resent. The record moves with the shard of the number.
//
// If a command is refused, so are those that follow it with the same caller and shard. A caller has one request in
// flight for each shard, so a resent command is not overtaken.
//
// Frames of programs share a batch at the leader. It takes effect shard by shard, so a changed or locked key refuses
// only the commands of its shard.
//
// # Format
//
// Frames are stored in logs, and their answers are stored for deduplication. An answer is the
// response to one command. Below, uv is an unsigned varint and v a signed one. A number is the size of a little-endian
// field, and "bytes" is a byte string that begins with its length as uv.
//
//	frame    command ...
//	command  flags 1 | shard 4 | size 2 | body
//	flags    1 it writes, 2 it is a program, 4 it has the same caller as the previous command, 8 it must be refused
//	body     operation ...; of a program: a flotillav1.Run, encoded as protobuf
//	operation  kind 1 | flags 1 | key bytes | value bytes |
//	           with flag 128: condition 1 | version uv | expected bytes | ttl v | expiry v | increment v
//
//	answers  for each command: size 4 | result ...; a refused command has size 0
//	result   status 1 | flags 1 | version uv | value bytes | with flag 128: type 1 | number v | expiry v
//
// All commands of a frame have the same [Kind]. All keys of a command are in its shard.
package frame

// Package ownership defines the names and commands with which a client holds keys that end with their owner. The Go
// client and the nodes share it. Package shardkv/internal/owners runs the commands, and docs/decisions/0056 gives the
// reasons.
//
// An owner has two records in one shard, which no client sees as keys:
//
//	lease    has no value. It expires unless the client renews it, and is never created again
//	roster   lists the keys that the owner has written. It is removed after the last of them
//
// An owned key is an ordinary key whose expiry is the owner's mark, a time in the ninth millennium. So whatever replaces
// or removes an expiry takes the key from its owner, and the roster may list keys that the owner no longer has.
//
// # Names
//
//	keyname.OwnershipPrefix | 'l' for the lease, or 'r' for the roster | ID
//	ID:  '{' | 32 hexadecimal digits, chosen at random | '}' | the name of the user who has opened the owner
//
// The braces make a hash tag, so the shard does not depend on the user's name.
//
// # Commands
//
// A command travels like a Redis command, but is available neither at the Redis port nor in scripts:
//
//	owner OP ID OPERAND...
//
// The constants of [Op] describe the operands and the replies.
package ownership

// Package ownership defines the names and commands with which a client holds keys that end with their owner. The Go
// client and the nodes share it. Package shardkv/internal/owners runs the commands, and docs/decisions/0056 gives the
// reasons.
//
// An owner has three records in one shard, which no client sees as keys:
//
//	lease         has no value. It expires unless the client renews it, and is never created again
//	roster        lists the keys that the owner has written. It is removed after the last of them
//	reservation   has no value. It keeps other owners from having the same number, and is removed with the roster
//
// An owned key is an ordinary key whose expiry is a mark, a time that is thousands of years ahead. So whatever replaces
// or removes an expiry takes the key from its owner, and the roster may list keys that the owner no longer has.
//
// # Marks
//
// A mark has 48 bits. The lower 46 are XORed with a hash of the key's name, whose lowest bit is set:
//
//	binary 10 | the owner's number, 24 bits | 22 zero bits
//
// So a mark can be checked without any record, and is valid only for keys of one name.
//
// # Names
//
//	lease, roster   keyname.OwnershipPrefix | 'l' or 'r' | ID
//	reservation     keyname.OwnershipPrefix | 'n' | tag
//	ID              tag | 26 random hexadecimal digits | the TTL in milliseconds, in 16 such digits | the user's name
//	tag             '{' | the number, in 6 hexadecimal digits, chosen at random | '}'
//
// The braces make a hash tag, so the shard depends only on the number. The TTL and the user are those with which the
// owner was opened. They are in the name, so that a node can check a renewal without reading anything.
//
// # Commands
//
// A command travels like a Redis command, but is available neither at the Redis port nor in scripts:
//
//	owner OP ID OPERAND...
//
// The constants of [Op] describe the operands and the replies.
package ownership

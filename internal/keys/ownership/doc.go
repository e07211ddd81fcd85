// Package ownership defines the names and commands with which a client holds keys that end with their owner. The Go
// client and the nodes share it. Package shardkv/internal/owners runs the commands.
//
// An owner has three records in one shard, which no client sees as keys:
//
//	lease         has no value. It expires unless the client renews it, and is never created again
//	key list      lists the keys that the owner has written. It is removed after the last of them
//	reservation   has no value. It keeps other owners from having the same number, and is removed with the key list
//
// An owned key is an ordinary key whose expiry is a mark, a time that is thousands of years ahead. So whatever replaces
// or removes an expiry takes the key from its owner, and the key list may list keys that the owner no longer has.
//
// A field for the owner would change the formats of the store, moves, watches and backups, and every command would need
// a rule for it. Each already has one for expiries. The price is that Redis clients see an expiry, that an owner's keys
// do not vanish atomically, and that they stay if a recovery loses the key list.
//
// # Marks
//
// A mark has 48 bits. The lower 46 are XORed with a hash of the key's name, whose lowest bit is set:
//
//	binary 10 | the owner's number, 24 bits | 22 zero bits
//
// So a mark can be checked without any record, and is valid only for keys of one name.
//
// Programs may choose expiries in the years of marks too. No time in whole seconds is a mark, and for a given name only
// one in four million other times is. Whatever would lose an expiry or a key also requires that the number's
// reservation exists: RENAME, COPY, MOVE, exports, and restores of some keys. These places check only the mark, and so
// mistake a mark by chance, or a former mark that a program has written back:
//
//   - Item.Owned of the Go client is true.
//   - TTL and its variants report the year 2200.
//   - The key is not in the index of expiries, so the estimate of expiring keys in INFO may miss it.
//   - If the key is not in a backup, it does not stop a restore of some keys.
//
// A mark does not depend on the database. If a program copies it to the key of the same name in another database, that
// key counts as owned everywhere while the owner exists. But no owner deletes it.
//
// # Names
//
//	lease, key list keyname.OwnershipPrefix | 'l' or 'r' | ID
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

// Package commands implements the Redis commands that work on keys. The same code serves single commands, transactions
// and scripts.
//
// Package catalog describes each command's arity, flags and key positions. In this package, a command is a function
// that reads and changes keys in a keyspace.Space and sets the reply. Each family of commands has a table that maps
// names to functions; see strings.go, keys.go, hashes.go and so on. Replies and errors match Redis 7.0. A few
// commands and options, such as HEXPIRE, come from later servers.
//
// # Terms
//
//	program       Redis commands that run together: one command, a transaction or a script
//	fault         the text of an error reply, or "" if there is no error
//	page          a part of a large collection or string, stored separately; in a scan, one reply
//	work          the bytes that a program reads, writes and returns; see keyspace.Space.Work
//	stopped       said of a program whose results are invalid, for example because it has done too much work
//	group         a Raft group; in the code for streams, a consumer group
//	stored name   a key's name with its database encoded in it; see package keyname
//	sweep         the internal command that removes the expired fields of a hash
//	virtual etcd  the data of one emulated etcd cluster, stored as the value of one key
//
// # How to write a command
//
//	func runIncrBy(c *Call) {
//		delta := c.intArg(2) // fails the call if argument 2 is not an integer
//		k := c.stringKey(1)  // fails the call if the key is not a string
//		...
//		c.write(k, sum, k.Expires()) // does nothing if the call has failed
//	}
//
// Every command follows these rules:
//
//   - The first error becomes the reply, but the function keeps running. Later replies are ignored, and so are changes
//     to keys that it opens afterwards; see Call.fail. Parsers return a harmless value such as 0. Check Call.failed if
//     continuing would be harmful or expensive.
//   - A command that fails must not have changed anything. So parse all arguments and open all keys before the first
//     change. If the call can fail after a key was opened, check Call.failed before changing that key.
//   - If the size of an allocation depends on a count or on the data, call Space.MayBuild first, or collect the reply
//     with Call.replies. A loop that adds elements, or is not bounded by the arguments, must check Space.Stopped.
//   - Take the time and random numbers from the Call. A command has no other inputs.
//   - A command runs only at the leader of a group, and only its changes are replicated. So its behavior can be
//     corrected at any time, and may differ between releases.
//   - A command may retain its arguments in keys and replies, but must not modify them.
package commands

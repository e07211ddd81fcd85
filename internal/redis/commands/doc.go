// Package commands is what Redis commands do to keys. The same code answers clients and runs inside
// transactions and scripts.
//
// Package catalog describes a command: its arity, its flags and where its keys are. Here it is a function that reads
// and changes keys of package keyspace and sets the reply. The table of its family binds the function to the name:
// see strings.go, keys.go, hashes.go and so on. Replies and errors are those of Redis 7.0.
//
// # How to write a command
//
//		func runIncrBy(c *Call) {
//			by, k := c.int(2), c.text(1) // an error if argument 2 is not an integer, or the key has another type
//			...
//			c.write(k, sum, k.Expires()) // does nothing if there was an error
//		}
//
//	  - The first error is the reply, and the command goes on. What it opens, answers and changes after that has no
//	    effect: see Call.fail. Parsers return a value that does no harm, such as 0. If going on may do harm or costs
//	    much, look at Call.failed first.
//	  - A command that fails must not have changed anything. So parse all arguments and open all keys before the
//	    first change. If something can go wrong after a key was opened, look at Call.failed before you change it.
//	  - If a count or the data decide how much it builds, it asks Space.MayBuild first, or collects its reply with
//	    Call.replies. A loop that adds elements, or is not bounded by the arguments, ends when the space has Stopped.
//	  - If it needs time or random numbers, it takes them from the Call. It has no other inputs.
//	  - It runs at the leader of a group, and only its changes are stored. So it may be corrected at any
//	    time, and need not be the same in all releases.
//	  - Arguments belong to the command: it may keep them in keys and replies, but must not change them.
package commands

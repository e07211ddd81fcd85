// Package access decides what users may do. It implements the rules of ACL SETUSER in Redis 7, and the rules for
// databases of Valkey 9.1.
//
//	user.go, selector.go   parse and edit the rules of a user
//	commands.go            the rules that allow or forbid commands
//	permit.go              checks whether a user may run a command
//	keys.go                checks whether a user may access a key or a range of keys
//	checker.go             checks the commands that run at a leader, and each key that they open
//	refusal.go, log.go     explain and record refusals
//	table.go               the users that a node knows
//	limits.go              the rules for a user's rate and connections
//	caller.go              identifies the sender of a gRPC call
//
// The config group stores the rules of each user as text (see [Edit]), and publishes them with the shard map. [User]
// and [Table] are immutable, so checks need no lock.
//
// A selector is one set of a user's rules: commands, with the databases, keys and channels on which they may work. A
// stored name is a key's name with its database encoded in it; see package keyname.
//
// # Where requests are checked
//
//	a Redis command            by its node, when it arrives, and again at EXEC       package resp
//	a request of a Go client   by the node that gets it, before it is ordered        package shardkv
//	a command at the leader    before it runs, also if a script calls it             commands.Run
//	each key that it uses      when it is opened, listed or changed                  keyspace.Space
//	every gRPC call            by a table of all methods                             package node/internal/guard
//
// A refused request has no effect. If a running command opens a forbidden key that its arguments do not name, its whole
// program (the command, transaction or script) is refused.
//
// Each key is checked where it is opened, so that a new command cannot forget the check, and because scripts compute
// names while they run. The state machine checks nothing, or each fix of the rules would need a feature level. Checks
// use the node's copy of the users, so a node that is cut off from the config group keeps outdated rules.
package access

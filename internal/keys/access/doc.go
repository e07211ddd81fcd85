// Package access says what users may do. Their rules are those of ACL SETUSER in Redis 7, with databases as in Valkey 9.1.
//
//	user.go, selector.go   the rules of a user, and how they change
//	commands.go            those of them that allow commands
//	permit.go              may a user run a command?
//	keys.go                may a user touch a key, or a range of keys?
//	program.go             the same for commands that run at a leader, and for each key that they open
//	refusal.go, log.go     why not, and the record of that
//	table.go               the users that a node knows
//	caller.go              who sends a gRPC call
//
// The config group keeps each user as text ([Edit]), and publishes all with the shard map. A [User] and a [Table] never
// change, so a check needs no lock.
//
// # Where requests are checked
//
//	a Redis command            by its node, when it arrives, and again at EXEC       package resp
//	a request of a Go client   by the node that gets it, before it is ordered        package shardkv
//	a command at the leader    before it runs, also if a script calls it             commands.Run
//	each key that it uses      when it is opened, listed or changed                  keyspace.Space
//	every gRPC call            by a table of all methods                             package node/internal/guard
//
// A refusal has no effect. If a command opens a key that its arguments do not announce, its whole program is refused.
package access

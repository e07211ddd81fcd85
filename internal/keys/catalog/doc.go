// Package catalog describes each Redis command: its name, arity, flags and categories, the positions of its keys, and
// whether it blocks. The implementations are in package commands. This lets the client route a command, and the
// controller validate a user's rules, without importing the code that runs it.
//
// The catalog lists all commands of Redis 7.0, even those that Flotilla does not support, because ACL rules may name
// them. The subcommands of "flotilla" cannot be called. They exist so that rules can name administrative operations.
//
// # The table
//
// The lines of commands.tsv begin with the name of a command. Tabs separate the fields:
//
//	name  kind   arity  flags  first last step  categories  group  since  [summary]
//	name  tips   the tips
//	name  flags  begin_search  find_keys  [notes]
//
// The first form describes the command, and must come before its other lines and its subcommands. COMMAND and ACL CAT
// list commands in the order of the file. The second form has the hints for clients that COMMAND reports as tips. The
// third form is a key specification. The field "kind" of the first form is one of:
//
//	leader  the command can be sent to the leader of a group, so scripts and Go clients can call it
//	row     package resp runs the command, or it is not supported
//	hidden  clients and rules cannot name the command; used only for Sweep, in the last line
//
// If a command has a row in the command table of package resp, its summary is in that row.
//
// # Finding keys
//
// KeysOf returns the keys that a command really uses, and is used for routing. AppendKeys returns the keys that Redis's
// key specifications find, with the access that each needs, and is used to check rights. A test compares the two.
//
// Properties that depend on the arguments are computed in code: positions.go finds keys without fixed positions, and
// waits.go finds what a blocking command waits for.
package catalog

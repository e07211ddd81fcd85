// Package catalog describes each Redis command once: its name, arity, flags and categories, where its keys are, and whether it
// waits. It implements none; package commands binds functions to its entries. So the client can route a command, and the
// controller can check a user's rules, without the code that runs it.
//
// It has all commands of Redis 7.0, also those that Flotilla does not run, because the rules of users may name them. The subcommands
// of "flotilla" cannot be called. They stand for the calls of operators in these rules.
//
// # The table
//
// The lines of commands.tsv begin with the name of a command. Tabs separate the fields:
//
//	name  kind   arity  flags  first last step  categories  group  since  [summary]
//	name  tips   the tips
//	name  flags  begin_search  find_keys  [notes]
//
// The first form describes the command, and must come before its other lines and its subcommands. COMMAND and ACL CAT reply in
// the order of these lines. The third form is a key specification. The kinds are:
//
//	leader  the leader of a group knows the command, so scripts and Go programs can name it
//	row     only package resp runs it, or nobody
//	hidden  only the leader knows it: clients and rules do not. There is one, Sweep, in the last line
//
// If package resp has a row of its own for a command, the summary stands there.
//
// # Two questions about keys
//
// KeysOf returns the keys on which a command runs, and decides where it goes. AppendKeys returns the keys that the key
// specifications of Redis find, with their uses, and decides on rights. A test compares them.
//
// What depends on the arguments is code: positions.go finds keys that have no fixed positions, and waits.go says for what a
// blocking command waits.
package catalog

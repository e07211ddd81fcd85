// Package script runs Redis' Lua scripts on keys in memory.
//
//	s, fault := script.Compile(source)         // once
//	r, undo := s.Run(env, keys, args, options) // often, and concurrently
//
// Package compiler compiles scripts for the interpreter of gopher-lua. This package implements Lua's operators, coroutines
// and the libraries of Redis 7.0, with the same behavior but with resource limits. A script reads and changes keys through package commands. The node's
// Redis port answers its commands about the server; see questions.go. A script that may write is first tried as a read; see
// trials.go.
//
// # Terms
//
//	fault   the text of an error, or "" if there is none
//	step    the unit of a script's work: one Lua instruction, or a similar amount of work in a library function
//	space   the keyspace.Space that holds the keys of a run. A key is missing if the space has not loaded it yet
//	charge  count steps or bytes against the script's limits
//	locked  read-only: scripts cannot change a locked table
//	frame   a call frame of the Lua interpreter
//
// # Limits
//
// The interpreter calls a hook (hook.go) before each instruction. The hook
//
//   - stops scripts that run for too long or hold too much memory. Run then tells its caller to drop their changes;
//   - raises errors with Lua's wording before the interpreter can raise its own;
//   - runs the operators in place of the interpreter (operators.go).
//
// To do this, it reads the interpreter's private state. Only peek.go knows the layout of that state, and it verifies
// the layout at startup.
//
// Library functions charge their memory and their work against the limits in advance.
//
// # What differs from Redis
//
//   - pairs and next visit keys in the order in which they were added, and so does cjson.encode.
//   - If a table has nils between its elements, its length may differ. Lua allows any index that is followed by a nil.
//   - string.dump is an error. Nothing is collected before a script ends, so weak tables keep their entries.
//   - An error in an expression of several lines may name another of its lines.
//   - The last digit of a trigonometric function may differ, as it does between C libraries. So may, rarely, that of a power.
//   - Settings of cjson last until the script ends, not until the server restarts.
//   - A script may use 64 MiB of memory, run for 30 seconds, and have 16 MiB in one string. Both size limits grow with
//     the largest value that the script is given.
//   - A script's source may be at most 1 MiB long. A chain of operators, indexes or "elseif" may have 4,000 links, and calls
//     may nest as deeply.
package script

// Package script runs Redis' Lua scripts on keys in memory.
//
//	s, fault := script.Compile(source)         // once
//	r, undo := s.Run(env, keys, args, options) // often, and concurrently
//
// Scripts run on the interpreter gopher-lua, with the libraries that Redis 7.0 has. Those are written here:
// they behave like Redis' ones, and have limits. A script reads and changes keys through package commands.
//
// # Limits
//
// Before each instruction the interpreter asks a watch (watch.go) whether the script may go on. The watch
//
//   - ends scripts that run for too long, or hold too much memory. Their changes must be dropped, which
//     Run tells its caller;
//   - raises Lua's errors, with Lua's texts, before the interpreter raises its own;
//   - mends what the interpreter does in another way than Lua 5.1, such as numbers that become strings.
//
// For that it looks at the interpreter's registers, which are private. peek.go is the only file that does so.
// It checks at start that they are where it expects them.
//
// What a library function allocates or works is charged before it does so.
//
// # What differs from Redis
//
//   - pairs and next visit keys in the order in which they were added, and so does cjson.encode.
//   - If a table has nils between its elements, its length may be another one of its borders.
//   - goto is a keyword, as in later versions of Lua. string.dump is an error.
//   - Errors in an expression of several lines may name its first line. Some syntax errors have other texts.
//   - Settings of cjson hold until the script ends, not until the server does.
//   - A script may use 64 MiB of memory, run for 30 seconds, and have 16 MiB in one string. The sizes grow with the
//     largest value that it is given.
//   - Sources are at most 1 MiB long, and not nested deeply.
package script

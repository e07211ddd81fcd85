// Package compiler compiles Lua 5.1 for the interpreter of gopher-lua, whose own compiler generates wrong code for
// ordinary programs.
//
//	chunk, err := compiler.Parse(source)
//	function, err := compiler.Generate(chunk, "user_script")
//
// It accepts the programs that Redis accepts, with the same limits on locals, upvalues, registers and nesting, and words
// its errors alike. The only further limit is the height of the syntax tree. Time and memory are linear in the length of
// the source.
//
// # The tree
//
// Parse uses the nodes of gopher-lua's package ast, with these rules:
//
//   - A function statement becomes an assignment, and a local function becomes a declaration and an assignment.
//   - Constant expressions are folded as in Lua.
//   - LastLine is the line that an error of the node's own operation names.
//
// # The code
//
// Instructions have the meaning that gopher-lua documents, but its interpreter gets many operators wrong. So each
// instruction that may call a metamethod, except for a call, follows an OP_NOP. At an OP_NOP, package script runs the
// next instruction itself, and makes the interpreter skip it.
//
// Registers are allocated like a stack, with the locals at the bottom. The interpreter relies on that: a call, an
// OP_VARARG and the end of a loop clear all registers above their own.
//
// Lua leaves the order of evaluation open, but the code follows that of Redis. For example, in "a + f()" a local a is read
// after the call.
package compiler

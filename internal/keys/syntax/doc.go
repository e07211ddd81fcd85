// Package syntax parses arguments of commands as Redis 7.0 does: numbers, words, timeouts, and the options that decide which keys
// a command has. It knows no keys and no values. The catalog and the implementations of commands share it, so that they agree on
// what a call means.
//
// A result named fault is the text of an error reply, "" if the arguments are right.
package syntax

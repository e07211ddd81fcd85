// Package syntax parses command arguments as Redis 7.0 does: numbers, keywords, timeouts, and the options that
// determine a command's keys. It never accesses data. The catalog and the command implementations share it, so that
// they agree on what a call means.
//
// A result named errorReply is the text of an error reply, or "" if the arguments are valid.
package syntax

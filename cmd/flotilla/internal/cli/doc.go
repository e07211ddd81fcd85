// Package cli has what the commands share: the global flags, the checks of a command line, questions, tables and JSON,
// progress bars, and the wait for an order. Every family of commands imports it, and it imports none of them.
//
// Package main explains the terms, and has the tests that run whole command lines. The types whose names end in
// JSON are exported, here and in the families, because its TestJSONCompat compares them with the latest release.
package cli

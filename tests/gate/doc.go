// Gate runs the tests of the Makefile, and makes sure that none is skipped silently.
//
//	gate test [-C DIR] ARGUMENTS    run "go test" with these arguments
//	gate run [-strict] COMMAND      run a command that calls "gate test" any number of times
//
// "gate test" prints what "go test" prints. It fails if "go test" fails, or if no test has run. It also fails if the
// pattern of -run matches nothing, or lists the name of a test that does not exist.
//
// The outermost gate finishes with one list of all skipped tests and their reasons. Inner gates append their skips to
// the file that GATE_SKIPS names. A test that skips only some of its checks logs a message that begins with SKIPPED,
// which also counts as a skip. With -strict, a skip fails the run unless expected.txt lists it.
//
// The exit status is 0 after a success, 1 after a failure, and 2 after a usage error.
package main

// Gate runs the tests of the Makefile, and makes sure that none is left out in silence.
//
//	gate test [-C DIR] ARGUMENTS    run "go test" with these arguments
//	gate run [-strict] COMMAND      run a command that calls "gate test" any number of times
//
// "gate test" prints what "go test" prints. It fails if "go test" fails, if no test has run, or if
// a pattern of -run, or one of the names in it, matches nothing.
//
// The outermost gate ends with one list of the tests that were skipped, and why. The inner ones
// append their skips to the file that GATE_SKIPS names. A test that leaves out a part and goes on
// logs a message that begins with SKIPPED, which counts as a skip too. With -strict, a skip fails
// the run unless expected.txt lists it.
//
// The exit status is 0 after a success, 1 after a failure, and 2 after a usage error.
package main

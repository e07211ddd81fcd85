// Gate runs the rows of tests/runs.tsv for the Makefile, and makes sure that no test is skipped silently. It must be
// started in the repository's root.
//
//	gate tier [-strict] TIER            run the small sizes of test, gate, a part of ci such as 3, or all parts: ci
//	gate run [-small] NAME [ARGUMENTS]  run a row, or a group of rows, with further arguments
//	gate repeat [FLAGS]                 repeat the tests of a change, and run the race detector on its packages
//	gate steady [-times N] [TEST...]    repeat the tests in tests/steady.txt, in each way that the gate runs them
//	gate list                           print the rows
//
// It prints what "go test" prints. A row fails if "go test" fails, or if no test has run. It also fails if the
// pattern of -run matches nothing, or lists the name of a test that does not exist. The later rows still run.
//
// Gate finishes with the slowest packages and tests, and one list of all skipped tests and their reasons. A test that
// skips only some of its checks logs a message that begins with SKIPPED, which also counts as a skip. With -strict, a
// skip fails the run unless expected.txt lists it.
//
// The exit status is 0 after a success, 1 after a failure, and 2 after a usage error.
package main

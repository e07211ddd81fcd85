// Package tiers decides which tests each row of tests/runs.tsv runs. That file describes its own format.
//
// [Load] reads the table, and finds the tests of all Go modules in the repository. It parses their source and compiles
// nothing. [Plan.Jobs] has the tests of each row, and tests/gate runs them. [Plan.Problems] reports the tests that no
// tier runs, and tests/arch fails for them.
//
// No seed decides how the goroutines of a whole node are scheduled, so its tests can fail by chance. The rows of make test
// and of the gate leave them out, unless tests/steady.txt lists them. [Plan.Change] finds the tests that a change has
// added or edited.
//
// The package sees the source as a build for Linux does. It knows only top-level tests, so a row cannot select
// subtests. Benchmarks are not tests.
package tiers

// Mutants checks the tests of Flotilla. It plants known bugs, the mutants, one at
// a time, and requires that the tests named for each bug fail.
//
//	make mutants                          all mutants
//	make mutants MUTANTS='vote'           those whose name matches
//	go run ./tests/mutants -run 'vote'    the same
//	go run ./tests/mutants -list          print the table: name, broken rule, tests
//	go run ./tests/mutants -sim 2000      also run 2,000 seeds of each simulation on them
//
// # What deserves a row
//
// A row quotes source text, so each change of that text has to mend the row. That
// price is worth paying for three kinds of rules:
//
//   - data: nothing is lost, no result is wrong, acknowledged writes are durable and
//     take effect once, and stored entries apply as they always did.
//   - order: operations take effect, and are seen, in the promised order.
//   - rights: nobody reads or changes what they may not.
//
// Tuning (speed, cost, fairness, balance, pacing, the use of memory) and wording
// (messages, status, help) have tests, but no rows.
//
// # The table
//
// A mutant is a row in table_*.go. It has a name, the rule that it breaks, one or
// more replacements of source text, and its killers: the tests that must fail. The old text
// must occur exactly once in its file. The compiler gets the changed text with
// "go test -overlay", so the working tree is not modified. The tests are built
// with the tag long, so a row may name a TestLong... if the quick variant misses the bug.
//
// # Terms
//
// The rules in the table use the words of the package under test.
// docs/internals/terms.md has them all. These are the most frequent:
//
//   - program: Redis commands that run together, such as a MULTI or a script.
//   - batch: programs that share a log entry.
//   - frame: small commands of many callers that share one request to a group.
//   - lane: the requests of one caller or connection.
//   - receipt: the stored reply of a command that was sent with ONCE.
//   - page: a part of a large collection or string, or of a shard's copy.
//   - moment: a reading of a group's hybrid logical clock.
//   - home: the group that decides a transaction on several groups.
//   - basis: what a batch has read, and must still be unchanged when the batch is applied.
//   - intent: the writes that a participant of a transaction stores until it learns the decision.
//   - witness: another replica that confirms the data of a snapshot or patch.
//   - patch: keys that other replicas send to repair a damaged range.
//   - level: the cluster's feature level, which rises after an upgrade.
//
// If a mutant's name begins with "promise-", it breaks a guarantee in the doc comments of the Go client.
//
// # Builds
//
// Mutants that only change bodies of functions share one build, in which an
// environment variable activates one of them; see shared.go. Every other mutant gets
// its own build, and so does a mutant that survives in the shared build.
//
// # Results
//
// The named tests must first pass in the same build without the bug. The output has
// a row for each mutant. If the mutant was killed, the row names the tests that
// failed. Otherwise it says:
//
//	SURVIVED    a test passed despite the bug. The test does not check
//	            the rule: improve the test.
//	ERROR       the row does not fit the code: its text was changed or moved, the
//	            mutant does not compile, or a test was renamed. Adapt the row.
//
// "go test -tags long ./tests/mutants" finds most errors of the table within a few
// minutes, without running the mutants. Run it after changing source that the
// table quotes.
//
// With -sim there is a column for each simulation that uses the changed package.
// It shows how many seeds the simulation needed to find the bug, or "-" if all
// seeds passed.
//
// The exit status is 0 if all mutants are killed, 1 if one survived or the table
// has errors, and 2 after a usage error.
package main

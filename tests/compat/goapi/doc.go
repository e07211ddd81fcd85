// Package goapi tests that Go programs written for the latest release still compile against the current source:
//
//	make api
//
// It compares the packages that the manual offers with those of the latest release, by the rules of
// [golang.org/x/exp/apidiff]. That includes the types of other packages that a program can reach from them through an
// alias, a field or a signature.
//
// If the test fails for a name that the manual shows, keep the name. Otherwise, or if users gain from the break, list it
// in exceptions.txt. That file also lists the internal types that have moved.
//
// A second test type-checks the release's examples, and the Go code of its manual, against the current source.
//
// The tests do not compile any release. The first type-checks the release's declarations without function bodies,
// against the dependency versions that the current source requires. Both see only the files for the platform on which
// they run.
//
// The package is a separate module, because Flotilla requires an older golang.org/x/exp whose apidiff does not support
// aliases.
package goapi

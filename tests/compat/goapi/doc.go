// Package goapi tests that Go programs written for a release still compile against the current source:
//
//	make api
//
// It compares the API with that of each release's commit, by the rules of [golang.org/x/exp/apidiff]. The API consists
// of all packages that another module can import, except those under tests. It also includes the internal types that a
// program can reach from them through an alias, a field or a signature.
//
// If the test fails, bring the old name back as an alias or a thin wrapper, and mark it Deprecated. Do not add a
// method to a released interface; declare another interface instead. exceptions.txt lists the accepted breaks, and the
// internal types that have moved.
//
// A release freezes each name of the API. So the test also fails for a name that the latest release lacks, unless
// additions.txt says which user needs it. What only our own code needs belongs in a package under internal.
//
// The test does not compile any release. It type-checks the release's declarations without function bodies, against
// the dependency versions that the current source requires. It sees only the files for the platform on which it runs.
//
// The package is a separate module, because Flotilla requires an older golang.org/x/exp whose apidiff does not support
// aliases.
package goapi

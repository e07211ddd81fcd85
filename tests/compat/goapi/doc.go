// Package goapi tests that Go programs which were written for a release compile with the present source:
//
//	make api
//
// It compares the API with that of each release's commit, by the rules of [golang.org/x/exp/apidiff]. All packages count that
// another module can import, except those below tests. So do the types of internal packages that a program reaches from
// them, through an alias, a field or a signature.
//
// If the test fails, bring the old name back, as an alias or a thin wrapper that is marked Deprecated. A released interface
// gets no new method: declare another interface. exceptions.txt has the breaks that are accepted, and the internal types
// that have moved.
//
// No release is compiled. The test checks the types of its declarations, without the bodies of functions, and takes other
// modules in the versions that the present source requires. It sees the files for the platform on which it runs.
//
// The package is a module of its own, because the product requires an older golang.org/x/exp, whose apidiff knows no aliases.
package goapi

// Package readme runs the commands in README.md and in the manual's walkthroughs as a new user would, and compares
// their output with what the pages show.
//
// The build tag "process" selects these tests. They replace the pages' ports with free ones, so they do not interfere
// with a running flotilla dev. The tests of docs/tutorial.md and docs/install.md also need the tag "long", and make run
// runs them with NAME=tutorial and NAME=packages. The tests without a build tag check the links and the names in the pages.
package readme

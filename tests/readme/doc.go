// Package readme runs the commands of README.md and of the drills in docs as a new user would, and
// compares what they print with what the pages show.
//
// The tag process selects all but docs/install.md. Their ports are moved to free ones, so a flotilla dev
// may run meanwhile. The tests of docs/install.md also need the tag long, and make packages runs them.
package readme

// Package readme runs the commands of README.md, docs/backup.md and docs/install.md as a new user
// would, and compares what they print with what the pages show.
//
// The tag process selects the first two pages. Their ports are moved to free ones, so a flotilla dev
// may run meanwhile. The tests of docs/install.md also need the tag long, and make packages runs them.
package readme

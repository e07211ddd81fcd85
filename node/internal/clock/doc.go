// Package clock provides the time that a node uses for data, and has all checks of the nodes' clocks.
//
//   - [Wall] is the machine's wall clock behind a filter, which ignores a jump ahead until it has lasted for a while.
//   - [ClusterTime] is the median of the nodes' clocks.
//   - [Watch] compares the clocks of the nodes. It logs a wrong clock once, and has the warnings for the status.
//
// The checks are pure functions of readings: filter.go has those of this machine's clock, and compare.go and jump.go have
// those that need the other nodes. [Watch] runs the latter.
//
// The package never sets the machine's clock, and a wrong clock never stops a node.
package clock

// Package vitals computes the figures about its recent health that a node reports to the config group.
//
// The parts of a node count from its start. A [Recorder] keeps samples of these totals, and reports their increase over the
// periods in package concern. It judges nothing: package report turns the figures into warnings.
package vitals

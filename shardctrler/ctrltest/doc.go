// Package ctrltest gives the simulator and other tests the config group's commands and the planner, which are internal to
// package shardctrler. The packages topology and planner document the names.
//
// This package is a part of the node, and its API may change in any release.
package ctrltest

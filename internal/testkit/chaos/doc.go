// Package chaos injects faults into a node's disk, its clock and its connections to other nodes. It exists only in
// binaries built with the tag chaos, which tests/chaos builds for its tests. The product does not contain it.
//
// A test writes Settings into the file that the environment variable FLOTILLA_CHAOS names. The node
// checks the file every few milliseconds. When it has applied the settings, it writes their number
// into another file beside it.
package chaos

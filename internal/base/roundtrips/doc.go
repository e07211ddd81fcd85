// Package roundtrips sums up the round trips of a node's pings, for its reports and metrics.
//
// It keeps the shortest and the longest round trip of each of the last ten seconds, and derives three figures for each
// peer:
//
//	base    the median of the shortest ones. It shows distance, and hardly rises on a busy machine
//	peak    the median of the longest ones. It also shows lost packets and a lack of CPU
//	usual   the lowest base of the last 12 to 24 hours
//
// A single pause, however long, changes none of them. The package reads no clock.
package roundtrips

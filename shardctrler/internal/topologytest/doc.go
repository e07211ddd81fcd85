// Package topologytest builds the states that the tests of the packages topology and planner both need.
//
// It must not import planner, whose tests import it. A function that needs plans takes planner.Plan as an argument.
package topologytest

//go:build long

package main

import "testing"

func TestLongALiveRestoreBesideWritersAndFaults(t *testing.T) {
	TestALiveRestoreBesideWritersAndFaults(t)
}

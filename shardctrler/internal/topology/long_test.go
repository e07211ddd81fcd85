//go:build long

package topology_test

import "testing"

// The following tests repeat the property tests with more cases.

func TestLongRestoredEqualsApplied(t *testing.T)         { TestRestoredEqualsApplied(t) }
func TestLongDrawnCommandsRoundTrip(t *testing.T)        { TestDrawnCommandsRoundTrip(t) }
func TestLongNoOldNodeAtALevel(t *testing.T)             { TestNoOldNodeAtALevel(t) }
func TestLongMovesInAnyOrder(t *testing.T)               { TestMovesInAnyOrder(t) }
func TestLongShardsAreBalanced(t *testing.T)             { TestShardsAreBalanced(t) }
func TestLongCrashReplayAndSnapshot(t *testing.T)        { TestCrashReplayAndSnapshot(t) }
func TestLongUsersAndLocationsInAnyHistory(t *testing.T) { TestUsersAndLocationsInAnyHistory(t) }

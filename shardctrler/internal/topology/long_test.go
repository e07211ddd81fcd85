//go:build long

package topology

import "testing"

// Property tests draw more cases here, because only the quick targets of the Makefile limit them.

func TestLongRestoredEqualsApplied(t *testing.T)       { TestRestoredEqualsApplied(t) }
func TestLongDrawnCommandsRoundTrip(t *testing.T)      { TestDrawnCommandsRoundTrip(t) }
func TestLongAConfigGroupThatWentBack(t *testing.T)    { TestAConfigGroupThatWentBack(t) }
func TestLongNoOldNodeAtALevel(t *testing.T)           { TestNoOldNodeAtALevel(t) }
func TestLongMovesInAnyOrder(t *testing.T)             { TestMovesInAnyOrder(t) }
func TestLongLoadsAreEvenedOut(t *testing.T)           { TestLoadsAreEvenedOut(t) }
func TestLongGroupsArePlacedWell(t *testing.T)         { TestGroupsArePlacedWell(t) }
func TestLongShardsAreBalanced(t *testing.T)           { TestShardsAreBalanced(t) }
func TestLongPlansInAnyHistory(t *testing.T)           { TestPlansInAnyHistory(t) }
func TestLongForesee(t *testing.T)                     { TestForesee(t) }
func TestLongANodeMoreCopiesNothingTwice(t *testing.T) { TestANodeMoreCopiesNothingTwice(t) }
func TestLongCrashReplayAndSnapshot(t *testing.T)      { TestCrashReplayAndSnapshot(t) }

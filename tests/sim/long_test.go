//go:build long

package sim

import "testing"

// These tests repeat the short ones at their full size. size.Choose picks the size from a test's name.

func TestLongSeeds(t *testing.T)           { TestSeeds(t) }
func TestLongSmallSeeds(t *testing.T)      { TestSmallSeeds(t) }
func TestLongRaces(t *testing.T)           { TestRaces(t) }
func TestLongUnreadable(t *testing.T)      { TestUnreadable(t) }
func TestLongAnOperatorsHour(t *testing.T) { TestAnOperatorsHour(t) }
func TestLongEachStepOfAMove(t *testing.T) { TestEachStepOfAMove(t) }

func TestLongALeaderFailsAtEachEntryOfAMove(t *testing.T) { TestALeaderFailsAtEachEntryOfAMove(t) }
func TestLongAWrongRecordAtTheSourceDoesNotSpread(t *testing.T) {
	TestAWrongRecordAtTheSourceDoesNotSpread(t)
}
func TestLongAWrongLeaderOfTheTargetIsOutvoted(t *testing.T) {
	TestAWrongLeaderOfTheTargetIsOutvoted(t)
}
func TestLongTheLastGoodCopiesAreKept(t *testing.T) { TestTheLastGoodCopiesAreKept(t) }

func TestLongEachStepOfATransaction(t *testing.T) { TestEachStepOfATransaction(t) }

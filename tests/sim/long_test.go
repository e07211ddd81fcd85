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

func TestLongProgramsMeetLocks(t *testing.T)      { TestProgramsMeetLocks(t) }
func TestLongMergedPages(t *testing.T)            { TestMergedPages(t) }
func TestLongEachStepOfATransaction(t *testing.T) { TestEachStepOfATransaction(t) }

// TestLongMergedPagesWithDamage serves merged pages while parts of the states become unreadable and are patched.
func TestLongMergedPagesWithDamage(t *testing.T) {
	total := runSeeds(t, Options{Scans: true, Unreadable: true}, "make sim ONLY='scans -unreadable'")
	if total.Merged == 0 || total.Patched == 0 || total.Replaced == 0 {
		t.Errorf("want merged pages, and repairs by patches and by snapshots: %+v", total)
	}
}

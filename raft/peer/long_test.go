//go:build long

package peer

import "testing"

// These wrappers run the tests again with more rounds. A test gets more rounds if its name begins with TestLong.

func TestLongConcurrentStarts(t *testing.T)              { TestConcurrentStarts(t) }
func TestLongBackUpOverLongConflictingLogs(t *testing.T) { TestBackUpOverLongConflictingLogs(t) }
func TestLongUnreliableAgreement(t *testing.T)           { TestUnreliableAgreement(t) }
func TestLongAgreementInAStorm(t *testing.T)             { TestAgreementInAStorm(t) }
func TestLongHostileDeliveries(t *testing.T)             { TestHostileDeliveries(t) }
func TestLongManyElections(t *testing.T)                 { TestManyElections(t) }
func TestLongElectionsInAStorm(t *testing.T)             { TestElectionsInAStorm(t) }
func TestLongRestartsOfChangingMajorities(t *testing.T)  { TestRestartsOfChangingMajorities(t) }
func TestLongFigure8(t *testing.T)                       { TestFigure8(t) }
func TestLongFigure8Unreliable(t *testing.T)             { TestFigure8Unreliable(t) }
func TestLongFigure8InAStorm(t *testing.T)               { TestFigure8InAStorm(t) }
func TestLongChurn(t *testing.T)                         { TestChurn(t) }
func TestLongUnreliableChurn(t *testing.T)               { TestUnreliableChurn(t) }
func TestLongChurnInAStorm(t *testing.T)                 { TestChurnInAStorm(t) }
func TestLongSnapshotBasic(t *testing.T)                 { TestSnapshotBasic(t) }
func TestLongSnapshotInstallDisconnected(t *testing.T)   { TestSnapshotInstallDisconnected(t) }
func TestLongSnapshotInstallDisconnectedUnreliable(t *testing.T) {
	TestSnapshotInstallDisconnectedUnreliable(t)
}
func TestLongSnapshotInstallCrash(t *testing.T)           { TestSnapshotInstallCrash(t) }
func TestLongSnapshotInstallCrashUnreliable(t *testing.T) { TestSnapshotInstallCrashUnreliable(t) }
func TestLongSnapshotInstallInAStorm(t *testing.T)        { TestSnapshotInstallInAStorm(t) }
func TestLongSnapshotAllCrash(t *testing.T)               { TestSnapshotAllCrash(t) }
func TestLongSnapshotOfEveryCommand(t *testing.T)         { TestSnapshotOfEveryCommand(t) }
func TestLongNumbersOfCommands(t *testing.T)              { TestNumbersOfCommands(t) }

// The property test runs again here, with more cases: the Makefile limits
// their number only in its quick targets.

func TestLongLogAgreesWithAList(t *testing.T) { TestLogAgreesWithAList(t) }

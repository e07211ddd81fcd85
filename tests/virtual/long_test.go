//go:build long

package virtual

import "testing"

var cutFastLink = fault{name: "cut-link", inject: cutLink, undo: heal}

// oneWay returns a fault injector. If dropsSent is true, it drops all traffic from the victim to the other nodes.
// Otherwise it drops all traffic in the opposite direction.
func oneWay(dropsSent bool) func(*scenario) {
	return func(s *scenario) {
		for _, i := range s.survivors() {
			from, to := s.Nodes[s.victim].Host, s.Nodes[i].Host
			if !dropsSent {
				from, to = to, from
			}
			s.Net.Cut(from, to)
		}
	}
}

// TestLongWaits is TestWaits with further faults.
func TestLongWaits(t *testing.T) {
	t.Parallel()
	checkWaits(t, fault{name: "leader-cannot-send", inject: oneWay(true /* dropsSent */), undo: heal, victim: leader}, failoverMax, failoverMax)
	checkWaits(t, fault{name: "leader-cannot-receive", inject: oneWay(false /* dropsSent */), undo: heal, victim: leader}, failoverMax, failoverMax)
	checkWaits(t, cutFastLink, failoverMax, failoverMax)
}

// TestLongWaitsDuringTransactions is TestWaitsDuringTransactions with a further fault.
func TestLongWaitsDuringTransactions(t *testing.T) {
	t.Parallel()
	checkTransactionWaits(t, cutFastLink, failoverMax)
}

// TestLongWorkers is TestWorkersWaitLikeOthers with further faults.
func TestLongWorkers(t *testing.T) { checkWorkers(t, unpluggedLeader, movedShard) }

// TestLongZoneReadsThroughFaults is TestZoneReadsThroughFaults with further faults.
func TestLongZoneReadsThroughFaults(t *testing.T) {
	t.Parallel()
	checkZoneReads(t, isolatedFollower, replicaSilentMax)
	checkZoneReads(t, killedLeader, killMax)
	checkZoneReads(t, isolatedLeader, silentMax)
	checkZoneReads(t, movedShard, rollingRestartMax)
}

// The following tests run all cases of the tests that they call, because size.Choose sees the prefix TestLong.

func TestLongAFlippedBitFailsNoRequest(t *testing.T) { TestAFlippedBitFailsNoRequest(t) }

func TestLongAnyByteOfASmallTable(t *testing.T) { TestAnyByteOfASmallTable(t) }

func TestLongTheConfigGroupRecoversFromADamagedReplica(t *testing.T) {
	TestTheConfigGroupRecoversFromADamagedReplica(t)
}

func TestLongSpaceReturnsOnAnIdleNode(t *testing.T) { TestSpaceReturnsOnAnIdleNode(t) }

func TestLongPartitionsHaveOneWriter(t *testing.T) { TestPartitionsHaveOneWriter(t) }

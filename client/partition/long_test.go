//go:build long

package partition_test

import "testing"

func TestLongAnIdleWorkerOnlyRenewsItsLease(t *testing.T) { TestAnIdleWorkerOnlyRenewsItsLease(t) }
func TestLongABadNewcomer(t *testing.T)                   { TestABadNewcomerStopsOnePartition(t) }
func TestLongACrashLoop(t *testing.T)                     { TestACrashLoopStopsOnePartition(t) }
func TestLongAPartitionFailsEverywhere(t *testing.T) {
	TestAPartitionThatFailsEverywhereMovesAtMostOneOther(t)
}
func TestLongOnCloseLosesNoWrite(t *testing.T) { TestOnCloseLosesNoWrite(t) }
func TestLongSmallSets(t *testing.T)           { TestSmallSetsSpreadOverTheirWorkers(t) }

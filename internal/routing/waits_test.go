package routing

import "testing"

func TestAWideTransactionFinallyWaitsInAllGroups(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	txn := b.submit(puts(0, 1, 2, 3)).txn
	txn.isSequential = true
	b.r.routes.group(txn.parties[1].group).lockedAt = b.now
	for conflicts, want := range map[int][3]bool{1: {false, true, false}, guessesMax + 1: {true, true, true}} {
		txn.conflicts = conflicts
		txn.chooseWaits(b.now, &b.r.routes)
		if got := [3]bool{txn.parties[0].waits, txn.parties[1].waits, txn.parties[2].waits}; got != want {
			t.Errorf("after %d conflicts, the Prepares wait: %v, want %v", conflicts, got, want)
		}
	}
}

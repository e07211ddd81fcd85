package shardctrler

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A node that has lost its leadership without noticing still reports its waiting transactions. The status must
// ignore them.
func TestTxnWaitsComeFromPresentLeaders(t *testing.T) {
	waitReport := func(group, count uint64) *flotillav1.NodeReport {
		return &flotillav1.NodeReport{TxnWaits: []*flotillav1.TxnWait{{Group: group, ForGroup: 2, Count: count}}}
	}
	groups := []*flotillav1.GroupStatus{{Id: 3, LeaderNode: 2}, {Id: 4}, {Id: 5, LeaderNode: 3}}
	waits := txnWaits(groups, []nodeResponse{{1, waitReport(3, 10)}, {3, waitReport(5, 30)}, {2, waitReport(3, 20)}, {4, waitReport(4, 40)}, {5, nil}})
	if len(waits) != 2 || waits[0].Count != 20 || waits[1].Count != 30 {
		t.Errorf("got the waits %v, want only those of the present leaders, with the counts 20 and 30", waits)
	}
}

package shardctrler

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A node that has lost its leadership without noticing still reports its waiting transactions. The status must
// ignore them.
func TestTxnWaitsComeFromPresentLeaders(t *testing.T) {
	waitReport := func(group, count uint64) *flotillav1.NodeReport {
		return &flotillav1.NodeReport{TxnWaits: []*flotillav1.TxnWait{{Group: group, ForGroup: 2, Count: count}}}
	}
	groups := []*flotillav1.GroupStatus{{Id: 3, LeaderNode: 2}, {Id: 4}, {Id: 5, LeaderNode: 3}}
	waits := txnWaits(groups, []nodeResponse{
		{node: 1, report: waitReport(3, 10)},
		{node: 3, report: waitReport(5, 30)},
		{node: 2, report: waitReport(3, 20)},
		{node: 4, report: waitReport(4, 40)},
		{node: 5},
	})
	if len(waits) != 2 || waits[0].Count != 20 || waits[1].Count != 30 {
		t.Errorf("got the waits %v, want only those of the present leaders, with the counts 20 and 30", waits)
	}
}

func TestANewClusterSaysHowManyNodesItNeeds(t *testing.T) {
	for replicas, want := range map[uint32]string{
		5: "so far: 3 of 5. Start more, or lower the number with `flotilla settings set replicas`",
		3: "so far: 3", // Enough nodes have joined, but one may be down.
	} {
		waits := clusterWaits(&shardmap.Map{Nodes: make([]shardmap.Node, 3), GroupReplicas: replicas}, nil)
		if len(waits) != 1 || !strings.HasSuffix(waits[0].Text, want) {
			t.Errorf("the cluster waits for %q, want one line that ends with %q", waits, want)
		}
	}
}

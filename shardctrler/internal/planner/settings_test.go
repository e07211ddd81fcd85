package planner

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

func TestWrongSettingsChangeNothing(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(16), 0, machines(4, "ab", 2 /* cores */, gb))
	before := f.state.Policy
	for want, c := range map[string]topology.Set{
		"odd number":      {Name: topology.SettingReplicas, Number: 2},
		"from 1 to 9":     {Name: topology.SettingReplicas, Number: 11},
		"add nodes first": {Name: topology.SettingReplicas, Number: 5},
		"want 64KiB":      {Name: topology.SettingCopyRate, Number: 1000},
		"want 1s":         {Name: topology.SettingReplaceAfter, Number: 999},
		"to 87600h":       {Name: topology.SettingReplaceAfter, Number: 1 << 63},
		"no node is in":   {Name: topology.SettingLeaderZone, Text: "B"},
		"no setting":      {Name: "shards"},
	} {
		if err := f.order(c); err == nil || !strings.Contains(err.Error(), want) || f.state.Policy != before {
			t.Errorf("the invalid setting %+v returned %v, want the matching refusal and an unchanged policy", c, err)
		}
	}
}

func TestRebalanceRefusals(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(16), 0, machines(3, "abc", 2 /* cores */, gb))
	f.mustOrder(topology.OrderMove{Shard: 0, To: 3})
	f.settle()
	config, group := f.state.Config().Num, topology.NewGroup{Nodes: []raft.NodeID{1, 2, 3}}
	refuses := func(want string, b topology.Rebalance) {
		t.Helper()
		next, answers := topology.Apply(f.state, f.index+1, 0, []topology.Command{topology.Commit{Operations: []topology.Operation{{Body: b}}}})
		err := answers[0].(topology.Committed).Refused[0]
		if err == nil || !strings.Contains(err.Error(), want) || next.Revision != f.state.Revision {
			t.Errorf("the invalid operation %+v returned %v, want the matching refusal and an unchanged map", b, err)
		}
	}
	refuses("planned for config", topology.Rebalance{Config: config - 1, Add: []topology.NewGroup{group}})
	refuses("is pinned", topology.Rebalance{Config: config, Shards: []topology.Reassigned{{Shard: 0, To: 2}}})
	refuses("cannot go", topology.Rebalance{Config: config, Add: []topology.NewGroup{group}, Shards: []topology.Reassigned{{Shard: 1, To: f.state.LastGroup + 2}}})
	refuses("would stay", topology.Rebalance{Config: config, Remove: []raft.GroupID{4}})
	refuses("cannot be removed", topology.Rebalance{Config: config, Remove: []raft.GroupID{raft.ConfigGroup}})
	f.mustOrder(topology.Set{Name: topology.SettingGroups})
	refuses("is fixed", topology.Rebalance{Config: config, Add: []topology.NewGroup{group}})
}

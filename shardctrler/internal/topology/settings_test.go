package topology

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestSettingsNeedLevel4(t *testing.T) {
	r := afterBringUp(t)
	if err, _ := r.apply(Set{Name: SettingGroups, Number: 1}).(error); !errors.Is(err, ErrNoSettingsYet) {
		t.Errorf("changing a setting at level 1 returned %v, want ErrNoSettingsYet", err)
	}
	commit := Commit{Operations: []Operation{{Body: Rebalance{Config: 1, Shards: []Reassigned{{Shard: 0, To: 3}}}}}}
	if r.apply(commit).(Committed).Refused[0] == nil {
		t.Error("shards are rebalanced at level 1")
	}
}

func TestWrongSettingsChangeNothing(t *testing.T) {
	f := newFleet(t, autoGroups(16), 0, machines(4, "ab", 2 /* cores */, gb))
	before := f.state.Policy
	for want, c := range map[string]Set{
		"odd number":      {Name: SettingReplicas, Number: 2},
		"from 1 to 7":     {Name: SettingReplicas, Number: 9},
		"add nodes first": {Name: SettingReplicas, Number: 5},
		"want 64KiB":      {Name: SettingCopyRate, Number: 1000},
		"want 1s":         {Name: SettingReplaceAfter, Number: 999},
		"to 87600h":       {Name: SettingReplaceAfter, Number: 1 << 63},
		"no node is in":   {Name: SettingLeaderZone, Text: "B"},
		"no setting":      {Name: "shards"},
	} {
		if err := f.order(c); err == nil || !strings.Contains(err.Error(), want) || f.state.Policy != before {
			t.Errorf("the invalid setting %+v returned %v, want the matching refusal and an unchanged policy", c, err)
		}
	}
}

// Settings are stored, even when they return to their defaults.
func TestSettingsAreStored(t *testing.T) {
	initCmd := autoGroups(16)
	initCmd.ClusterID, initCmd.Level, initCmd.First = "c", 4, registrationOf("a")
	initCmd.First.Zone = "z"
	s, records := new(State), newMemoryRecords()
	for i, c := range []Command{initCmd,
		Set{Name: SettingReplicas, Number: 1}, Set{Name: SettingCopyRate, Number: mb}, Set{Name: SettingBalancing},
		Set{Name: SettingReplaceAfter, Number: uint64(time.Hour.Milliseconds())}, Set{Name: SettingLeaderZone, Text: "z"},
		Set{Name: SettingGroups}, Set{Name: SettingCopyRate}, Set{Name: SettingBalancing, Number: 1}, Set{Name: SettingLeaderZone},
	} {
		before := s.Policy
		s = applyStored(t, s, records, raft.Index(i+1), 0, [][]byte{EncodeCommand(c)}, make([]any, 1))
		restored, err := Restore(records)
		if err != nil || restored.Policy != s.Policy || s.Policy == before {
			t.Fatalf("the command %+v changes the policy from %+v to %+v, and Restore returns %+v, %v; want a change that is restored", c, before, s.Policy, restored.Policy, err)
		}
		if m := s.Map(); m.Revision != uint64(i+1) || m.CopyRate != s.Policy.CopyRate || uint64(m.GroupReplicas) != s.Policy.Replicas {
			t.Errorf("after %+v, the map is %+v, want a new revision with the current settings", c, m)
		}
	}
}

func TestRebalanceRefusals(t *testing.T) {
	f := newFleet(t, autoGroups(16), 0, machines(3, "abc", 2 /* cores */, gb))
	f.mustOrder(OrderMove{Shard: 0, To: 3})
	f.settle()
	config, group := f.state.Config().Num, NewGroup{Nodes: []raft.NodeID{1, 2, 3}}
	refuses := func(want string, b Rebalance) {
		t.Helper()
		next, answers, _ := apply(f.state, f.index+1, 0, []Command{Commit{Operations: []Operation{{Body: b}}}})
		err := answers[0].(Committed).Refused[0]
		if err == nil || !strings.Contains(err.Error(), want) || next.Revision != f.state.Revision {
			t.Errorf("the invalid operation %+v returned %v, want the matching refusal and an unchanged map", b, err)
		}
	}
	refuses("planned for config", Rebalance{Config: config - 1, Add: []NewGroup{group}})
	refuses("is pinned", Rebalance{Config: config, Shards: []Reassigned{{Shard: 0, To: 2}}})
	refuses("cannot go", Rebalance{Config: config, Add: []NewGroup{group}, Shards: []Reassigned{{Shard: 1, To: f.state.LastGroup + 2}}})
	refuses("would stay", Rebalance{Config: config, Remove: []raft.GroupID{4}})
	refuses("cannot be removed", Rebalance{Config: config, Remove: []raft.GroupID{raft.ConfigGroup}})
	f.mustOrder(Set{Name: SettingGroups})
	refuses("is fixed", Rebalance{Config: config, Add: []NewGroup{group}})
}

func TestKeyspaceEventsAreStoredFromLevel8On(t *testing.T) {
	for level, want := range map[uint32]string{7: "", 8: "AKE"} {
		initCmd := autoGroups(16)
		initCmd.ClusterID, initCmd.Level, initCmd.First = "c", level, registrationOf("a")
		records := newMemoryRecords()
		commands := [][]byte{EncodeCommand(initCmd), EncodeCommand(Set{Name: SettingKeyspaceEvents, Text: "AKE"})}
		s := applyStored(t, new(State), records, 1, 0, commands, make([]any, len(commands)))
		restored, err := Restore(records)
		if err != nil || restored.Policy != s.Policy || restored.Map().KeyspaceEvents != want {
			t.Errorf("at level %d, Restore returns %+v, %v; want %+v with the events %q", level, restored.Policy, err, s.Policy, want)
		}
	}
}

// The name is stored beside the other settings, and only from level 6 on.
func TestTheClusterNameIsStored(t *testing.T) {
	for level, want := range map[uint32][]string{5: {"", "", "", "", ""}, 6: {"first", "first", "second", "second", ""}} {
		initCmd := autoGroups(16)
		initCmd.ClusterID, initCmd.Level, initCmd.First, initCmd.ClusterName = "c", level, registrationOf("a"), "first"
		s, records := new(State), newMemoryRecords()
		for i, c := range []Command{
			initCmd,
			Set{Name: SettingVerifyEvery},
			Set{Name: SettingClusterName, Text: "second"},
			Set{Name: SettingVerifyEvery, Number: uint64(verifyEveryDefault.Milliseconds())},
			Set{Name: SettingClusterName},
		} {
			s = applyStored(t, s, records, raft.Index(i+1), 0, [][]byte{EncodeCommand(c)}, make([]any, 1))
			restored, err := Restore(records)
			if err != nil || restored.Policy != s.Policy || restored.Map().ClusterName != want[i] {
				t.Fatalf("at level %d, after %+v, Restore returns %+v, %v; want %+v with the name %q", level, c, restored.Policy, err, s.Policy, want[i])
			}
		}
	}
}

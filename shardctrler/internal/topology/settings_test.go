package topology_test

import (
	"errors"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

func TestSettingsNeedLevel4(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	if err, _ := r.Apply(topology.Set{Name: topology.SettingGroups, Number: 1}).(error); !errors.Is(err, topology.ErrNoSettingsYet) {
		t.Errorf("changing a setting at level 1 returned %v, want ErrNoSettingsYet", err)
	}
	commit := topology.Commit{Operations: []topology.Operation{{Body: topology.Rebalance{Config: 1, Shards: []topology.Reassigned{{Shard: 0, To: 3}}}}}}
	if r.Apply(commit).(topology.Committed).Refused[0] == nil {
		t.Error("shards are rebalanced at level 1")
	}
}

// Settings are stored, even when they return to their defaults.
func TestSettingsAreStored(t *testing.T) {
	initCmd := topologytest.AutoGroups(16)
	initCmd.ClusterID, initCmd.Level, initCmd.First = "c", 4, topologytest.RegistrationOf("a")
	initCmd.First.Zone = "z"
	s, records := new(topology.State), newMemoryRecords()
	for i, c := range []topology.Command{initCmd,
		topology.Set{Name: topology.SettingReplicas, Number: 1}, topology.Set{Name: topology.SettingCopyRate, Number: 1 << 20}, topology.Set{Name: topology.SettingBalancing},
		topology.Set{Name: topology.SettingReplaceAfter, Number: uint64(time.Hour.Milliseconds())}, topology.Set{Name: topology.SettingLeaderZone, Text: "z"},
		topology.Set{Name: topology.SettingGroups}, topology.Set{Name: topology.SettingCopyRate},
		topology.Set{Name: topology.SettingBalancing, Number: 1}, topology.Set{Name: topology.SettingLeaderZone},
	} {
		before := s.Policy
		s = applyStored(t, s, records, raft.Index(i+1), 0, [][]byte{topology.EncodeCommand(c)}, make([]any, 1))
		restored, err := topology.Restore(records)
		if err != nil || restored.Policy != s.Policy || s.Policy == before {
			t.Fatalf("the command %+v changes the policy from %+v to %+v, and Restore returns %+v, %v; want a change that is restored", c, before, s.Policy, restored.Policy, err)
		}
		if m := s.Map(); m.Revision != uint64(i+1) || m.CopyRate != s.Policy.CopyRate || uint64(m.GroupReplicas) != s.Policy.Replicas {
			t.Errorf("after %+v, the map is %+v, want a new revision with the current settings", c, m)
		}
	}
}

func TestKeyspaceEventsAreStoredFromLevel8On(t *testing.T) {
	for level, want := range map[uint32]string{7: "", 8: "AKE"} {
		initCmd := topologytest.AutoGroups(16)
		initCmd.ClusterID, initCmd.Level, initCmd.First = "c", level, topologytest.RegistrationOf("a")
		records := newMemoryRecords()
		commands := [][]byte{topology.EncodeCommand(initCmd), topology.EncodeCommand(topology.Set{Name: topology.SettingKeyspaceEvents, Text: "AKE"})}
		s := applyStored(t, new(topology.State), records, 1, 0, commands, make([]any, len(commands)))
		restored, err := topology.Restore(records)
		if err != nil || restored.Policy != s.Policy || restored.Map().KeyspaceEvents != want {
			t.Errorf("at level %d, Restore returns %+v, %v; want %+v with the events %q", level, restored.Policy, err, s.Policy, want)
		}
	}
}

// The name is stored beside the other settings, and only from level 6 on.
func TestTheClusterNameIsStored(t *testing.T) {
	for level, want := range map[uint32][]string{5: {"", "", "", "", ""}, 6: {"first", "first", "second", "second", ""}} {
		initCmd := topologytest.AutoGroups(16)
		initCmd.ClusterID, initCmd.Level, initCmd.First, initCmd.ClusterName = "c", level, topologytest.RegistrationOf("a"), "first"
		s, records := new(topology.State), newMemoryRecords()
		for i, c := range []topology.Command{
			initCmd,
			topology.Set{Name: topology.SettingVerifyEvery},
			topology.Set{Name: topology.SettingClusterName, Text: "second"},
			topology.Set{Name: topology.SettingVerifyEvery, Number: uint64(topology.VerifyEveryDefault.Milliseconds())},
			topology.Set{Name: topology.SettingClusterName},
		} {
			s = applyStored(t, s, records, raft.Index(i+1), 0, [][]byte{topology.EncodeCommand(c)}, make([]any, 1))
			restored, err := topology.Restore(records)
			if err != nil || restored.Policy != s.Policy || restored.Map().ClusterName != want[i] {
				t.Fatalf("at level %d, after %+v, Restore returns %+v, %v; want %+v with the name %q", level, c, restored.Policy, err, s.Policy, want[i])
			}
		}
	}
}

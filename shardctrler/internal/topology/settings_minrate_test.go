package topology_test

import (
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// The minimum is above copy-rate, which is no reason to refuse either.
func TestCopyMinRateIsStoredFromLevel8On(t *testing.T) {
	const maxRate, minRate = 1 << 20, 8 << 20
	for level, want := range map[uint32]uint64{7: 0, 8: minRate} {
		initCmd := topologytest.AutoGroups(16)
		initCmd.ClusterID, initCmd.Level, initCmd.First = "c", level, topologytest.RegistrationOf("a")
		commands := [][]byte{
			topology.EncodeCommand(initCmd),
			topology.EncodeCommand(topology.Set{Name: topology.SettingCopyRate, Number: 2 * maxRate}),
			topology.EncodeCommand(topology.Set{Name: topology.SettingCopyMinRate, Number: minRate}),
			topology.EncodeCommand(topology.Set{Name: topology.SettingCopyRate, Number: maxRate}),
		}
		records := newMemoryRecords()
		s := applyStored(t, new(topology.State), records, 1, 0, commands, make([]any, len(commands)))
		restored, err := topology.Restore(records)
		if err != nil {
			t.Fatal(err)
		}
		if m := restored.Map(); restored.Policy != s.Policy || m.CopyMinRate != want || m.CopyRate != maxRate {
			t.Errorf("at level %d, Restore returns %+v; want %+v with the minimum %d", level, restored.Policy, s.Policy, want)
		}
	}
}

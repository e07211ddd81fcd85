package topology_test

import (
	"reflect"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

func TestDecisionInputsKeepProcessorTimes(t *testing.T) {
	s := *topologytest.AfterBringUp(t, planner.Plan).State
	s.Level = protocol.Level7
	loads := []topology.ShardLoad{{Shard: 3, Reads: 2}}
	loads[0].SetCost(900, 300)
	o := topology.Observed{Nodes: []topology.ObservedNode{{ID: 1}}, Groups: []topology.ObservedGroup{{ID: 2, Loads: loads}}}
	o.Nodes[0].BusyMillicores = 700
	o.Nodes[0].HostShareMillicores = 800
	got, err := topology.DecodeInputs(topology.EncodeInputs(&s, o))
	if err != nil || got.Observed.Nodes[0].Processors().Limit != 800_000 ||
		!reflect.DeepEqual(got.Observed.Nodes, o.Nodes) || !reflect.DeepEqual(got.Observed.Groups[0].Loads, loads) {
		t.Errorf("got %+v, %v; want %+v", got.Observed, err, o)
	}
}

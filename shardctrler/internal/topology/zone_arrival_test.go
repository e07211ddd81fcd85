package topology_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func TestZonesKeepArrivingAfterTheirEventIsGone(t *testing.T) {
	for _, level := range []uint32{protocol.Level6, protocol.Level7} {
		s, records, now := new(topology.State), newMemoryRecords(), time.Unix(1e9, 0)
		apply := func(c topology.Command) {
			s = applyStored(t, s, records, s.Applied+1, now.UnixMilli(), [][]byte{topology.EncodeCommand(c)}, make([]any, 1))
		}
		check := func(when string) {
			stored, err := topology.Restore(records)
			if err != nil || !stored.ZonesArriving(now) || stored.ZonesArriving(now.Add(topology.ZonePauseMax)) {
				t.Fatalf("from level %d, %s: zones must arrive for exactly %v (error: %v)", level, when, topology.ZonePauseMax, err)
			}
		}
		node := topology.Registration{RandomID: "r", Name: "n1", Addr: "n1:1"}
		apply(topology.Init{ClusterID: "c", Shards: 4, Groups: 1, Replicas: 1, First: node, Level: level})
		node.Zone = "a"
		apply(topology.Register{Registration: node, Highest: protocol.Level7})
		check("after the restart")
		if _, isStored := s.Record(topology.KeyOfKind(topology.RecordZoneArrival)); isStored != (level == protocol.Level7) {
			t.Errorf("level %d stores the time: %v", level, isStored)
		}
		apply(topology.RaiseLevel{Level: protocol.Level7, Nodes: []raft.NodeID{1}})
		for i := range topology.EventsMax {
			apply(topology.NoteRestore{Description: fmt.Sprint(i)})
		}
		check("after many events")
		now = now.Add(-24 * time.Hour)
		apply(topology.NoteRestore{})
		check("after the clocks were set back")
	}
}

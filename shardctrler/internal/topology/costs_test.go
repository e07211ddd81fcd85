package topology

import (
	"reflect"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

func TestScenesKeepProcessorTimes(t *testing.T) {
	s := *afterBringUp(t).state
	s.Level = protocol.Level7
	loads := []ShardLoad{{Shard: 3, Reads: 2, timedMicros: 900, followerCost: 300}}
	o := Observed{Nodes: []ObservedNode{{ID: 1, busyMillicores: 700, hostShareMillicores: 800}}, Groups: []ObservedGroup{{ID: 2, Loads: loads}}}
	got, err := decodeScene(encodeScene(&s, o))
	if err != nil || processorsOf(got.observed.Nodes[0]).limit != 800_000 || got.observed.Nodes[0].busyMillicores != 700 || !reflect.DeepEqual(got.observed.Groups[0].Loads, loads) {
		t.Errorf("got %+v, %v; want %+v", got.observed, err, o)
	}
}

func TestANodesOwnLimitCapsItsShareOfAHost(t *testing.T) {
	for millicores, want := range map[uint64]int64{0: 1_500_000, 500: 500_000, 4000: 1_500_000} {
		if got := processorsOf(ObservedNode{Cores: 1, Millicores: millicores, hostShareMillicores: 1500}).limit; got != want {
			t.Errorf("with %d millicores the limit is %d, want %d", millicores, got, want)
		}
	}
}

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
	o := Observed{Nodes: []ObservedNode{{ID: 1, busyMillicores: 700}}, Groups: []ObservedGroup{{ID: 2, Loads: loads}}}
	got, err := decodeScene(encodeScene(&s, o))
	if err != nil || got.observed.Nodes[0].busyMillicores != 700 || !reflect.DeepEqual(got.observed.Groups[0].Loads, loads) {
		t.Errorf("got %+v, %v; want %+v", got.observed, err, o)
	}
}

package shardctrler

import (
	"reflect"
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

func TestMapRoundTrip(t *testing.T) {
	m := settledCluster(t).state.Map()
	b, err := EncodeMap(m)
	if err != nil {
		t.Fatal(err)
	}
	decoded, err := DecodeMap(b)
	if err != nil || !reflect.DeepEqual(m, decoded) {
		t.Errorf("the map became\n%+v\nfrom\n%+v\n%v", decoded, m, err)
	}
	for _, bad := range [][]byte{nil, {1, 2, 3}, b[:len(b)-1]} {
		if _, err := DecodeMap(bad); err == nil {
			t.Errorf("%d bytes were read as a map", len(bad))
		}
	}
}

// A node may delete its data when its registration is refused because it was removed. So that refusal must be
// distinguishable from all others.
func TestSaysRemoved(t *testing.T) {
	if err := toStatus(topology.ErrNodeRemoved); !saysRemoved(err) {
		t.Errorf("%v does not say that the node was removed", err)
	}
	for _, err := range []error{nil, toStatus(topology.ErrUnknownNode), toStatus(topology.ErrOtherCluster), toStatus(topology.ErrNotInitialised), toStatus(topology.ErrLevelRose)} {
		if saysRemoved(err) {
			t.Errorf("%v says that the node was removed", err)
		}
	}
}

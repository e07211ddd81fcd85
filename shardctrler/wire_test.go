package shardctrler

import (
	"reflect"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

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
// distinguishable from all others, even in a cluster of mixed releases.
func TestSaysRemoved(t *testing.T) {
	const firstReleaseText = "this node was removed from the cluster; it can come back only as a new one, with an empty data dir"
	for _, err := range []error{toStatus(topology.ErrNodeRemoved), status.Error(codes.FailedPrecondition, firstReleaseText)} {
		if !saysRemoved(err) {
			t.Errorf("%v does not say that the node was removed", err)
		}
	}
	for _, err := range []error{nil, toStatus(topology.ErrUnknownNode), toStatus(topology.ErrOtherCluster), toStatus(topology.ErrNotInitialised), toStatus(topology.ErrLevelRose)} {
		if saysRemoved(err) {
			t.Errorf("%v says that the node was removed", err)
		}
	}
}

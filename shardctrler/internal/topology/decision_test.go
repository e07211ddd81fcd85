package topology_test

import (
	"reflect"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// Packed and plain inputs of a decision survive a round trip, and truncated ones are an
// error.
func TestDecisionInputsRoundTrip(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	observed := topologytest.AllUp(r.State)
	for i := range observed.Nodes {
		observed.Nodes[i].Cores = 0 // The lowest level does not store them.
	}
	observed.Quiet, observed.Groups[1].Measured = time.Hour, time.Minute
	observed.Groups[1].Loads = []topology.ShardLoad{{Shard: 3, Reads: 1, Writes: 1 << 40, Bytes: 7}}
	observed.Groups[2].Members[1].Stalled, observed.Groups[2].Members[1].Lag = true, -1
	for _, b := range [][]byte{topology.EncodeInputs(r.State, observed), topology.PackInputs(r.State, observed)} {
		got, err := topology.DecodeInputs(b)
		if err != nil || !reflect.DeepEqual(got.Observed, observed) || !reflect.DeepEqual(got.State.Shards, r.State.Shards) ||
			!reflect.DeepEqual(got.State.Groups, r.State.Groups) || !reflect.DeepEqual(got.State.Nodes, r.State.Nodes) {
			t.Fatalf("decoding encoded inputs returned the error %v and %+v, want the original inputs", err, got)
		}
		for cut := range len(b) {
			if _, err := topology.DecodeInputs(b[:cut]); err == nil {
				t.Fatalf("inputs cut to %d of %d bytes were decoded", cut, len(b))
			}
		}
	}
	if plain, packed := len(topology.EncodeInputs(r.State, observed)), len(topology.PackInputs(r.State, observed)); packed*2 > plain {
		t.Errorf("%d bytes were packed to %d, want at most half", plain, packed)
	}
}

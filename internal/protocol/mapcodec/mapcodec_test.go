package mapcodec

import (
	"reflect"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func exampleMap() *shardmap.Map {
	return &shardmap.Map{
		ClusterID: "c", Revision: 7, Config: 3,
		Shards: []shardmap.Assignment{{Group: 2, Generation: 4}, {}},
		Groups: []shardmap.Group{
			{ID: 1, Members: []shardmap.Member{{Replica: 1, Node: 1, First: true}, {Replica: 4, Node: 2, Learner: true}}, Preferred: 1, Epoch: 9},
			{ID: 2, Members: []shardmap.Member{}},
		},
		Nodes: []shardmap.Node{
			{ID: 1, Name: "a", Zone: "z", Addr: "a:1", GossipAddr: "a:2", RespAddr: "a:3", HTTPAddr: "a:4", OnProbation: true},
			{ID: 2, State: shardmap.NodeRemoved},
		},
		Level: 2,
	}
}

func TestRoundTrip(t *testing.T) {
	m := exampleMap()
	got, err := Decode(Encode(m))
	if err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, m)
	}
}

func TestDecodeSorts(t *testing.T) {
	w := Encode(exampleMap())
	w.Groups[0], w.Groups[1] = w.Groups[1], w.Groups[0]
	w.Nodes[0], w.Nodes[1] = w.Nodes[1], w.Nodes[0]
	got, err := Decode(w)
	if want := exampleMap(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}
}

func TestDecodeRefuses(t *testing.T) {
	for want, corrupt := range map[string]func(*flotillav1.ShardMap){
		"no cluster ID": func(w *flotillav1.ShardMap) { w.ClusterId = "" },
		"0 shards":      func(w *flotillav1.ShardMap) { w.Shards = nil },
		"3 shards":      func(w *flotillav1.ShardMap) { w.Shards = append(w.Shards, w.Shards[0]) },
	} {
		w := Encode(exampleMap())
		corrupt(w)
		if _, err := Decode(w); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got error %v, want %q", err, want)
		}
	}
}

// TestUnknownNodeState decodes a node state from a newer release. The node must
// count as up.
func TestUnknownNodeState(t *testing.T) {
	w := Encode(exampleMap())
	w.Nodes[0].State = "resting"
	if m, err := Decode(w); err != nil || m.Nodes[0].State != shardmap.NodeUp {
		t.Errorf("got %+v, %v, want a map in which the node is up", m, err)
	}
}

package topology_test

import (
	"reflect"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestANameIsANodesOrAUsers(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	nodes := []raft.NodeID{1, 2, 3, 4}
	r.MustApply(t, topology.RaiseLevel{Level: protocol.Level8, Nodes: nodes})
	for _, name := range []string{"n1", "early", "app"} {
		r.MustApply(t, topology.PutUser{Name: name, Rules: "on"})
	}
	raise := topology.RaiseLevel{Level: protocol.Level9, Nodes: nodes, Protection: topology.Protection{
		Nodes: []shardmap.NodeCertificate{{Node: 1, Name: "n1"}}, Users: []topology.PutUser{{Name: "ops", Rules: "on"}}}}
	r.WantRefusal(t, raise, "name of a node")
	r.WantRefusal(t, topology.NameCertificates{Node: 2, Names: []string{"n2"}}, "level 9")
	r.MustApply(t, topology.DeleteUsers{Names: []string{"n1", "early"}})
	r.MustApply(t, raise)
	if _, exists := r.State.User("ops"); !exists || !r.State.Access.Enforced {
		t.Errorf("the entry that raises the level leaves %+v", r.State.Map().Access)
	}

	r.WantRefusal(t, topology.PutUser{Name: "n1", Rules: "on"}, "node's certificate")
	r.MustApply(t, topology.DeleteUsers{Names: []string{"app"}})
	r.MustApply(t, topology.AddFormerUsers{Digests: []uint64{shardmap.NameDigest("n1"), shardmap.NameDigest("inherited")}})
	for _, name := range []string{"ops", "app", "early", "inherited"} {
		r.WantRefusal(t, topology.NameCertificates{Node: 2, Names: []string{"n2", name}}, "is or was the name of a user")
	}
	r.MustApply(t, topology.SetEnforced{On: false})
	r.MustApply(t, topology.NameCertificates{Node: 2, Names: []string{"n1", "default"}})
	r.MustApply(t, topology.PutUser{Name: "default", Rules: "off"})
	r.MustApply(t, topology.NameCertificates{Node: 1, Names: []string{"next"}})
	want := []shardmap.NodeCertificate{{Node: 1, Name: "next"}, {Node: 2, Name: "n1"}, {Node: 2, Name: "default"}}
	if a := r.State.Map().Access; a.Enforced || !reflect.DeepEqual(a.Nodes, want) {
		t.Errorf("the map has %+v, want rights that stay relaxed, and the names %v", a, want)
	}
}

func TestAClusterThatBeginsToUseTLSEnforcesRights(t *testing.T) {
	r := topologytest.AfterBringUp(t, planner.Plan)
	r.MustApply(t, topology.RaiseLevel{Level: protocol.Level9, Nodes: []raft.NodeID{1, 2, 3, 4}})
	if r.State.Access.Enforced {
		t.Error("a cluster without TLS enforces rights")
	}
	r.MustApply(t, topology.NameCertificates{Node: 2, Names: []string{"n2"}})
	if !r.State.Access.Enforced {
		t.Error("a cluster with TLS does not enforce rights")
	}
}

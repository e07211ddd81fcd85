package topology_test

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestWhichUsersFollowARecovery(t *testing.T) {
	only := func(name string, revision uint64) topology.Command {
		return topology.RecoverUsers{Node: 2, Revision: revision, Enforced: true, Users: []shardmap.User{{Name: name, Rules: "on"}},
			FormerUsers: []uint64{shardmap.NameDigest("old"), shardmap.NameDigest("brief")}}
	}
	for name, test := range map[string]struct {
		commands []topology.Command
		want     string
	}{
		"older":                      {[]topology.Command{only("a", 2)}, "old"},
		"the newest comes last":      {[]topology.Command{only("a", 1000), only("b", 1001)}, "b"},
		"the newest comes first":     {[]topology.Command{only("b", 1001), only("a", 1000)}, "b"},
		"a certificate is renewed":   {[]topology.Command{topology.NameCertificates{Node: 1, Names: []string{"n1", "next"}}, only("a", 1000)}, "a"},
		"a user has a node's name":   {[]topology.Command{only("n1", 1000)}, "old"},
		"a lost user is deleted":     {[]topology.Command{topology.DeleteUsers{}, only("a", 1000)}, "old"},
		"enforcement is ordered":     {[]topology.Command{topology.SetEnforced{On: true}, only("a", 1000)}, "old"},
		"a change between two nodes": {[]topology.Command{only("a", 1000), topology.DeleteUsers{}, only("b", 1001)}, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			r := topologytest.AfterBringUp(t, planner.Plan)
			r.MustApply(t, topology.RaiseLevel{Level: protocol.Level9, Nodes: []raft.NodeID{1, 2, 3, 4}, Protection: topology.Protection{
				Nodes: []shardmap.NodeCertificate{{Node: 1, Name: "n1"}}, Users: []topology.PutUser{{Name: "old", Rules: "on"}}}})
			r.MustApply(t, only("without a recovery", 2000))
			r.MustApply(t, topology.TakeOver{ClusterID: "recovered", From: r.State.ClusterID})
			for _, c := range test.commands {
				r.MustApply(t, c)
			}
			a := r.State.Map().Access
			if len(a.Users) != 1 || a.Users[0].Name != test.want || !a.Enforced || !slices.Contains(a.NamesOf(1), "n1") {
				t.Errorf("the map has %+v, want only the user %q, enforcement, and the node's name", a, test.want)
			}
			if test.want != "old" {
				r.WantRefusal(t, topology.NameCertificates{Node: 2, Names: []string{"brief"}}, "is or was the name of a user")
			}
		})
	}
}

package memory

import (
	"testing"

	"github.com/flotilla-kv/flotilla/gossip"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestASmallNodeCountsWhileItMayApplyRequests(t *testing.T) {
	small := admit.Peer{Name: "small", Peak: 128 << 20}
	mapWith := func(state shardmap.NodeState, group raft.GroupID) *shardmap.Map {
		return &shardmap.Map{
			Nodes:  []shardmap.Node{{ID: 1}, {ID: 2, Name: small.Name, State: state}},
			Groups: []shardmap.Group{{ID: group, Members: []shardmap.Member{{Node: 2}}}},
		}
	}
	var p Peers
	p.Update(mapWith(shardmap.NodeUp, 2), 1, []gossip.Member{{Meta: gossip.Meta{Node: 2, MemoryMiB: 128}}})
	// From here on, gossip no longer knows the node.
	for _, c := range []struct {
		what string
		m    *shardmap.Map
		want admit.Peer
	}{
		{"up without data", mapWith(shardmap.NodeUp, raft.ConfigGroup), small},
		{"down with data", mapWith(shardmap.NodeDown, 2), small},
		{"draining with data", mapWith(shardmap.NodeDraining, 2), small},
		{"drained", mapWith(shardmap.NodeDraining, raft.ConfigGroup), admit.Peer{}},
		{"replaced", mapWith(shardmap.NodeDown, raft.ConfigGroup), admit.Peer{}},
		{"removed", &shardmap.Map{Nodes: []shardmap.Node{{ID: 1}}}, admit.Peer{}},
	} {
		p.Update(c.m, 1, nil)
		if got := p.Smallest(); got != c.want {
			t.Errorf("%s: the smallest peer is %+v, want %+v", c.what, got, c.want)
		}
	}
}

func TestSimilarNodesGetNoWarningAboutTheirMemory(t *testing.T) {
	for _, c := range []struct {
		ownMiB, otherMiB int
		wantWarning      bool
	}{{128, 512, true}, {512, 4096, true}, {500, 512, false}, {512, 128, false}, {1024, 65536, false}} {
		var p Peers
		m := &shardmap.Map{Nodes: []shardmap.Node{{ID: 1}, {ID: 2}}}
		p.Update(m, 1, []gossip.Member{{Meta: gossip.Meta{Node: 2, MemoryMiB: uint32(c.otherMiB)}}})
		if got := p.Warnings(c.ownMiB << 20); (len(got) > 0) != c.wantWarning {
			t.Errorf("%+v: got the warnings %q", c, got)
		}
	}
}

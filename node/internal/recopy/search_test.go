package recopy

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// otherNode is a connection to a node with one replica.
type otherNode struct {
	grpc.ClientConnInterface
	shardMap    *shardmap.Map
	replica     *flotillav1.LocalReplica
	hasMajority bool
}

func (n *otherNode) Invoke(_ context.Context, _ string, request, reply any, _ ...grpc.CallOption) error {
	var answer proto.Message = &flotillav1.NodeReport{Replica: n.replica}
	if r, ok := request.(*flotillav1.GetMapRequest); ok {
		if r.Linearizable && !n.hasMajority {
			return errors.New("no leader")
		}
		answer = mapcodec.Encode(n.shardMap)
	}
	proto.Merge(reply.(proto.Message), answer)
	return nil
}

// twoNodeMap returns a map in which the groups 2 and 3 each have a voter on the nodes 1 and 2.
func twoNodeMap() *shardmap.Map {
	m := &shardmap.Map{ClusterID: "ours", Revision: 1, Shards: []shardmap.Assignment{{Group: 2}}, Nodes: []shardmap.Node{{ID: 1}, {ID: 2}}}
	for _, id := range []raft.GroupID{2, 3} {
		m.Groups = append(m.Groups, shardmap.Group{ID: id, Members: []shardmap.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}}})
	}
	return m
}

func TestWhichReplicasCanReplaceAState(t *testing.T) {
	retire := func(n *otherNode) { n.shardMap.Groups = n.shardMap.Groups[:1] }
	for name, test := range map[string]struct {
		change   func(*otherNode)
		isEnough bool
	}{
		"whole":                       {func(*otherNode) {}, true},
		"of another cluster":          {func(n *otherNode) { n.shardMap.ClusterID = "theirs" }, false},
		"missing":                     {func(n *otherNode) { n.replica = nil }, false},
		"no member":                   {func(n *otherNode) { n.replica.ReplicaId = 7 }, false},
		"a learner":                   {func(n *otherNode) { n.shardMap.Groups[1].Members[1].Learner = true }, false},
		"damaged":                     {func(n *otherNode) { n.replica.Damaged = true }, false},
		"suspect":                     {func(n *otherNode) { n.replica.Suspect = true }, false},
		"without a state":             {func(n *otherNode) { n.replica.Applied = 0 }, false},
		"with a short log":            {func(n *otherNode) { n.replica.LastIndex = 9 }, false},
		"with entries of an old term": {func(n *otherNode) { n.replica.LastTerm = 3 }, false},
		"of an unlisted group":        {retire, false},
		"of a retired group":          {func(n *otherNode) { retire(n); n.hasMajority = true }, true},
	} {
		bubble.Test(t, func(t *testing.T) {
			other := &otherNode{shardMap: twoNodeMap(), replica: &flotillav1.LocalReplica{ReplicaId: 2, Applied: 5, LastIndex: 10, LastTerm: 4}}
			other.shardMap.Revision++
			test.change(other)
			s := replicaSearch{
				self: 1, shardMap: twoNodeMap(),
				dial: func(string) (grpc.ClientConnInterface, error) { return other, nil },
				open: []logStart{{replica: raft.ReplicaKey{Group: 3, Replica: 1}, index: 10, term: 4}},
			}
			ctx, cancel := context.WithTimeout(t.Context(), WaitMax)
			defer cancel()
			if err := s.run(ctx); (err == nil) != test.isEnough {
				t.Errorf("with a replica that is %s, the result is %v; want success: %v", name, err, test.isEnough)
			}
		})
	}
}

package shardctrler

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FuzzWireMap decodes maps as they come from another node or from the data directory. Each map is either refused,
// or can be merged, queried and encoded again.
func FuzzWireMap(f *testing.F) {
	knownMap := settledCluster(f).state.Map()
	b, err := EncodeMap(knownMap)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Add(b[:len(b)/2])
	smallEncoded, err := proto.Marshal(&flotillav1.ShardMap{ClusterId: "c", Revision: 1 << 63, Shards: []*flotillav1.Assignment{{Group: 2, Generation: 9}, {}}})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(smallEncoded)
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := DecodeMap(b)
		if err != nil {
			if _, refused := errors.AsType[*topology.InvalidError](err); !refused {
				t.Fatalf("DecodeMap returned %v, want an InvalidError", err)
			}
			return
		}
		for _, merged := range []*shardmap.Map{m, shardmap.Merge(knownMap, m), shardmap.Merge(m, knownMap)} {
			for id := range raft.GroupID(4) {
				g, _ := merged.Group(id)
				g.First(1)
			}
			for range merged.Replicas(1) {
			}
			merged.Owner([]byte("key"))
			merged.Node(1)
		}
		encodedAgain, err := EncodeMap(m)
		if err != nil {
			// A string that is not UTF-8 cannot have come over the wire.
			return
		}
		if decoded, err := DecodeMap(encodedAgain); err != nil || !slices.Equal(m.Shards, decoded.Shards) || len(m.Groups) != len(decoded.Groups) {
			t.Fatalf("the map changed in a round trip: %v", err)
		}
	})
}

// serviceCall is a handler of the Cluster service.
type serviceCall struct {
	name string
	call func(ctx context.Context, c *Controller, b []byte) error
}

// serviceCalls lists all handlers. The first byte of a fuzzed request selects one.
var serviceCalls = []serviceCall{
	{"Init", handler((*Controller).Init)},
	{"Register", handler((*Controller).Register)},
	{"GetMap", handler((*Controller).GetMap)},
	{"GetStatus", handler((*Controller).GetStatus)},
	{"GetNodeReport", handler((*Controller).GetNodeReport)},
	{"GetConfig", handler((*Controller).GetConfig)},
	{"ListEvents", handler((*Controller).ListEvents)},
	{"Execute", handler((*Controller).Execute)},
	{"ReplicaState", handler((*Controller).ReplicaState)},
	{"MoveShard", handler((*Controller).MoveShard)},
	{"CancelMove", handler((*Controller).CancelMove)},
	{"ListMoves", handler((*Controller).ListMoves)},
	{"ChangeCluster", handler((*Controller).ChangeCluster)},
	{"Explain", handler((*Controller).Explain)},
	{"WatchMap", watchMap},
}

// Every method of the Cluster service must be in serviceCalls.
func TestAllOfTheServiceIsFuzzed(t *testing.T) {
	var served, fuzzed []string
	for _, m := range flotillav1.Cluster_ServiceDesc.Methods {
		served = append(served, m.MethodName)
	}
	for _, s := range flotillav1.Cluster_ServiceDesc.Streams {
		served = append(served, s.StreamName)
	}
	for _, c := range serviceCalls {
		fuzzed = append(fuzzed, c.name)
	}
	slices.Sort(served)
	slices.Sort(fuzzed)
	if !slices.Equal(served, fuzzed) {
		t.Errorf("the service has the methods %v, but only %v are fuzzed", served, fuzzed)
	}
}

// watchMap decodes a request and calls WatchMap.
func watchMap(ctx context.Context, c *Controller, b []byte) error {
	q := new(flotillav1.WatchMapRequest)
	if proto.Unmarshal(b, q) != nil {
		return nil
	}
	return c.WatchMap(q, mapSink{ctx: ctx})
}

// mapSink is a stream that discards the maps sent to it.
type mapSink struct {
	grpc.ServerStream
	ctx context.Context
}

func (s mapSink) Context() context.Context        { return s.ctx }
func (s mapSink) Send(*flotillav1.ShardMap) error { return nil }

// handler decodes a request as gRPC would, and calls its handler.
func handler[Q any, R any, P interface {
	*Q
	proto.Message
}](call func(*Controller, context.Context, P) (R, error)) func(context.Context, *Controller, []byte) error {
	return func(ctx context.Context, c *Controller, b []byte) error {
		q := P(new(Q))
		if proto.Unmarshal(b, q) != nil {
			return nil
		}
		_, err := call(c, ctx, q)
		return err
	}
}

// FuzzService sends arbitrary requests to a node that has created a cluster. Each request must succeed or fail with
// a meaningful code, and the cluster must still work afterwards.
func FuzzService(f *testing.F) {
	// add adds a request to the seed corpus, and returns its encoding. The argument call is an index into serviceCalls.
	add := func(call byte, q proto.Message) []byte {
		b, err := proto.Marshal(q)
		if err != nil {
			f.Fatal(err)
		}
		encoded := append(binary.BigEndian.AppendUint16([]byte{call}, uint16(len(b))), b...)
		f.Add(encoded)
		return encoded
	}
	register := add(1, &flotillav1.RegisterRequest{RandomId: "r", Name: "b", Zone: "z", Addr: "b:7000"})
	report := add(4, &flotillav1.GetNodeReportRequest{})
	transfer := add(7, &flotillav1.ExecuteRequest{Group: 2, Operation: &flotillav1.ExecuteRequest_TransferLeader{TransferLeader: &flotillav1.TransferLeader{ToNode: 1}}})
	add(1, &flotillav1.RegisterRequest{RandomId: "r", Name: "b", Addr: "b:7000", Protocol: 9, OldestProtocol: 9})
	add(0, initRequest(4 /* shards */, 3 /* replicas */, 1 /* groups */))
	add(2, &flotillav1.GetMapRequest{Linearizable: true})
	add(3, &flotillav1.GetStatusRequest{})
	add(5, &flotillav1.GetConfigRequest{Num: 1})
	add(6, &flotillav1.ListEventsRequest{After: 3, Limit: 2})
	add(8, &flotillav1.ReplicaStateRequest{Group: 1, ReplicaId: 1})
	move := add(9, &flotillav1.MoveShardRequest{Shard: 1, ToGroup: 2})
	add(10, &flotillav1.CancelMoveRequest{})
	add(11, &flotillav1.ListMovesRequest{})
	addGroups := add(12, &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: 2}})
	add(12, &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RecoverGroup{RecoverGroup: &flotillav1.RecoverGroup{Group: 2, Node: 1}}})
	add(12, &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_RemoveNode{RemoveNode: 1}})
	add(12, &flotillav1.ChangeClusterRequest{DryRun: true, AddNodes: []string{"z"}, LoseNodes: []uint64{1, 1 << 63}})
	add(13, &flotillav1.ExplainRequest{})
	add(14, &flotillav1.WatchMapRequest{AfterRevision: 1 << 63, Origin: true})
	f.Add(slices.Concat(register, transfer, report, register))
	f.Add(slices.Concat(addGroups, move, addGroups))
	f.Fuzz(func(t *testing.T, b []byte) {
		bubble.Test(t, func(t *testing.T) {
			cluster := newFakeCluster(t)
			defer cluster.close()
			n := cluster.add("a", "")
			mustInit(t, n, initRequest(4 /* shards */, 1 /* replicas */, 1 /* groups */))
			waitSettled(t, cluster, time.Minute, 1 /* nodes */, 1 /* groups */, 4 /* shards */, 1 /* voters */)
			mapBefore := n.controller().Maps().Current()
			for len(b) >= 3 {
				call, size := serviceCalls[int(b[0])%len(serviceCalls)].call, int(binary.BigEndian.Uint16(b[1:]))
				size = min(size, len(b)-3)
				ctx, cancel := context.WithTimeout(context.Background(), time.Second)
				err := call(ctx, n.controller(), b[3:3+size])
				cancel()
				if code := status.Code(err); code == codes.Unknown || code == codes.Internal {
					t.Fatalf("the request % x returned %v, want a code other than Unknown and Internal", b[:3+size], err)
				}
				b = b[3+size:]
			}
			mapAfter, err := n.controller().GetMap(context.Background(), &flotillav1.GetMapRequest{Linearizable: true})
			if err != nil || mapAfter.ClusterId != mapBefore.ClusterID || len(mapAfter.Shards) != len(mapBefore.Shards) {
				t.Fatalf("after the requests, GetMap returned %v, %v; want the same cluster as before", mapAfter, err)
			}
		})
	})
}

package crowd

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

const listKeys = 60

func etcdCrowds() []Crowd {
	large, event := make([]byte, 1e6), make([]byte, 34e3)
	put := func(value []byte) func(*member) error {
		return withEtcdConn(func(m *member, conn *grpc.ClientConn) error {
			m.gather()
			return errorOf(pb.NewKVClient(conn).Put(m.ctx, &pb.PutRequest{Key: []byte(m.key), Value: value}))
		})
	}
	return []Crowd{
		{Name: "requests", Size: 400, keyExists: etcdKeyExists, member: put(large)},
		{Name: "replies", Size: 100, prepare: fillList, member: withEtcdConn(func(m *member, conn *grpc.ClientConn) error {
			m.gather()
			return repeat(func() error { return list(m, conn, 0) })
		})},
		{Name: "slow", Size: 400, prepare: fillList, member: withEtcdConn(func(m *member, conn *grpc.ClientConn) error {
			m.gather()
			return list(m, conn, stayTime)
		})},
		{Name: "connections", Size: 1000, keyExists: etcdKeyExists, member: put(event)},
		watchersOfOneKey("watchers", event),
		watchersOfOneKey("events", make([]byte, 400e3)),
		{Name: "transactions", Size: 150, prepare: fillList, keyExists: etcdKeyExists, member: withEtcdConn(putAndListLate)},
	}
}

// Connect returns a gRPC connection that the node has accepted. Its small window leaves unread replies at the node.
func Connect(ctx context.Context, addr string) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithStaticConnWindowSize(8<<20), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	if err != nil {
		return nil, err
	}
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		if state == connectivity.TransientFailure || !conn.WaitForStateChange(ctx, state) || conn.GetState() == connectivity.Idle {
			conn.Close()
			return nil, refusal{errors.New("the node did not accept the connection")}
		}
	}
	return conn, nil
}

// withEtcdConn returns a member that calls f with its own connection to the etcd port.
func withEtcdConn(f func(*member, *grpc.ClientConn) error) func(*member) error {
	return func(m *member) error {
		conn, err := Connect(m.ctx, m.Etcd)
		if err != nil {
			return err
		}
		defer conn.Close()
		return classify(f(m, conn))
	}
}

// classify wraps err in a refusal if it says that the node has refused the call.
func classify(err error) error {
	if err != nil && (status.Code(err) == codes.ResourceExhausted || strings.Contains(err.Error(), admit.ErrBusy.Error()) ||
		strings.HasSuffix(err.Error(), "the call had no effect")) {
		return refusal{err}
	}
	return err
}

func etcdKeyExists(s *Site, key string) (bool, error) {
	r, err := s.etcd.Range(s.ctx, &pb.RangeRequest{Key: []byte(key), CountOnly: true})
	return r.GetCount() == 1, err
}

// deleteEtcdKeys deletes the keys of all members, and the history that has their values.
func deleteEtcdKeys(s *Site) error {
	r, err := s.etcd.DeleteRange(s.ctx, &pb.DeleteRangeRequest{Key: []byte("member/"), RangeEnd: []byte("member0")})
	if err != nil || r.Deleted == 0 {
		return err
	}
	return errorOf(s.etcd.Compact(s.ctx, &pb.CompactionRequest{Revision: r.Header.Revision}))
}

func fillList(s *Site) error {
	for i := range listKeys {
		if _, err := s.etcd.Put(s.ctx, &pb.PutRequest{Key: fmt.Append(nil, "list/", i), Value: make([]byte, 100e3)}); err != nil {
			return err
		}
	}
	return nil
}

func list(m *member, conn *grpc.ClientConn, delay time.Duration) error {
	var r pb.RangeResponse
	if err := callAndReadLate(m, conn, pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0")}, &r, delay); err != nil {
		return err
	}
	return wantLength(len(r.Kvs), listKeys)
}

// putAndListLate sends a write with a large reply, and reads the reply late. The node must keep that reply in
// memory, because it cannot repeat a write as it could repeat a read.
func putAndListLate(m *member, conn *grpc.ClientConn) error {
	put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(m.key)}}
	rangeOp := &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("list/"), RangeEnd: []byte("list0")}}
	m.gather()
	q := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: put}, {Request: rangeOp}}}
	return callAndReadLate(m, conn, pb.KV_Txn_FullMethodName, q, new(pb.TxnResponse), stayTime)
}

// callAndReadLate makes a unary call, and begins to read its response after a delay.
func callAndReadLate(m *member, conn *grpc.ClientConn, method string, request, response any, delay time.Duration) error {
	stream, err := conn.NewStream(m.ctx, &grpc.StreamDesc{}, method)
	if err != nil {
		return err
	}
	stream.SendMsg(request) // RecvMsg reports its error.
	time.Sleep(delay)
	return stream.RecvMsg(response)
}

// watchersOfOneKey is a crowd in which each connection has ten streams with a watch.
func watchersOfOneKey(name string, value []byte) Crowd {
	key := []byte("watched")
	create := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}}
	return Crowd{Name: name, Size: 300,
		trigger: func(s *Site) error { return errorOf(s.etcd.Put(s.ctx, &pb.PutRequest{Key: key, Value: value})) },
		member: withEtcdConn(func(m *member, conn *grpc.ClientConn) error {
			var streams [10]pb.Watch_WatchClient
			for i := range streams {
				stream, err := pb.NewWatchClient(conn).Watch(m.ctx)
				if err != nil {
					return err
				}
				stream.Send(create) // Recv reports its error.
				r, err := stream.Recv()
				if err != nil {
					return err
				}
				if r.Canceled {
					return refusal{errors.New(r.CancelReason)}
				}
				streams[i] = stream
			}
			m.gather()
			for _, stream := range streams {
				r, err := stream.Recv()
				if err != nil {
					return err
				}
				if err := wantLength(len(r.Events), 1); err != nil {
					return err
				}
			}
			return nil
		})}
}

package door

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// TestRepeatedKeepAlivesShareARenewal: a write takes a second, and meanwhile the client asks three times for each lease.
func TestRepeatedKeepAlivesShareARenewal(t *testing.T) {
	const leases, repeats = store.RenewalsMax + 10, 3
	withPort(t, func(c *stuckCluster) {
		var writes []int // how many leases each has renewed
		c.others = func(op string, request []byte) (reply.Reply, bool) {
			if op == "describe" {
				return reply.Reply{}, false
			}
			time.Sleep(time.Second)
			q := new(store.Renewals)
			if op != "keepalives" || json.Unmarshal(request, q) != nil {
				return reply.Reply{}, false
			}
			c.change(func() { writes = append(writes, len(q.IDs)) })
			args, _ := encode(&store.Renewed{TTLs: q.IDs})
			return reply.Bulk(args[3]), true
		}
		s := &stream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]{
			ctx:       c.caller(idleGroup, "a"),
			requests:  make(chan *pb.LeaseKeepAliveRequest, 1),
			responses: make(chan *pb.LeaseKeepAliveResponse),
		}
		s.requests <- new(pb.LeaseKeepAliveRequest)
		c.start(func() error { return (&leaseService{s: c.server}).LeaseKeepAlive(s) })
		for i := range int64(repeats * leases) {
			s.requests <- &pb.LeaseKeepAliveRequest{ID: leases - i%leases}
		}
		answers := make(map[int64]int)
		for range 1 + repeats*leases {
			a := <-s.responses
			if answers[a.ID]++; a.TTL != a.ID || answers[a.ID] > repeats {
				c.Fatalf("answer %d for its lease: %v", answers[a.ID], a)
			}
		}
		if c.change(func() {}); fmt.Sprint(writes) != fmt.Sprint([]int{store.RenewalsMax, 10}) {
			c.Errorf("the writes have renewed %v leases", writes)
		}
	})
}

// TestKeepAlivesAtAnOldLeader: 0.3.0 knows no operation for several leases.
func TestKeepAlivesAtAnOldLeader(t *testing.T) {
	withPort(t, func(c *stuckCluster) {
		c.others = func(op string, request []byte) (reply.Reply, bool) {
			q := new(pb.LeaseKeepAliveRequest)
			if op != "keepalive" || proto.Unmarshal(request, q) != nil {
				return reply.Error("12 the leader does not know this operation"), true
			}
			args, _ := encode(&pb.LeaseKeepAliveResponse{Header: store.Header(1, 2), ID: q.ID, TTL: 10 * q.ID})
			return reply.Bulk(args[3]), true
		}
		a, err := virtual.Etcd{Cluster: c, Name: "a"}.KeepAlive(c.Context(), []int64{3, 0, 1})
		if err != nil || fmt.Sprint(*a) != "{1 2 [30 0 10]}" {
			c.Errorf("got %v, %v", a, err)
		}
	})
}

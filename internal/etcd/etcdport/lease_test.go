package etcdport

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// TestRepeatedKeepAlivesShareARenewal sends three keep-alives for each lease while a write takes a second. Each lease
// must be renewed only once.
func TestRepeatedKeepAlivesShareARenewal(t *testing.T) {
	const leases, repeats = store.RenewalsMax + 10, 3
	withPort(t, func(c *fakeCluster) {
		// writes holds the number of leases that each write renewed.
		var writes []int
		c.intercept = func(op string, request []byte) (reply.Reply, bool) {
			if op == "describe" {
				return reply.Reply{}, false
			}
			time.Sleep(time.Second)
			q := new(store.Renewals)
			if op != "keepalives" || json.Unmarshal(request, q) != nil {
				return reply.Reply{}, false
			}
			c.locked(func() { writes = append(writes, len(q.IDs)) })
			args, _ := encode(&store.RenewalResult{TTLs: q.IDs})
			return reply.Bulk(args[3]), true
		}
		s := &stream[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]{
			ctx:       c.callContext(idleGroup, "a"),
			requests:  make(chan *pb.LeaseKeepAliveRequest, 1),
			responses: make(chan *pb.LeaseKeepAliveResponse),
		}
		s.requests <- new(pb.LeaseKeepAliveRequest)
		c.start(func() error { return (&leaseService{s: c.server}).LeaseKeepAlive(s) })
		for i := range int64(repeats * leases) {
			s.requests <- &pb.LeaseKeepAliveRequest{ID: leases - i%leases}
		}
		responses := make(map[int64]int)
		for range 1 + repeats*leases {
			a := <-s.responses
			responses[a.ID]++
			if a.TTL != a.ID || responses[a.ID] > repeats {
				c.Fatalf("unexpected response number %d for a lease: %v", responses[a.ID], a)
			}
		}
		c.locked(func() {}) // Synchronize with the goroutines that have appended to writes.
		if fmt.Sprint(writes) != fmt.Sprint([]int{store.RenewalsMax, 10}) {
			c.Errorf("the writes have renewed %v leases, want RenewalsMax and then 10", writes)
		}
	})
}

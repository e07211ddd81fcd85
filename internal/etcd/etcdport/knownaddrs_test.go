package etcdport

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestAClientThatNamesAFailedNodeGetsTheOtherAddresses(t *testing.T) {
	withPort(t, func(c *fakeCluster) {
		c.shards.Nodes = []shardmap.Node{{Addr: "10.0.0.4:7", State: shardmap.NodeDown}}
		c.locked(func() { c.nodes = []string{"10.0.0.2:1", "10.0.0.1:5", "10.0.0.3:1"} })
		time.Sleep(knownAddrsEvery + time.Second)
		c.locked(func() { c.nodes = []string{"10.0.0.2:1", "10.0.0.3:1"} })
		time.Sleep(time.Minute)
		// Restart the server.
		o := c.server.options
		c.server.Close(c.Context())
		o.Listener = admitrpc.NewBranch(c.Context(), o.Listener.Addr())
		c.server = Serve(o)
		for dialed, want := range map[string]string{
			"10.0.0.1:5": "10.0.0.1:5 10.0.0.2:1 10.0.0.3:1",
			// This node failed before the responding node joined.
			"10.0.0.4:1": "10.0.0.2:1 10.0.0.3:1 10.0.0.4:1",
			"10.0.0.2:1": "10.0.0.2:1 10.0.0.3:1",
			// This address is a load balancer.
			"10.9.9.9:1": "10.9.9.9:1",
		} {
			ctx := metadata.NewIncomingContext(c.Context(), metadata.Pairs(authorityHeader, dialed))
			a, err := (&clusterService{s: c.server}).MemberList(ctx, new(pb.MemberListRequest))
			if err != nil {
				c.Fatal(err)
			}
			urls := slices.Sorted(slices.Values(a.Members[0].ClientURLs))
			if got := strings.ReplaceAll(strings.Join(urls, " "), "http://", ""); got != want {
				c.Errorf("a client that calls %s is told %s, want %s", dialed, got, want)
			}
		}
	})
}

func TestTheOldestKnownAddressesAreForgotten(t *testing.T) {
	r := &knownAddrs{seen: map[string]time.Time{"old:1": {}}}
	var liveAddrs []string
	for i := range knownAddrsMax {
		liveAddrs = append(liveAddrs, fmt.Sprint("new:", i))
	}
	r.record(liveAddrs)
	if addrs := r.formerAddrs(liveAddrs, nil); len(addrs) != knownAddrsMax || slices.Contains(addrs, "old:1") {
		t.Errorf("the knownAddrs has %d addresses; want knownAddrsMax, without the oldest", len(addrs))
	}
}

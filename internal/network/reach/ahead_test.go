package reach

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/credentials/insecure"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

func TestOnlyAFarClientConnectsAhead(t *testing.T) {
	for delay, wantConns := range map[time.Duration]int{memnet.Latency: 1, farDialTime: 1 + serversMax} {
		bubble.Test(t, func(t *testing.T) {
			network := memnet.New()
			var servers []string
			for i := range 6 {
				ip := fmt.Sprint("10.0.0.", i+1)
				fakeNode{ip: ip, cluster: "ours"}.serve(t, network)
				network.SetDelay(clientIP, ip, delay)
				servers = append(servers, ip+":7000")
			}
			c := New(Options{Servers: servers, Credentials: insecure.NewCredentials(), Ahead: "calls"})
			c.network.open = network.Host(clientIP).DialContext
			defer c.Close()
			first := c.Conn(Target{Addr: servers[0]}, "maps", nil)
			defer first.Close()
			if _, err := call(t, first, 1); err != nil {
				t.Fatal(err)
			}
			time.Sleep(aheadTime / 2)
			conns := 0
			for _, server := range servers {
				conns += network.ConnectionCount(server)
			}
			if conns != wantConns {
				t.Errorf("%d connections with a delay of %v, want %d", conns, delay, wantConns)
			}

			other := c.Conn(Target{Addr: servers[0], ClusterID: "ours", Node: 2}, "calls", nil)
			defer other.Close()
			if _, err := call(t, other, 1); err == nil {
				t.Error("a call for node 2 has reached node 1")
			}
			time.Sleep(aheadTime)
			for _, server := range servers {
				if c.spare(spareKey{Target{Addr: server}, "calls"}) != nil {
					t.Errorf("the unused connection to %s is still open", server)
				}
			}
		})
	}
}

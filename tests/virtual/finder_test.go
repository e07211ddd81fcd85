package virtual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// switchMax is how soon Sentinel clients must learn of a new master: "+switch-master after half a second" in
// docs/reference/redis.md, How failover works. It adds the 50 ms between a node's checks of its peers, and the latency
// of the message.
const switchMax = 550*time.Millisecond + 2*memnet.Latency

// TestAClusterClientGoesOn checks that the cluster client of go-redis continues when one of its nodes is killed.
// The docs promise "within seconds" for clients of the finder port. The test uses the general limit for a failover.
//
// The test sets DialerRetries to 1. By default the client dials a dead node five times with pauses of 100 ms,
// whatever the cluster does, and a failover then takes 1.6 to 2.5 s.
func TestAClusterClientGoesOn(t *testing.T) {
	runScenario(t, killedLeader, "key:0", func(s *scenario) {
		s.waitAdvertised()
		r := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{s.FinderAddr(0), s.FinderAddr(1), s.FinderAddr(2)}, Dialer: s.Dial, DialerRetries: 1,
			MaintNotificationsConfig: goredis.NoMaintenanceNotifications()})
		defer r.Close()
		set := func(key string) error { return r.Set(s.t.Context(), key, 1, 0).Err() }
		s.writeAll(set)
		s.scheduleFault(0)
		s.beginFault()
		s.writeAll(set).checkAtMost(s.t, failoverMax)
	})
}

// TestASentinelClientGoesOn kills or unplugs the master of a Sentinel client. The client must learn of the new master
// from another node, and write there.
//
// The test uses a raw connection. The Sentinel client of go-redis holds a mutex while it waits for the network, and
// virtual time cannot advance while a goroutine waits for a mutex.
func TestASentinelClientGoesOn(t *testing.T) {
	t.Parallel()
	for _, f := range []fault{killedLeader, unpluggedLeader} {
		t.Run(f.name, func(t *testing.T) {
			runScenario(t, f, "", func(s *scenario) {
				s.waitAdvertised()
				s.victim = s.masterReportedBy(0)
				listener := s.finderConn(s.survivors()[0])
				s.mustDo(listener, "SUBSCRIBE +switch-master")
				s.scheduleFault(0)
				s.beginFault()
				message, err := listener.receive(recoveryMax)
				if err != nil {
					s.t.Fatal(err)
				}
				var switchTime maxDuration
				switchTime.record(time.Since(s.faultAt), "until +switch-master")
				if f.name == unpluggedLeader.name {
					switchTime.checkAtMost(s.t, switchMax)
				} else if waited := time.Since(s.faultAt); waited < time.Second || waited > time.Second+switchMax {
					s.t.Errorf("+switch-master has come after %v, want it just after clients have had a second to reconnect", waited)
				}

				text := message.([]any)[2].(string) // name, old host and port, new host and port
				words := strings.Fields(text)
				master := s.nodeWithAddr(words[3], words[4])
				if s.nodeWithAddr(words[1], words[2]) != s.victim || master == s.victim || master != s.masterReportedBy(listener.node) {
					s.t.Fatalf("the master %s is gone, and %v sends %q, want a switch from it to a surviving node", s.RESP(s.victim), listener, text)
				}
				c := connTo(s.Cluster, master)
				s.writeAll(func(key string) error { _, err := c.do("SET", key, 1); return err }).checkAtMost(s.t, failoverMax)
			})
		})
	}
}

// writeAll writes 18 keys in turn, 10 ms apart, until each has been written. It returns the time since the fault
// began.
func (s *scenario) writeAll(set func(key string) error) *maxDuration {
	const keys = 18
	for k, written, began := 0, make(map[int]bool), time.Now(); len(written) < keys; k = (k + 1) % keys {
		time.Sleep(10 * time.Millisecond)
		if err := set(fmt.Sprint("key:", k)); err == nil {
			written[k] = true
		} else if time.Since(began) > recoveryMax {
			s.t.Fatal(err)
		}
	}
	return &maxDuration{longest: time.Since(s.faultAt), description: "until all keys were written again"}
}

// finderConn returns a connection to a node's finder port, which serves Sentinel and cluster clients.
func (s *scenario) finderConn(node int) *conn {
	return &conn{cluster: s.Cluster, node: node, usesFinderPort: true}
}

// waitAdvertised waits until every node advertises all nodes to clients.
func (s *scenario) waitAdvertised() {
	for i := range nodes {
		c := s.finderConn(i)
		wait.For(s.t, "all nodes take clients", func() bool { return len(s.mustDo(c, "CLUSTER SHARDS").([]any)) == nodes })
	}
}

// masterReportedBy returns the master that node reports to Sentinel clients.
func (s *scenario) masterReportedBy(node int) int {
	addr := s.mustDo(s.finderConn(node), "SENTINEL get-master-addr-by-name mymaster").([]any)
	return s.nodeWithAddr(addr[0], addr[1])
}

func (s *scenario) nodeWithAddr(host, port any) int {
	return slices.IndexFunc([]int{0, 1, 2}, func(i int) bool { return s.RESP(i) == fmt.Sprint(host, ":", port) })
}

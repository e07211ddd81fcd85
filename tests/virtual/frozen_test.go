package virtual

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

// TestALaggingFollowerServesNoReadAfterAFreeze reads at a follower that learns of a freeze only while it waits for the
// read index. The read must be refused.
func TestALaggingFollowerServesNoReadAfterAFreeze(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 1, Groups: 1})
		_, group := c.Locate("key")
		leader, id := c.Leader(group), c.Map().GetClusterId()
		follower := (leader + 1) % 3
		if follower == c.Leader(1) { // avoid the config group's leader, or the freeze's event would wait for the slow link
			follower = (leader + 2) % 3
		}
		c.Net.SetDelay(c.Nodes[leader].Host, c.Nodes[follower].Host, 100*time.Millisecond)
		_, err := flotillav1.NewBackupClient(c.Conn(leader)).Close(t.Context(),
			&flotillav1.CloseRequest{ClusterId: id, Group: group, Backup: "freeze", Reason: flotillav1.Closure_FREEZE})
		mustSucceed(t, err)
		get := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("key")}}}
		r, err := flotillav1.NewKVClient(c.Conn(follower)).Do(t.Context(),
			&flotillav1.Request{Group: group, Follower: true, Ops: []*flotillav1.Op{get}})
		if !strings.Contains(r.GetMessage(), "frozen") {
			t.Errorf("the follower responded with %v (error %v), want a message that says \"frozen\"", r, err)
		}
	})
}

// TestAFrozenClusterLetsNobodyWait checks that a freeze ends all subscriptions and blocking commands, and that
// /servingz reports it to load balancers. One of the two nodes has no shards.
func TestAFrozenClusterLetsNobodyWait(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		c.Bootstrap(2, cluster.Shape{Shards: 1, Groups: 1, Replicas: 1})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		checkProbes := func(wantServing int) {
			t.Helper()
			for i := range c.Nodes {
				readyStatus, _ := c.HTTPGet(i, "/readyz")
				if got, body := c.HTTPGet(i, "/servingz"); got != wantServing || readyStatus != http.StatusOK {
					t.Errorf("node %d: /readyz answers %d, and /servingz %d (%s); want 200 and %d", i, readyStatus, got, body, wantServing)
				}
			}
		}
		checkProbes(http.StatusOK)
		var waitingClients []*conn
		var streamEnds []func() error
		for i := range c.Nodes {
			for _, args := range [][]any{{"SUBSCRIBE", "news"}, {"PSUBSCRIBE", "*"}, {"BLPOP", "jobs", 0}, {"XREAD", "BLOCK", 0, "STREAMS", "s", "$"}} {
				client := connTo(c, i)
				defer client.close()
				mustSucceed(t, client.send(args...))
				waitingClients = append(waitingClients, client)
			}
			messages, err := flotillav1.NewChannelsClient(c.Conn(i)).Subscribe(ctx, &flotillav1.SubscribeRequest{Channels: [][]byte{[]byte("news")}})
			mustSucceed(t, err)
			events, err := pb.NewWatchClient(c.ConnWithTLS(c.Etcd(i), nil)).Watch(ctx)
			mustSucceed(t, err)
			streamEnds = append(streamEnds, func() error { return streamError(messages.Recv) }, func() error { return streamError(events.Recv) })
		}
		time.Sleep(time.Second)

		mustSucceed(t, standby.Freeze(ctx, backupNodes{c}))
		checkProbes(http.StatusServiceUnavailable)
		for n, client := range waitingClients {
			var err error
			for err == nil || errors.As(err, new(refusal)) {
				_, err = client.receive(3 * time.Second)
			}
			if !errors.Is(err, io.EOF) {
				t.Errorf("client %d has not been disconnected: %v", n, err)
			}
		}
		for i := range c.Nodes {
			for _, args := range [][]any{{"SUBSCRIBE", "news"}, {"PUBLISH", "news", "v"}} {
				_, err := connTo(c, i).do(args...)
				failsWith(t, err, "NOTAPPLIED the cluster is frozen")
			}
		}
		_, err := connTo(c, 0).do("BLPOP", "jobs", 0)
		failsWith(t, err, "NOTAPPLIED the cluster is frozen")
		for _, end := range streamEnds {
			failsWith(t, end(), "frozen")
		}

		mustSucceed(t, standby.Thaw(ctx, backupNodes{c}, standby.ThawOptions{}))
		checkProbes(http.StatusOK)
		time.Sleep(3 * time.Second)
		for i := range c.Nodes {
			_, err := connTo(c, i).do("SUBSCRIBE", "news")
			mustSucceed(t, err)
		}
	})
}

// streamError returns the error with which a stream ends.
func streamError[T any](receive func() (T, error)) (err error) {
	for err == nil {
		_, err = receive()
	}
	return err
}

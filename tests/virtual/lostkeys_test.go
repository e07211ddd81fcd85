package virtual

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// port writes and reads keys through one protocol. Each key gets its coldValue.
type port struct {
	put func(ctx context.Context, key string) error
	get func(ctx context.Context, key string) ([]byte, error)
}

func portsOf(c *nodetest.Cluster) map[string]port {
	kv, etcd := c.Client(), pb.NewKVClient(c.ConnWithTLS(c.Etcd(0), nil))
	put := func(ctx context.Context, key string) error {
		_, err := kv.Put(ctx, key, coldValue(key))
		return err
	}
	return map[string]port{
		"go": {put, func(ctx context.Context, key string) ([]byte, error) {
			item, err := kv.Get(ctx, key)
			return item.Value, err
		}},
		"redis": {put, func(_ context.Context, key string) ([]byte, error) {
			conn := connTo(c, 0)
			defer conn.close()
			value, err := conn.do("GET", key)
			return fmt.Appendf(nil, "%s", value), err
		}},
		"etcd": {func(ctx context.Context, key string) error {
			_, err := etcd.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: coldValue(key)})
			return err
		}, func(ctx context.Context, key string) ([]byte, error) {
			r, err := etcd.Range(ctx, &pb.RangeRequest{Key: []byte(key)})
			if len(r.GetKvs()) == 0 {
				return nil, err
			}
			return r.Kvs[0].Value, err
		}},
	}
}

// TestOnlyKeysWithoutAGoodCopyFail stores rows for each port in one group. It damages one row on all replicas, and a
// different nearby row on each. Only the row without a good copy may fail.
func TestOnlyKeysWithoutAGoodCopyFail(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		nodes.Adjust = func(i int, o *node.Options) { o.EtcdListen = nodes.Etcd(i) }
		nodes.Bootstrap(3, cluster.Shape{Shards: 1, Groups: 1})
		c := tamperedCluster{nodes, t}
		c.SetSetting("verify-every", "off")
		const rows, lostRow = 9, 5
		for name, p := range portsOf(nodes) {
			for row := range rows {
				if err := p.put(t.Context(), fmt.Sprintf("%s%02d", name, row)); err != nil {
					t.Fatal(err)
				}
			}
		}
		c.Settle()
		for node := range 3 {
			for name := range portsOf(nodes) {
				for _, row := range []int{lostRow + []int{-1, 1, -2}[node], lostRow} {
					c.stopAndFlip(node, string(coldValue(fmt.Sprintf("%s%02d", name, row))[1000:1016]))
				}
			}
		}
		for node := range 3 {
			c.Start(node)
		}
		for node := range 3 {
			c.WaitReady(node)
		}
		var readers sync.WaitGroup
		for name, p := range portsOf(nodes) {
			for row := lostRow - 2; row <= lostRow+1; row++ {
				readers.Go(func() {
					key := fmt.Sprintf("%s%02d", name, row)
					ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
					defer cancel()
					value, err := p.get(ctx, key)
					lacksDamageError := row == lostRow && !strings.Contains(fmt.Sprint(err), "data is damaged")
					hasWrongValue := row != lostRow && !bytes.Equal(value, coldValue(key))
					if lacksDamageError || hasWrongValue {
						t.Errorf("a read of %s returned %d bytes (error %v); want a damage error for the lost row, and the value for all others", key, len(value), err)
					}
				})
			}
		}
		readers.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Client().Append(ctx, "go05", []byte("more")); !errors.Is(err, client.ErrDamaged) {
			t.Errorf("a write to a lost key returned %v, want ErrDamaged", err)
		}
		c.put("go00", "new")
		c.wantValue("go00", "new")
	})
}

// recoverGroup recovers a group from its replica on the node with the ID nodeID, or from the best replica if nodeID is 0.
func (c tamperedCluster) recoverGroup(group, nodeID uint64) error {
	order := &flotillav1.ChangeClusterRequest_RecoverGroup{RecoverGroup: &flotillav1.RecoverGroup{Group: group, Node: nodeID}}
	_, err := c.ClusterClient(0).ChangeCluster(c.t.Context(), &flotillav1.ChangeClusterRequest{Change: order})
	return err
}

func TestAGroupRecoversFromItsLastDamagedReplica(t *testing.T) {
	t.Parallel()
	for _, unreadable := range []bool{false, true} {
		nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
			nodes.Bootstrap(1, cluster.Shape{Shards: 1, Groups: 1, Replicas: 1})
			c := tamperedCluster{nodes, t}
			for _, key := range strings.Fields("a b c d e f g") {
				c.put(key, string(coldValue(key)))
			}
			if unreadable {
				c.stopAndFlip(0, string(coldValue("d")[1000:1016]))
			} else {
				c.stopAndEdit(0, 2 /* group */, (*statestore.Replica).MarkDifferent)
			}
			c.Start(0)
			kv := c.Client()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			if _, err := kv.Get(ctx, "d"); !errors.Is(err, client.ErrDamaged) {
				t.Fatalf("a read of the damaged key returned %v, want ErrDamaged", err)
			}
			if leader := c.Status().Groups[1].LeaderNode; !unreadable && leader != 0 {
				t.Errorf("the status names node %d as leader, want none, because its replica is halted", leader)
			}
			if err := c.recoverGroup(2 /* group */, 0 /* nodeID */); !strings.Contains(fmt.Sprint(err), "--from") {
				t.Fatalf("a recovery without a node returned %v, want the advice --from", err)
			}
			if err := c.recoverGroup(2 /* group */, c.ID(0)); err != nil {
				t.Fatal(err)
			}
			wait.For(t, "an undamaged replica", func() bool { return c.Metric(0, "flotilla_replicas_damaged") == 0 })
			c.wantValue("b", string(coldValue("b")))
			c.wantValue("f", string(coldValue("f")))
			c.put("d", "new")
			c.wantValue("d", "new")
		})
	}
}

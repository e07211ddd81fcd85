package node

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/flotilla-kv/flotilla/internal/etcd/lockpb"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestAnEtcdThatFillsUpGetsAWarningWithARemedy lets a client overwrite one key without ever compacting.
func TestAnEtcdThatFillsUpGetsAWarningWithARemedy(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.etcdCluster(3, nil)
		leader := cl.LeaderOf(store.Key("a"))
		c := newEtcd(t, nodes[(leader+1)%len(nodes)], "a", store.Settings{MaxBytes: 1 << 20})
		warnings := func() []report.Concern {
			time.Sleep(time.Second)
			return report.Judge(cl.Status(), time.Now()).ConcernsOfKind(concern.EtcdNearlyFull)
		}
		q := &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 10<<10)}
		for range 85 {
			succeed(c.Put(c.ctx, q))(t)
		}
		cl.WaitForConcern(concern.EtcdNearlyFull, report.Warning)
		for err := error(nil); !errors.Is(err, rpctypes.ErrGRPCNoSpace) && c.ctx.Err() == nil; {
			_, err = c.Put(c.ctx, q)
		}

		// A new leader knows of the etcd, although nobody calls it.
		nodes[leader].HandOver(c.ctx)
		wait.For(t, "another node leads", func() bool { return cl.LeaderOf(store.Key("a")) != leader })
		wait.For(t, "the warning has the remedy", func() bool {
			w := warnings()
			return len(w) == 1 && w[0].Level == report.Warning && strings.Contains(w[0].Text, "flotilla etcd set a --keep-revisions N")
		})

		succeed(virtual.Call(c.ctx, c.direct, store.Configure, &store.Settings{KeepRevisions: 20}))(t)
		w := c.watch(allKeysFrom(0))
		for range 300 {
			revision := succeed(c.Put(c.ctx, q))(t).Header.Revision
			if r := w.next(); len(r.Events) != 1 || r.Events[0].Kv.ModRevision != revision {
				t.Fatalf("the watcher got %.200v, want revision %d", r, revision)
			}
		}
		wait.For(t, "the warning ends", func() bool { return len(warnings()) == 0 })
	})
}

func TestEtcdSettings(t *testing.T) {
	eachWithEtcdNode(t, map[string]func(*testing.T, testNode){"slow read": testEtcdSlowReadOutlastsCompactions,
		"transactions": testEtcdLargeTransaction, "locks": testEtcdLocksWithTheSmallestTransactions})
}

func testEtcdLocksWithTheSmallestTransactions(t *testing.T, n testNode) {
	c := newEtcd(t, n, "a", store.Settings{MaxTxnOps: store.TxnOpsMin})
	if err := c.conn.Invoke(c.ctx, "/v3lockpb.Lock/Lock", &lockpb.Claim{Name: []byte("l")}, new(lockpb.Locked)); err != nil {
		t.Error(err)
	}
}

// testEtcdSlowReadOutlastsCompactions reads as an export does, while another client writes.
func testEtcdSlowReadOutlastsCompactions(t *testing.T, n testNode) {
	c := newEtcd(t, n, "a", store.Settings{KeepRevisions: 1})
	for i := range 12 {
		c.put(fmt.Sprint(i), strings.Repeat("x", 1<<20))
	}
	began, pause := time.Now(), 4*time.Second
	err := c.direct.EachPage(c.ctx, virtual.RangeAll(0), func(page *pb.RangeResponse) error {
		for range 3 {
			c.put("busy", "")
		}
		time.Sleep(pause)
		pause = 15 * time.Second
		return nil
	})
	if took := time.Since(began); err != nil || took < store.HoldMs*time.Millisecond+2*pause {
		t.Fatalf("the read has ended after %v with %v, want it to outlast a hold", took, err)
	}
	time.Sleep(store.HoldMs * time.Millisecond)
	wait.For(t, "the idle etcd compacts itself", func() bool {
		time.Sleep(time.Second)
		info := succeed(c.direct.Describe(t.Context()))(t)
		return info.Compacted == info.Revision-1
	})
}

// testEtcdLargeTransaction writes many keys if none has changed, as a file system does to copy a directory.
func testEtcdLargeTransaction(t *testing.T, n testNode) {
	const keys = 10_000
	c, q := newEtcd(t, n, "a", store.Settings{}), new(pb.TxnRequest)
	for i := range keys {
		key := fmt.Append(nil, "file", i)
		q.Compare = append(q.Compare, &pb.Compare{Key: key, Target: pb.Compare_MOD})
		q.Success = append(q.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key}}})
	}
	if _, err := c.Txn(c.ctx, q); !errors.Is(err, rpctypes.ErrGRPCTooManyOps) {
		t.Errorf("by default: got %v, want too many operations", err)
	}
	succeed(virtual.Call(c.ctx, c.direct, store.Configure, &store.Settings{MaxTxnOps: keys}))(t)
	if a := succeed(c.Txn(c.ctx, q))(t); !a.Succeeded || len(a.Responses) != keys {
		t.Errorf("got %d responses, want %d", len(a.Responses), keys)
	}
}

package s3

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// oneNode adapts a cluster of one node to the interface that package backup needs.
type oneNode struct{ c *nodetest.Cluster }

func bootstrapOneNode(t *testing.T, shape cluster.Shape) oneNode {
	c := nodetest.OnLoopback(t)
	c.Bootstrap(1, shape)
	return oneNode{c}
}

func (n oneNode) Conn(string) (grpc.ClientConnInterface, error) { return n.c.Conn(0), nil }

func (n oneNode) Map(ctx context.Context) (*shardmap.Map, error) {
	m, err := flotillav1.NewClusterClient(n.c.Conn(0)).GetMap(ctx, new(flotillav1.GetMapRequest))
	if err != nil {
		return nil, err
	}
	return mapcodec.Decode(m)
}

// inBackground runs a function until stop is called, or the test ends.
func inBackground(t *testing.T, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := run(ctx); ctx.Err() == nil {
			t.Log("ended: ", err)
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// TestAStandbyFollowsThroughABucket lets a primary cluster archive its changes to a bucket, from
// which a follower copies them to a standby cluster. It cuts each side's link to the bucket, and
// restarts the follower and the archive, in turn. In the end, the standby must have all
// acknowledged transactions.
func TestAStandbyFollowsThroughABucket(t *testing.T) {
	eachServer(t, func(t *testing.T, primaryLink *proxy) {
		standbyLink := newProxy(t, primaryLink.upstream.DialContext) // the link from the standby's region
		standbyLink.bucket = primaryLink.bucket
		primary := bootstrapOneNode(t, cluster.Shape{Shards: 8, Groups: 3})
		standbyNode := bootstrapOneNode(t, cluster.Shape{Shards: 2, Groups: 2})
		startArchive := func() (stop func()) {
			repo := createRepository(t, primaryLink, "")
			a := &backup.Archive{Cluster: primary, Repository: repo, Interval: time.Second, OnStall: func(error, time.Duration) {},
				Save:      func(ctx context.Context, r *backup.Record) error { return backup.Save(ctx, repo, r) },
				AfterSave: func(context.Context, *backup.Record) error { return nil },
			}
			stop = inBackground(t, a.Run)
			wait.For(t, "the archive has begun", func() bool { return backup.IsOwner(t.Context(), primary, repo) })
			return stop
		}
		newFollower := func() *standby.Follower {
			return &standby.Follower{Repository: createRepository(t, standbyLink, ""), Standby: standbyNode, TempDir: t.TempDir(),
				Logf: t.Logf}
		}
		stopArchive := startArchive()
		stopFollower := inBackground(t, newFollower().Run)

		const counters = 8
		var acknowledged atomic.Int64
		kv := primary.c.Client()
		stopWriting := inBackground(t, func(ctx context.Context) error {
			for ticks := time.Tick(10 * time.Millisecond); ctx.Err() == nil; acknowledged.Add(1) {
				<-ticks
				var ops []client.Op
				for i := range counters {
					ops = append(ops, client.IncrOp(fmt.Sprint("counter", i), 1))
				}
				if _, err := kv.Txn().Then(ops...).Commit(t.Context()); err != nil {
					return err
				}
			}
			return nil
		})
		cutLink := func(p *proxy) {
			p.set(func() { p.decide = func(*http.Request) fault { return faultDisconnect } })
			began := time.Now().UnixMilli()
			wait.For(t, "the follower reports that it lacks some records", func() bool {
				closure, _ := backup.FirstClosedState(t.Context(), standbyNode)
				return closure.GetReported()-max(began, closure.GetReached()) > 3*time.Second.Milliseconds()
			})
			p.set(func() { p.decide = nil })
		}
		for _, injectFault := range []func(){
			func() {},
			func() { cutLink(standbyLink) },
			func() { cutLink(primaryLink) },
			func() { stopFollower(); stopFollower = inBackground(t, newFollower().Run) },
			func() { stopArchive(); stopArchive = startArchive() },
			func() { standbyLink.set(func() { standbyLink.faultPercent = 20 }) }, // this fault stays until the end
		} {
			injectFault()
			healedAt := time.Now().UnixMilli()
			wait.For(t, "the standby has caught up", func() bool {
				closure, _ := backup.FirstClosedState(t.Context(), standbyNode)
				return closure.GetReached() > healedAt && closure.GetUntil() > 1
			})
		}
		stopWriting()
		if err := standby.Freeze(t.Context(), primary); err != nil {
			t.Fatal(err)
		}
		archiveLocation := backup.Location{Name: location(standbyLink, standbyLink.bucket, ""), Options: repository.Options{Key: bytes.Repeat([]byte("k"), 32)}}
		if r, err := newFollower().TakeOver(t.Context(), standby.TakeOverOptions{Archive: archiveLocation}); err != nil || !r.Last.Frozen {
			t.Fatalf("TakeOver returned %v and error %v, want it to end with the record of the frozen primary", r, err)
		}
		for i := range counters {
			item, err := standbyNode.c.Client().Get(t.Context(), fmt.Sprint("counter", i))
			if string(item.Value) != strconv.FormatInt(acknowledged.Load(), 10) {
				t.Errorf("counter %d is %s, want %d: %v", i, item.Value, acknowledged.Load(), err)
			}
		}
	})
}

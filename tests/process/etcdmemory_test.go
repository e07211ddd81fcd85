//go:build process && long

package process

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestEtcdLargeRequestsFitInMemory: eight clients at once ask an etcd of 300 MB for all that they can. Each gets its
// answer or a refusal, and the node stays below 2 GiB. Then all keys are deleted under the eyes of watchers.
func TestEtcdLargeRequestsFitInMemory(t *testing.T) {
	const keys, size, clients = 3000, 100_000, 8
	t.Setenv("GOGC", "") // the node has its defaults
	t.Setenv("GOMEMLIMIT", "")
	d, _ := startEtcdDev(t, cluster.Shape{})
	conn := d.ConnAs(d.Etcd(0), nil, grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	ctx, kv := t.Context(), pb.NewKVClient(conn)
	for i := range keys {
		q := &pb.PutRequest{Key: fmt.Appendf(nil, "k%04d", i), Value: make([]byte, size)}
		if _, err := kv.Put(ctx, q); err != nil {
			t.Fatal(err)
		}
	}
	// peak returns the most memory that the node has had during a call.
	peak := func(call func()) (most int64) {
		done := make(chan struct{})
		go func() { defer close(done); call() }()
		for {
			select {
			case <-done:
				return most
			case <-time.After(10 * time.Millisecond):
				most = max(most, rssOf(t, d.Process(0)))
			}
		}
	}
	list := func(change func(*pb.RangeRequest)) func() error {
		q := virtual.All(0)
		change(q)
		return func() error { _, err := kv.Range(ctx, q); return err }
	}
	asJSON := func(limit int) func() error {
		return func() error {
			q := fmt.Sprintf(`{"key":"AA==","range_end":"AA==","limit":%d}`, limit)
			r, err := http.Post("http://"+d.Etcd(0)+"/v3/kv/range", "application/json", strings.NewReader(q))
			if err != nil {
				return err
			}
			defer r.Body.Close()
			if _, err = io.Copy(io.Discard, r.Body); r.StatusCode != http.StatusOK {
				return errors.New(r.Status)
			}
			return err
		}
	}
	const backwards = pb.RangeRequest_DESCEND
	all := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: virtual.All(0)}}
	everything := &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true}
	for _, c := range []struct {
		name     string
		call     func() error
		answered bool // at least one
	}{
		{"all keys", list(func(*pb.RangeRequest) {}), false},
		{"200 MB of them", list(func(q *pb.RangeRequest) { q.Limit = 2000 }), true},
		{"80 MB as JSON", asJSON(800), true},
		{"200 MB as JSON", asJSON(2000), false},
		{"45 MB backwards", list(func(q *pb.RangeRequest) { q.Limit, q.SortOrder = 450, backwards }), true},
		{"by value", list(func(q *pb.RangeRequest) { q.SortTarget = pb.RangeRequest_VALUE }), false},
		{"in a transaction", func() error {
			_, err := kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{all, all}})
			return err
		}, false},
		{"a deletion with values", func() error { _, err := kv.DeleteRange(ctx, everything); return err }, false},
	} {
		var errs [clients]error
		most := peak(func() {
			var calls sync.WaitGroup
			for i := range errs {
				calls.Go(func() { errs[i] = c.call() })
			}
			calls.Wait()
		})
		outcomes := make(map[codes.Code]int)
		for _, err := range errs {
			outcomes[status.Code(err)]++
		}
		t.Logf("%s: %d MiB, %v", c.name, most>>20, outcomes)
		if most > 2<<30 || c.answered && outcomes[codes.OK] == 0 {
			t.Errorf("%s: the node had %d MiB: %v", c.name, most>>20, errs)
		}
	}

	watch := func(q *pb.WatchCreateRequest) pb.Watch_WatchClient {
		w, err := pb.NewWatchClient(conn).Watch(ctx)
		if err == nil {
			w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}})
			_, err = w.Recv() // also tells why Send has failed
		}
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	wait.NoError(t, func() error { // it waits behind deletions whose callers have given up
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("other")})
		return err
	})
	const allocated = "go_memstats_alloc_bytes_total"
	other, before := watch(&pb.WatchCreateRequest{Key: []byte("other"), PrevKv: true}), d.Metric(0, allocated)
	everything.PrevKv = false
	deleted, err := kv.DeleteRange(ctx, everything)
	if err == nil {
		_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("other")})
	}
	if err == nil {
		_, err = other.Recv()
	}
	took := int(d.Metric(0, allocated)-before) >> 20
	if t.Logf("the deletion with a watcher on another key has allocated %d MiB", took); err != nil || took > 100 {
		t.Fatalf("%d MiB, %v", took, err)
	}
	var watchers sync.WaitGroup
	for range clients {
		w := watch(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"),
			StartRevision: deleted.Header.Revision, PrevKv: true, Fragment: true})
		watchers.Go(func() {
			for told := 0; told < keys; {
				a, err := w.Recv()
				if told += len(a.GetEvents()); err != nil || a.Canceled || a.Fragment != (told < keys) {
					t.Errorf("after %d events: %v, canceled %v", told, err, a.GetCanceled())
					return
				}
			}
		})
	}
	most := peak(watchers.Wait)
	if t.Logf("watchers of all old values: %d MiB", most>>20); most > 2<<30 {
		t.Fail()
	}
}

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
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestEtcdLargeRequestsFitInMemory has eight clients send the largest possible requests to an etcd of 300 MB at once.
// Each must get a response or a refusal, and the node must stay within its --memory of 2 GiB. The test then deletes all
// keys while watchers are open.
func TestEtcdLargeRequestsFitInMemory(t *testing.T) {
	const keys, size, clients = 3000, 100_000, 8
	t.Setenv("GOGC", "") // run the node with its default GC settings
	t.Setenv("GOMEMLIMIT", "")
	d := processes.NewDev(t, 1, cluster.Shape{})
	d.Adjust = func(i int, line []string) []string { return append(withEtcdPort(d)(i, line), "--memory=2GiB") }
	d.Bootstrap(1, cluster.Shape{})
	conn := d.ConnWithTLS(d.Etcd(0), nil, grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	ctx, kv := t.Context(), pb.NewKVClient(conn)
	for i := range keys {
		q := &pb.PutRequest{Key: fmt.Appendf(nil, "k%04d", i), Value: make([]byte, size)}
		if _, err := kv.Put(ctx, q); err != nil {
			t.Fatal(err)
		}
	}
	// peakMemory returns the node's peak memory usage while the function call runs.
	peakMemory := func(call func()) (rssMax int64) {
		done := make(chan struct{})
		go func() { defer close(done); call() }()
		for {
			select {
			case <-done:
				return rssMax
			case <-time.After(10 * time.Millisecond):
				rssMax = max(rssMax, rssOf(t, d.Process(0)))
			}
		}
	}
	rangeCall := func(change func(*pb.RangeRequest)) func() error {
		q := virtual.RangeAll(0)
		change(q)
		return func() error { _, err := kv.Range(ctx, q); return err }
	}
	jsonRangeCall := func(limit int) func() error {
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
	const mustSucceed, mayFail = true, false
	readAll := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: virtual.RangeAll(0)}}
	deleteAll := &pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true}
	for _, c := range []struct {
		name string
		call func() error
		// mustSucceed is true if at least one client must succeed.
		mustSucceed bool
	}{
		{"all keys", rangeCall(func(*pb.RangeRequest) {}), mayFail},
		{"200 MB of them", rangeCall(func(q *pb.RangeRequest) { q.Limit = 2000 }), mustSucceed},
		{"80 MB as JSON", jsonRangeCall(800), mustSucceed},
		{"200 MB as JSON", jsonRangeCall(2000), mayFail},
		{"45 MB backwards", rangeCall(func(q *pb.RangeRequest) { q.Limit, q.SortOrder = 450, backwards }), mustSucceed},
		{"by value", rangeCall(func(q *pb.RangeRequest) { q.SortTarget = pb.RangeRequest_VALUE }), mayFail},
		{"in a transaction", func() error {
			_, err := kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{readAll, readAll}})
			return err
		}, mayFail},
		{"a deletion with values", func() error { _, err := kv.DeleteRange(ctx, deleteAll); return err }, mayFail},
	} {
		var errs [clients]error
		rssMax := peakMemory(func() {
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
		t.Logf("%s: %d MiB, %v", c.name, rssMax>>20, outcomes)
		neverSucceeded := c.mustSucceed && outcomes[codes.OK] == 0
		if rssMax > 2<<30 || neverSucceeded {
			t.Errorf("%s: the node had %d MiB: %v", c.name, rssMax>>20, errs)
		}
	}

	watch := func(q *pb.WatchCreateRequest) pb.Watch_WatchClient {
		w, err := pb.NewWatchClient(conn).Watch(ctx)
		if err == nil {
			w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}})
			_, err = w.Recv() // also reports an error of Send
		}
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	// This put may have to wait behind deletions whose callers have given up.
	wait.NoError(t, func() error {
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("other")})
		return err
	})
	const allocatedMetric = "go_memstats_alloc_bytes_total"
	otherWatch, allocatedBefore := watch(&pb.WatchCreateRequest{Key: []byte("other"), PrevKv: true}), d.Metric(0, allocatedMetric)
	deleteAll.PrevKv = false
	deleted, err := kv.DeleteRange(ctx, deleteAll)
	if err == nil {
		_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("other")})
	}
	if err == nil {
		_, err = otherWatch.Recv()
	}
	allocatedMiB := int(d.Metric(0, allocatedMetric)-allocatedBefore) >> 20
	t.Logf("the deletion with a watcher on another key has allocated %d MiB", allocatedMiB)
	if err != nil || allocatedMiB > 100 {
		t.Fatalf("the deletion allocated %d MiB and returned error %v, want at most 100 MiB", allocatedMiB, err)
	}
	var watchers sync.WaitGroup
	for range clients {
		w := watch(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"),
			StartRevision: deleted.Header.Revision, PrevKv: true, Fragment: true})
		watchers.Go(func() {
			for received := 0; received < keys; {
				response, err := w.Recv()
				received += len(response.GetEvents())
				if err != nil || response.Canceled || response.Fragment != (received < keys) {
					t.Errorf("after %d events: %v, canceled %v", received, err, response.GetCanceled())
					return
				}
			}
		})
	}
	rssMax := peakMemory(watchers.Wait)
	t.Logf("watchers of all old values: %d MiB", rssMax>>20)
	if rssMax > 2<<30 {
		t.Error("the node used more than 2 GiB for the watchers")
	}
}

//go:build process

package upgrade

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// checkLaneOrder sends many calls for one key through a lane of the current client, which is an ordered queue of
// asynchronous calls. The calls must be merged into few requests, take effect in order, and each get their own results.
func (c *mixedCluster) checkLaneOrder() {
	c.t.Helper()
	requestTap := &tap{release: make(chan struct{})}
	kv, err := client.New(client.Options{Servers: c.Servers(), Timeout: wait.Deadline, Dialer: &client.GRPCDialer{
		Credentials: insecure.NewCredentials(),
		Options:     []grpc.DialOption{c.DialOption(), grpc.WithChainStreamInterceptor(requestTap.intercept)},
	}})
	if err != nil {
		c.t.Fatal(err)
	}
	defer kv.Close()
	var pending sync.WaitGroup
	lane, calls := kv.NewLane(), laneCalls()
	responses, errs := make([]*flotillav1.Response, len(calls)), make([]error, len(calls))
	for i, call := range calls {
		pending.Add(1)
		lane.Submit(&flotillav1.Request{Ops: call.ops}, func(r *flotillav1.Response, err error) {
			responses[i], errs[i] = r, err
			pending.Done()
		})
	}
	close(requestTap.release)
	pending.Wait()
	for i, call := range calls {
		var got []laneResult
		for _, r := range responses[i].GetResults() {
			got = append(got, laneResult{r.Status, string(r.Value), r.Number})
		}
		if errs[i] != nil || !slices.Equal(got, call.want) {
			c.t.Fatalf("call %d of the lane, %v: got %+v (%v), want %+v", i, call.ops, got, errs[i], call.want)
		}
	}
	if reads, writes := requestTap.mergedReads.Load(), requestTap.mergedWrites.Load(); reads == 0 || writes == 0 {
		c.t.Errorf("%d requests have merged reads, and %d merged writes, want some of each", reads, writes)
	}
}

// laneCall is a call with at most laneOpsMax operations, and the results that it must get.
type laneCall struct {
	ops  []*flotillav1.Op
	want []laneResult
}

const laneOpsMax = 2

type laneResult struct {
	Status flotillav1.Result_Status
	Value  string
	Number int64
}

// laneCalls returns more writes and more reads than one request can merge. Some of the writes fail, and the last one
// deletes the key.
func laneCalls() (calls []laneCall) {
	key := []byte("{lane}")
	get := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: key}}}
	getAbsent := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte("{lane}absent")}}}
	incr := &flotillav1.Op{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: key, By: 1}}}
	put := func(value any) *flotillav1.Op {
		return &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key, Value: fmt.Append(nil, value)}}}
	}
	add := func(op *flotillav1.Op, want laneResult) {
		calls = append(calls, laneCall{[]*flotillav1.Op{op}, []laneResult{want}})
	}
	for n := int64(0); n < 400; n += 10 {
		add(put("text"), laneResult{})
		add(incr, laneResult{Status: flotillav1.Result_NOT_AN_INTEGER})
		calls = append(calls, laneCall{[]*flotillav1.Op{put(n), incr}, []laneResult{{}, {Number: n + 1}}})
		add(incr, laneResult{Number: n + 2})
	}
	for range 20 {
		add(get, laneResult{Value: "392"})
		add(getAbsent, laneResult{Status: flotillav1.Result_ABSENT})
	}
	add(&flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key}}}, laneResult{})
	add(get, laneResult{Status: flotillav1.Result_ABSENT})
	return calls
}

// tap holds back a client's requests until the channel release is closed, so that its calls queue up. It counts the
// requests that merge several calls.
type tap struct {
	release                   chan struct{}
	mergedReads, mergedWrites atomic.Int64
}

func (t *tap) intercept(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string,
	next grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := next(ctx, desc, conn, method, options...)
	return tappedStream{stream, t}, err
}

type tappedStream struct {
	grpc.ClientStream
	*tap
}

func (s tappedStream) SendMsg(message any) error {
	batch, _ := message.(*flotillav1.BatchRequest)
	for _, q := range batch.GetRequests() {
		<-s.release
		framedCalls := 0 // From feature level 4 on, merged calls are in the request's Frame instead of its Ops.
		for range frame.Commands(q.Frame) {
			framedCalls++
		}
		switch {
		case len(q.Ops) <= laneOpsMax && framedCalls <= 1:
		case q.Session == nil:
			s.mergedReads.Add(1)
		default:
			s.mergedWrites.Add(1)
		}
	}
	return s.ClientStream.SendMsg(message)
}

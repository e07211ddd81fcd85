package node

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/lockpb"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
)

// grantAll grants the leases from 1 to n.
func (c *etcdClient) grantAll(n int64) {
	for id := range n {
		succeed(c.LeaseGrant(c.ctx, &pb.LeaseGrantRequest{ID: id + 1, TTL: 600}))(c.t)
	}
}

// startCall starts a call that may block, and gives it time to reach the server and block. The channel receives
// the error message, or "" after success.
func (c *etcdClient) startCall(ctx context.Context, method string, q *lockpb.Claim, response any) <-chan string {
	ended := make(chan string, 1)
	go func() { ended <- status.Convert(c.conn.Invoke(ctx, method, q, response)).Message() }()
	time.Sleep(100 * time.Millisecond)
	return ended
}

func testEtcdLocks(t *testing.T, n testNode) {
	c := newEtcd(t, n, "locks", store.Settings{})
	c.grantAll(5)
	var responses [6]lockpb.Locked // The index is the lease ID.
	lock := func(ctx context.Context, lease int64) <-chan string {
		return c.startCall(ctx, "/v3lockpb.Lock/Lock", &lockpb.Claim{Name: []byte("l"), Lease: lease}, &responses[lease])
	}
	leaverCtx, leave := context.WithCancel(c.ctx)
	holderDone, leaverDone, expiredDone, nextDone, lastDone := lock(c.ctx, 5), lock(leaverCtx, 4), lock(c.ctx, 3), lock(c.ctx, 2),
		lock(c.ctx, 1)
	leave()
	<-leaverDone
	succeed(c.LeaseRevoke(c.ctx, &pb.LeaseRevokeRequest{ID: 3}))(t)
	time.Sleep(time.Second)
	if <-holderDone != "" || <-lock(c.ctx, 5) != "" || string(responses[5].Key) != "l/5" || len(nextDone)+len(lastDone) > 0 {
		t.Fatalf("the holder has %v, and %d others have the lock", &responses[5], len(nextDone)+len(lastDone))
	}
	if err := c.conn.Invoke(c.ctx, "/v3lockpb.Lock/Unlock", &lockpb.Release{Key: responses[5].Key},
		new(lockpb.Done)); err != nil {
		t.Fatal(err)
	}
	expiredError, nextError := <-expiredDone, <-nextDone
	if time.Sleep(time.Second); expiredError != "mutex: session is expired" || nextError != "" || len(lastDone) > 0 {
		t.Fatalf("after the unlock, the waiter without a lease got %q, the next one got %q, and %d further calls have ended; want an expired session, no error, and none", expiredError, nextError, len(lastDone))
	}
	succeed(c.LeaseRevoke(c.ctx, &pb.LeaseRevokeRequest{ID: 2}))(t)
	if err := <-lastDone; err != "" {
		t.Errorf("after the holder's lease has ended: %s", err)
	}
	r := c.request("POST", "/v3/lock/lock", strings.NewReader(`{"name":"bQ=="}`))
	if got := compactJSON(string(succeed(io.ReadAll(r.Body))(t))); !strings.Contains(got, `"key":"bS`) {
		t.Errorf("a lock without a lease, as JSON: %s", got)
	}
}

func testEtcdElections(t *testing.T, n testNode) {
	const service = "/v3electionpb.Election/"
	c, name := newEtcd(t, n, "elections", store.Settings{}), &lockpb.Name{Name: []byte("e")}
	c.grantAll(2)
	expect := func(want, method string, q, response any) {
		t.Helper()
		if got := status.Convert(c.conn.Invoke(c.ctx, service+method, q, response)).Message(); got != want {
			t.Fatalf("%s %v: got %q, want %q", method, q, got, want)
		}
	}
	observer := succeed(c.conn.NewStream(c.ctx, &grpc.StreamDesc{ServerStreams: true}, service+"Observe"))(t)
	observer.SendMsg(name) // RecvMsg reports any error.
	observe := func(want string) {
		t.Helper()
		var observed, leader lockpb.Holder
		expect("", "Leader", name, &leader)
		if err := observer.RecvMsg(&observed); err != nil || string(observed.Kv.Value) != want ||
			string(leader.Kv.Value) != want {
			t.Fatalf("the leader is %v, and the observer gets %v, %v; want %s", &leader, &observed, err, want)
		}
	}
	expect("election: no leader", "Leader", name, new(lockpb.Holder))
	var first, second lockpb.Elected
	<-c.startCall(c.ctx, service+"Campaign", &lockpb.Claim{Name: name.Name, Lease: 2, Value: []byte("first")}, &first)
	secondCampaign := c.startCall(c.ctx, service+"Campaign", &lockpb.Claim{Name: name.Name, Lease: 1, Value: []byte("second")},
		&second)
	observe("first")
	expect("", "Proclaim", &lockpb.Proclamation{Leader: first.Leader, Value: []byte("again")}, new(lockpb.Done))
	if observe("again"); len(secondCampaign) > 0 {
		t.Fatal("there are two leaders")
	}
	expect("", "Resign", &lockpb.Resignation{Leader: first.Leader}, new(lockpb.Done))
	if observe("second"); <-secondCampaign != "" || string(second.Leader.GetKey()) != "e/1" {
		t.Errorf("the successor is %v", &second)
	}
	expect("election: not leader", "Proclaim", &lockpb.Proclamation{Leader: first.Leader}, new(lockpb.Done))
	expect(`"leader" field must be provided`, "Resign", new(lockpb.Resignation), new(lockpb.Done))
}

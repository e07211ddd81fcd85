package guard

import (
	"context"
	"slices"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestOnlyClientsWaitForTheUsers checks that calls of nodes do not wait for the list of
// users. A starting node needs those calls to get the list.
func TestOnlyClientsWaitForTheUsers(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	w.options.Users.Hold()
	canceled := func(ctx context.Context) context.Context {
		ctx, cancel := context.WithCancel(ctx)
		cancel()
		return ctx
	}
	if err := w.call(canceled(callFrom(userCert("app"))), v1.KV_Do_FullMethodName, nil); status.Code(err) != codes.Canceled {
		t.Errorf("a client gets %v, want it to wait until it is canceled", err)
	}
	if got := w.allowedCalls(canceled(callFrom(serverCert("n1.test")))); got != allCalls {
		t.Errorf("a node may make the calls %q, want all", got)
	}
	w.options.Users.EndHold()
	if got := w.allowedCalls(callFrom(userCert("viewer"))); got != "status" {
		t.Errorf("afterwards a client may make the calls %q, want status", got)
	}
}

// TestSuspendedUsers checks that a restricted user has no rights while the users are suspended,
// even in a call that is under way, and even if the users change meanwhile. An unrestricted
// user keeps its rights.
func TestSuspendedUsers(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	ongoingCall := w.newCaller(callFrom(userCert("viewer")), v1.Cluster_GetStatus_FullMethodName)
	for _, step := range []struct {
		change  func()
		allowed bool // This says whether the ongoing call is allowed after the change.
	}{
		{func() {}, true},
		{func() { w.options.Users.Suspend(true) }, false},
		{w.publish, false},
		{func() { w.options.Users.Suspend(false) }, true},
	} {
		step.change()
		if err := ongoingCall.authorize(nil); (err == nil) != step.allowed || w.allowedCalls(callFrom(userCert("admin"))) != "status" {
			t.Errorf("a restricted user gets %v, and an unrestricted one may make the calls %q; want allowed to be %v, and status", err, w.allowedCalls(callFrom(userCert("admin"))), step.allowed)
		}
	}
}

func TestOutdatedNodes(t *testing.T) {
	nodes := []shardmap.Node{{Name: "old"}, {Name: "silent"}, {Name: "starting"}, {Name: "new"}}
	got := outdatedNodes(nodes, []*v1.AccessRecord{{UsersRevision: 5}, nil, {}, {UsersRevision: 9}})
	if !slices.Equal(got, []string{"old"}) {
		t.Errorf("the outdated nodes are %q, want only old", got)
	}
}

// A node that has taken this node's name is another node, so its answer must not be made up.
func TestANamesakeIsAskedLikeAnyOtherNode(t *testing.T) {
	w := newWorld(t, false /* hasTLS */)
	w.shardMap.Nodes = []shardmap.Node{{ID: 1, Name: "n1.replaced-1", State: shardmap.NodeUp}, {ID: 2, Name: "n1", State: shardmap.NodeUp}}
	w.publish()
	want := []string{"n1"} // The world connects to no other node.
	if got := w.AwaitConfirmations(t.Context(), 0 /* revision */); !slices.Equal(got, want) {
		t.Errorf("the unconfirmed nodes are %q, want %q", got, want)
	}
	record := new(v1.AccessRecord)
	w.addOthers(t.Context(), record, &w.shardMap, new(v1.GetAccessRecordRequest))
	if !slices.Equal(record.SilentNodes, want) {
		t.Errorf("the silent nodes are %q, want %q", record.SilentNodes, want)
	}
}

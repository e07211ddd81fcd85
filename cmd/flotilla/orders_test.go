package main

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/orders"
)

// lossyCluster is a fake cluster that records the stamp of each attempt to send an order (an operator's request for a
// change). A stamp identifies the order, so that it takes effect only once. The cluster rejects the first attempt
// because its stamp has no sequence number yet, and loses the response to the second.
type lossyCluster struct {
	flotillav1.UnimplementedAccessServer
	mu     sync.Mutex // mu guards stamps.
	stamps []orders.Stamp
}

func (c *lossyCluster) ChangeAccess(ctx context.Context, r *flotillav1.ChangeAccessRequest) (
	*flotillav1.ChangeAccessResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	stamp, _ := orders.StampOf(ctx)
	c.stamps = append(c.stamps, stamp)
	switch {
	case len(c.stamps) == 1:
		return nil, orders.OvertakenError(7 /* number of the latest order */)
	case len(c.stamps) == 2 || !r.Confirm:
		return nil, status.Error(codes.Unavailable, "the answer is lost")
	}
	return &flotillav1.ChangeAccessResponse{Deleted: 1, UnconfirmedNodes: []string{"n4", "n5"}}, nil
}

// TestAnOrderKeepsItsStampAtTheNextServer also checks that the command names the nodes that have not confirmed the
// order.
func TestAnOrderKeepsItsStampAtTheNextServer(t *testing.T) {
	for _, line := range []string{"user set app off", "user delete app", "access enforce --off"} {
		c, server := new(lossyCluster), grpc.NewServer()
		flotillav1.RegisterAccessServer(server, c)
		var addrs []string
		for range 2 {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			addrs = append(addrs, listener.Addr().String())
			go server.Serve(listener)
		}
		code, _, stderr := runCommand(t, append(strings.Fields(line), "--server", strings.Join(addrs, ","))...)
		server.Stop()
		if code != exitOK || !strings.Contains(stderr, "no confirmation from n4 and n5") {
			t.Fatalf("%s: exit %d, want success and a warning about n4 and n5: %s", line, code, stderr)
		}
		numberedStamp := orders.Stamp{ID: c.stamps[0].ID, IsNumbered: true, After: 7}
		if !slices.Equal(c.stamps, []orders.Stamp{{ID: numberedStamp.ID}, numberedStamp, numberedStamp}) || numberedStamp.ID == 0 {
			t.Errorf("%s: got the stamps %+v, want one ID, with the number 7 from the second attempt on", line, c.stamps)
		}
	}
}

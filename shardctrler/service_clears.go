package shardctrler

import (
	"context"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearlog"
	"github.com/flotilla-kv/flotilla/internal/keys/clears/clearwire"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// NewClearsServer returns the Clears service of a controller.
func NewClearsServer(c *Controller) flotillav1.ClearsServer { return clearsServer{controller: c} }

type clearsServer struct {
	flotillav1.UnimplementedClearsServer
	controller *Controller
}

// RecordClears implements the Clears service.
func (s clearsServer) RecordClears(ctx context.Context, r *flotillav1.RecordClearsRequest) (*flotillav1.RecordClearsResponse, error) {
	c := s.controller
	if len(r.GetClears()) > clearlog.ReportMax {
		return nil, toStatus(topology.Invalidf("a report has %d clears: the limit is %d", len(r.GetClears()), clearlog.ReportMax))
	}
	return forwardTo(ctx, c, func(ctx context.Context) (*flotillav1.RecordClearsResponse, error) {
		lead, leads := c.currentLeadership()
		if !leads {
			return nil, errElsewhere
		}
		command, state := topology.RecordClears{Clears: clearwire.Decode(r)}, lead.machine.State()
		var err error
		if command.Changes(state) { // Many nodes report the same clear.
			_, err = c.propose(ctx, command)
		}
		return new(flotillav1.RecordClearsResponse), err
	}, func(ctx context.Context, conn grpc.ClientConnInterface) (*flotillav1.RecordClearsResponse, error) {
		return flotillav1.NewClearsClient(conn).RecordClears(ctx, r)
	})
}

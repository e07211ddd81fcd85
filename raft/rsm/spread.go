package rsm

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/flotilla-kv/flotilla/raft"
)

// decisionsStream describes the stream on which a node sends its ledger to another one.
func decisionsStream() grpc.StreamDesc {
	return grpc.StreamDesc{
		StreamName: "Decisions", ClientStreams: true, ServerStreams: true,
		Handler: func(h any, s grpc.ServerStream) error { return h.(*Host).serveDecisions(s) },
	}
}

// serveDecisions sends all decisions, and then each new one. An empty list says that the caller has them all.
func (h *Host) serveDecisions(s grpc.ServerStream) error {
	if _, _, err := h.admit(s.Context()); err != nil {
		return grpcstatus.Error(codes.FailedPrecondition, err.Error())
	}
	for sent := 0; ; {
		page, grown := h.ledger.after(sent)
		page = page[:min(len(page), messageBytes/decisionBytes)]
		if err := s.SendMsg(wrapperspb.Bytes(encodeDecisions(page))); err != nil {
			return err
		}
		sent += len(page)
		if len(page) > 0 {
			continue
		}
		select {
		case <-grown:
		case <-s.Context().Done():
			return s.Context().Err()
		}
	}
}

// followDecisions returns when this node has all decisions of another one. It goes on receiving new ones
// until ctx ends, and calls broken if it cannot.
func (h *Host) followDecisions(ctx context.Context, node raft.NodeID, broken func()) error {
	stream, err := h.peers.dial(ctx, node, decisionsStream())
	if err == nil {
		err = h.receiveDecisions(stream)
	}
	switch {
	case grpcstatus.Code(err) == codes.Unimplemented: // A node of 0.4.0 has no decisions.
	case err != nil:
		return err
	default:
		h.life.spawn(func() {
			defer broken()
			for h.receiveDecisions(stream) == nil {
			}
		})
	}
	h.hearing.heard.Store(node, true)
	return nil
}

// receiveDecisions stores decisions until the sender has no more.
func (h *Host) receiveDecisions(from messages) error {
	for {
		message, err := receive(from)
		if err != nil {
			return err
		}
		page, err := decodeDecisions(message)
		if err != nil || len(page) == 0 {
			return err
		}
		if err := h.ledger.add(page...); err != nil {
			h.life.fail(err)
			return err
		}
	}
}

const (
	// hearingMax limits how long a host that has started waits for the decisions of nodes that do not answer. It
	// cannot wait for ever, because a majority must be able to restart without the others.
	hearingMax = 2 * time.Second
	// slowHearingMax is that limit for nodes that have answered its greeting.
	slowHearingMax = 10 * time.Second
)

// hearing is the time after a start in which a host serves nothing, because its groups may have been
// recovered without it.
type hearing struct {
	began time.Time
	// heard has a key for each node whose decisions have arrived.
	heard sync.Map
}

// hasHeard reports whether the hearing is over for the replicas that run now.
func (h *Host) hasHeard() bool {
	waited := time.Since(h.hearing.began)
	if waited >= slowHearingMax {
		return true
	}
	return !slices.ContainsFunc(slices.Concat(h.peers.nodes(), h.raft.Partners()), func(node raft.NodeID) bool {
		if _, heard := h.hearing.heard.Load(node); heard || node == h.options.Self {
			return false
		}
		s, _ := h.peers.standingOf(node)
		return waited < hearingMax || s.asked && h.peers.isConnecting(node)
	})
}

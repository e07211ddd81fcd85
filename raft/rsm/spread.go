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

// decisionsStream describes the gRPC stream on which a node sends another its decisions: the records of all recoveries and
// deletions of groups. That is how a node that was down learns that its replica must no longer serve.
func decisionsStream() grpc.StreamDesc {
	return grpc.StreamDesc{
		StreamName: "Decisions", ClientStreams: true, ServerStreams: true,
		Handler: func(h any, s grpc.ServerStream) error { return h.(*Host).serveDecisions(s) },
	}
}

// serveDecisions sends all decisions, and then each new one. An empty list tells the receiver that it now has all of
// them.
func (h *Host) serveDecisions(s grpc.ServerStream) error {
	if _, _, err := h.admit(s.Context()); err != nil {
		return grpcstatus.Error(codes.FailedPrecondition, err.Error())
	}
	for sentCount := 0; ; {
		batch, ledgerGrown := h.ledger.decisionsAfter(sentCount)
		batch = batch[:min(len(batch), messageBytes/decisionBytes)]
		if err := s.SendMsg(wrapperspb.Bytes(encodeDecisions(batch))); err != nil {
			return err
		}
		sentCount += len(batch)
		if len(batch) > 0 {
			continue
		}
		select {
		case <-ledgerGrown:
		case <-s.Context().Done():
			return s.Context().Err()
		}
	}
}

// followDecisions returns when this node has all decisions of another one. It then receives new decisions in the
// background until ctx ends or the stream fails, and finally calls onBroken.
func (h *Host) followDecisions(ctx context.Context, node raft.NodeID, onBroken func()) error {
	stream, err := h.peers.dial(ctx, node, decisionsStream())
	if err == nil {
		err = h.receiveDecisions(stream)
	}
	if err != nil {
		return err
	}
	h.lifetime.spawn(func() {
		defer onBroken()
		for h.receiveDecisions(stream) == nil {
		}
	})
	h.decisionSync.fetched.Store(node, true)
	return nil
}

// receiveDecisions stores decisions until the sender has no more.
func (h *Host) receiveDecisions(stream messageStream) error {
	for {
		message, err := receive(stream)
		if err != nil {
			return err
		}
		batch, err := decodeDecisions(message)
		if err != nil || len(batch) == 0 {
			return err
		}
		if err := h.ledger.add(batch...); err != nil {
			h.lifetime.fail(err)
			return err
		}
	}
}

const (
	// decisionSyncMax limits how long a starting host waits for the decisions of nodes that do not respond. It cannot
	// wait forever, because a majority must be able to restart without the others.
	decisionSyncMax = 2 * time.Second
	// slowDecisionSyncMax is the same limit for nodes that have responded to the greeting.
	slowDecisionSyncMax = 10 * time.Second
)

// decisionSync tracks the fetching of other nodes' decisions after a start. The host serves nothing meanwhile, because
// its groups may have been recovered without it.
type decisionSync struct {
	startedAt time.Time
	// fetched has a key for each node whose decisions have arrived.
	fetched sync.Map
}

// decisionsSynced reports whether the host has the decisions of all known nodes, or has waited long enough for them.
func (h *Host) decisionsSynced() bool {
	waited := time.Since(h.decisionSync.startedAt)
	if waited >= slowDecisionSyncMax {
		return true
	}
	return !slices.ContainsFunc(slices.Concat(h.peers.nodes(), h.raft.Partners()), func(node raft.NodeID) bool {
		if _, isFetched := h.decisionSync.fetched.Load(node); isFetched || node == h.options.Self {
			return false
		}
		s, _ := h.peers.statusOf(node)
		if waited < decisionSyncMax {
			return true
		}
		return s.greeted && h.peers.isConnecting(node)
	})
}

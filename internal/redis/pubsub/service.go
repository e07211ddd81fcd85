package pubsub

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// service implements flotillav1.PubSubServer for other nodes.
type service struct {
	flotillav1.UnimplementedPubSubServer
	hub *Hub
}

// Register adds the hub's services to a gRPC server.
func (h *Hub) Register(server grpc.ServiceRegistrar) {
	flotillav1.RegisterPubSubServer(server, service{hub: h})
	flotillav1.RegisterCursorsServer(server, cursorService{hub: h})
	flotillav1.RegisterChannelsServer(server, channelService{hub: h})
}

// senders tracks the current inbound stream from each node.
type senders struct {
	mu      sync.Mutex
	streams map[uint64]*inbound
}

// inbound is a stream from a node.
type inbound struct {
	// mu is held while a batch is delivered.
	mu sync.Mutex
	// replaced is true once the node has opened a newer stream. This one must then stop delivering, to preserve order.
	replaced bool
	transit  transit
}

var (
	errNotForUs = status.Error(codes.Unavailable, "the messages are for another node")
	errReplaced = status.Error(codes.Aborted, "a newer stream from the same node has replaced this one")
)

// adopt makes a stream the current one from a node, in place of an older one.
func (s *senders) adopt(fromNode uint64, in *inbound) {
	s.mu.Lock()
	old := s.streams[fromNode]
	s.streams[fromNode] = in
	s.mu.Unlock()
	if old != nil {
		old.mu.Lock()
		old.replaced = true
		old.mu.Unlock()
	}
}

func (s *senders) remove(fromNode uint64, in *inbound) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streams[fromNode] == in {
		delete(s.streams, fromNode)
	}
}

// Publish receives messages from a node; see flotillav1.PubSub.
func (s service) Publish(stream flotillav1.PubSub_PublishServer) error {
	firstBatch, err := stream.Recv()
	if err != nil {
		return err
	}
	envelope := firstBatch.GetEnvelope()
	if cluster, self := s.hub.options.Identity(); self == 0 || envelope.GetClusterId() != cluster || envelope.GetToNode() != uint64(self) {
		return errNotForUs
	}
	in := &inbound{transit: transit{sender: raft.NodeID(envelope.GetFromNode())}}
	in.transit.observe(firstBatch, s.hub.clock.now())
	s.hub.senders.adopt(envelope.GetFromNode(), in)
	defer s.hub.senders.remove(envelope.GetFromNode(), in)
	g := newGrant()
	defer func() { s.hub.grants.end(g, time.Now()) }()
	batches, errs := receiveBatches(stream)
	answer := &flotillav1.PublishReply{Interest: s.hub.grants.answer(g, firstBatch, time.Now())}
	for {
		if answer.Interest != nil || len(answer.Receivers) > 0 || firstBatch != nil {
			if err := stream.Send(answer); err != nil {
				return err
			}
		}
		firstBatch = nil
		select {
		case batch := <-batches:
			answer, err = s.hub.receiveAll(in, batch)
			if err != nil {
				return err
			}
			answer.Interest = s.hub.grants.answer(g, batch, time.Now())
		case <-g.wake:
			answer = &flotillav1.PublishReply{Interest: s.hub.grants.pendingUpdate(g)}
		case err := <-errs:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
	}
}

// receiveBatches starts a goroutine that receives batches until the stream ends.
func receiveBatches(stream flotillav1.PubSub_PublishServer) (<-chan *flotillav1.PublishBatch, <-chan error) {
	batches := make(chan *flotillav1.PublishBatch)
	errs := make(chan error, 1)
	go func() {
		for {
			batch, err := stream.Recv()
			if err != nil {
				errs <- err
				return
			}
			select {
			case batches <- batch:
			case <-stream.Context().Done():
				errs <- stream.Context().Err()
				return
			}
		}
	}()
	return batches, errs
}

func (h *Hub) receiveAll(in *inbound, batch *flotillav1.PublishBatch) (*flotillav1.PublishReply, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.replaced {
		return nil, errReplaced
	}
	in.transit.observe(batch, h.clock.now())
	answer := &flotillav1.PublishReply{Receivers: make([]uint32, len(batch.Messages))}
	for i, m := range batch.Messages {
		answer.Receivers[i] = uint32(h.receive(m, in.transit.arrival(batch, i)))
	}
	return answer, nil
}

// GetSubscriptions reports the subscriptions of this node's clients; see flotillav1.PubSub.
func (s service) GetSubscriptions(_ context.Context, q *flotillav1.GetSubscriptionsRequest) (*flotillav1.GetSubscriptionsResponse, error) {
	if cluster, _ := s.hub.options.Identity(); q.GetClusterId() != cluster {
		return nil, errNotForUs
	}
	if q.Space < 0 || q.Space >= flotillav1.SubscriptionSpace(Spaces) {
		return nil, status.Error(codes.InvalidArgument, "unknown space")
	}
	return s.hub.local.answer(q), nil
}

// GetScript returns a script that this node has; see flotillav1.PubSub.
func (s service) GetScript(_ context.Context, q *flotillav1.GetScriptRequest) (*flotillav1.GetScriptResponse, error) {
	if cluster, _ := s.hub.options.Identity(); q.GetClusterId() != cluster {
		return nil, errNotForUs
	}
	r := new(flotillav1.GetScriptResponse)
	if s.hub.findScript != nil {
		r.Source = s.hub.findScript(q.GetSha1())
	}
	return r, nil
}

func (s *subscriptions) answer(q *flotillav1.GetSubscriptionsRequest) *flotillav1.GetSubscriptionsResponse {
	if len(q.Names) > 0 {
		return &flotillav1.GetSubscriptionsResponse{Subscribers: s.count(Space(q.Space), q.Names)}
	}
	return &flotillav1.GetSubscriptionsResponse{Names: s.list(Space(q.Space), q.Pattern)}
}

package announcer

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/protocol/leaders"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// gatherTime is the pause after a message, and after a look at the replicas. The elections that follow the loss of
	// a node then share a few messages.
	gatherTime = 20 * time.Millisecond
	// lingerTime is how long the node keeps listening to the others after its last client has left. So clients that come
	// and go cannot make it open streams to all nodes again and again.
	lingerTime = 10 * time.Second
)

// Options connects a Server with the rest of the node. All fields are required.
type Options struct {
	// Identity returns the IDs of the cluster and of the node. They are zero before the node is registered.
	Identity func() (cluster string, self raft.NodeID)
	Maps     Maps
	// Leader returns the leader that the node's replica of a group knows, or the node 0. It must not block.
	Leader func(raft.GroupID) (raft.NodeID, raft.Term)
	// HasQuorum reports whether the node reaches a majority of a group. It must not block.
	HasQuorum func(raft.GroupID) bool
	// Dial returns a connection to another node.
	Dial func(addr string) (grpc.ClientConnInterface, error)
}

// Maps provides the node's shard map.
type Maps interface {
	// Current returns nil before the first map.
	Current() *shardmap.Map
	Changed() <-chan struct{}
}

// Server implements the service Leaders, which tells clients of new leaders and moved shards sooner than the shard map
// does. It announces what this node's replicas know, and what other nodes announce. It is safe for concurrent use.
type Server struct {
	flotillav1.UnimplementedLeadersServer

	options Options
	wake    chan struct{}
	// local has the announcements of this node.
	local leaders.Table
	// all also has those of the other nodes.
	all leaders.Table

	// mu guards the fields below.
	mu sync.Mutex
	// replicas is what the node's replicas knew at the last look. It is out of date while there are no streams.
	replicas leaders.State
	// streams counts all streams, and clientStreams those that get the announcements of all nodes.
	streams, clientStreams int
	// lingerUntil is when the node stops listening to the others if clientStreams stays 0.
	lingerUntil time.Time
}

// ownSource stands for this node in the tables, because its ID may not be known yet.
const ownSource raft.NodeID = 0

// New returns a Server. The caller must call Run.
func New(o Options) *Server { return &Server{options: o, wake: make(chan struct{}, 1)} }

// LeaderChanged says that a replica of this node has a new leader or none, or that a leader may have lost or regained
// its majority. It does not block.
func (s *Server) LeaderChanged() { wakeup.Send(s.wake) }

// ShardArrived says that a group has begun to serve a shard. It does not block.
func (s *Server) ShardArrived(shard shardmap.ShardID, owner shardmap.Assignment) {
	s.announce(leaders.State{Owners: []leaders.ShardOwner{{Shard: shard, Assignment: owner}}}.Since(leaders.State{}))
}

func (s *Server) announce(update *flotillav1.LeadersUpdate) {
	s.local.Apply(ownSource, update)
	s.all.Apply(ownSource, update)
}

// Run keeps the announcements up to date until ctx ends.
func (s *Server) Run(ctx context.Context) {
	peers := newPeers(&s.options, &s.all)
	defer peers.close()
	for {
		mapChanged := s.options.Maps.Changed()
		hasClients, lingering := s.refresh()
		if m := s.options.Maps.Current(); m != nil {
			s.local.Prune(m)
			s.all.Prune(m)
		}
		if hasClients || lingering > 0 {
			peers.follow(ctx)
		} else {
			peers.close()
		}
		var lingerEnd <-chan time.Time
		if lingering > 0 {
			lingerEnd = time.After(lingering)
		}
		if tick.Sleep(ctx, gatherTime) != nil {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-mapChanged:
		case <-lingerEnd:
		}
	}
}

// refresh looks at the replicas if anybody listens. It returns whether clients listen, and what is left of lingerTime.
func (s *Server) refresh() (hasClients bool, lingering time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.streams > 0 {
		s.readReplicas()
	}
	return s.clientStreams > 0, time.Until(s.lingerUntil)
}

// readReplicas announces what has changed at the node's replicas. The caller holds mu.
func (s *Server) readReplicas() {
	m := s.options.Maps.Current()
	if m == nil {
		return
	}
	var known leaders.State
	_, self := s.options.Identity()
	for _, g := range m.Groups {
		if leader, ok := s.readReplica(g.ID, self); ok {
			known.Leaders = append(known.Leaders, leader)
		}
	}
	s.announce(known.Since(s.replicas))
	s.replicas = known
}

// readReplica returns what the node announces for a group, if anything. The caller holds mu.
//
// An idle leader does not step down if it loses its majority. Its node then announces a denial: that the group has no
// leader in this term. The denial stays if the leader steps down later, until the next term.
func (s *Server) readReplica(group raft.GroupID, self raft.NodeID) (_ leaders.Leader, ok bool) {
	node, term := s.options.Leader(group)
	denial := leaders.Leader{Group: group, Term: term}
	switch last := s.replicas.Leader(group); {
	case node == 0:
		hasLed := term != 0 && last.Term == term && (last.Node == self || last == denial)
		return denial, hasLed
	case node == self && !s.options.HasQuorum(group):
		return denial, true
	}
	return leaders.Leader{Group: group, Node: node, Term: term}, true
}

// register counts a new stream, and returns the function that ends it.
func (s *Server) register(isClient bool) (unregister func()) {
	count := func(delta int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.streams == 0 {
			s.readReplicas()
		}
		s.streams += delta
		if !isClient {
			return
		}
		hadClients := s.clientStreams > 0
		s.clientStreams += delta
		if s.clientStreams == 0 {
			s.lingerUntil = time.Now().Add(lingerTime)
		}
		if !hadClients || s.clientStreams == 0 {
			wakeup.Send(s.wake)
		}
	}
	count(1)
	return func() { count(-1) }
}

// WatchLeaders implements the service. A caller that reads slowly gets several changes in one message, so it needs no
// queue.
func (s *Server) WatchLeaders(r *flotillav1.WatchLeadersRequest, stream grpc.ServerStreamingServer[flotillav1.LeadersUpdate]) error {
	switch cluster, _ := s.options.Identity(); {
	case cluster == "":
		return status.Error(codes.Unavailable, "the node does not belong to a cluster yet")
	case r.GetClusterId() != "" && r.GetClusterId() != cluster:
		return status.Error(codes.FailedPrecondition, "the node belongs to another cluster")
	}
	table := &s.all
	if r.GetLocal() {
		table = &s.local
	}
	defer s.register(!r.GetLocal())()
	ctx := stream.Context()
	var sent leaders.State
	for isFirst := true; ; isFirst = false {
		changed := table.Changed()
		state := table.State()
		update := state.Since(sent)
		if update == nil && isFirst {
			update = new(flotillav1.LeadersUpdate)
		}
		if update != nil {
			if err := stream.Send(update); err != nil {
				return err
			}
		}
		sent = state
		if err := tick.Sleep(ctx, gatherTime); err != nil {
			return status.FromContextError(err).Err()
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		}
	}
}

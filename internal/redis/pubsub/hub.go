package pubsub

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// responseTimeout is how long publishers wait for a node that makes no progress.
	responseTimeout = 500 * time.Millisecond
	// queuedTimeMax is how long a message stays queued for a node that cannot be reached. It is longer than the pauses
	// between attempts to connect.
	queuedTimeMax = 2 * time.Second
)

// Options connects a Hub to the rest of its node. With zero Options, the hub reaches only the clients of its own node.
type Options struct {
	// Identity returns the cluster and this node, or zeros before the node belongs to a cluster.
	Identity func() (cluster string, self raft.NodeID)
	// Map returns the newest shard map, nil if there is none yet.
	Map func() *shardmap.Map
	// Dial returns the connection to a gRPC address.
	Dial func(addr string) (grpc.ClientConnInterface, error)
	// RefusalReason, if set, returns the reason why clients should use another cluster, or "" if they may use this one. It
	// must not block.
	RefusalReason func() string
	// Admission determines how much memory the queues for listeners and for other nodes may use. It may be nil.
	Admission *admit.Gate
}

// Hub passes messages between the clients of its node and those of other nodes.
type Hub struct {
	options    Options
	local      subscriptions
	handlers   map[string]func(payload []byte)
	findScript func(sha1 string) (source []byte)
	findCursor func(id uint64) *flotillav1.Cursor
	nodes      nodes
	senders    senders
	grants     grants
	// committedMessages queues the messages that committed commands, transactions and scripts have published.
	committedMessages programQueue

	onListener func(names [][]byte, canceled <-chan struct{}) (end func())
	backlogs   backlogs

	clock clock
	// orderMu guards order. It is held while a client's message is delivered.
	orderMu sync.Mutex
	order   channelOrder

	published, delivered, dropped atomic.Uint64
	// queuedBytes is the total size of the queues of all peers.
	queuedBytes atomic.Int64

	// ctx is canceled by Close.
	ctx        context.Context
	stop       context.CancelFunc
	goroutines sync.WaitGroup
}

// New returns a hub. It has no goroutines until something is published.
func New(o Options) *Hub {
	if o.Map == nil {
		o.Map = func() *shardmap.Map { return nil }
	}
	if o.Identity == nil {
		o.Identity = func() (string, raft.NodeID) { return "", 0 }
	}
	h := &Hub{options: o, clock: newClock(), handlers: make(map[string]func([]byte))}
	h.ctx, h.stop = context.WithCancel(context.Background())
	// The backlogs may use an eighth of the node's memory, but the largest possible message must fit.
	o.Admission.FollowShare(8, h.backlogs.resize)
	h.local.makeTopics()
	h.grants.start(time.Now())
	h.senders.streams = make(map[uint64]*inbound)
	return h
}

// Close ends the streams to other nodes. Later messages reach only this node.
func (h *Hub) Close() {
	h.nodes.close()
	h.stop()
	h.goroutines.Wait()
}

// Publish sends a message to the subscribers of a channel and of matching patterns. It calls the function done exactly
// once, possibly before it returns, with the number of subscriptions that received the message. Nodes that do not
// respond in time are not counted. Publish retains both slices, and may block while other nodes are busy.
func (h *Hub) Publish(space Space, channel, payload []byte, done func(receivers int)) {
	h.publish(&flotillav1.Publication{Space: flotillav1.SubscriptionSpace(space), Channel: channel, Payload: payload}, done)
}

func (h *Hub) publish(m *flotillav1.Publication, done func(receivers int)) {
	h.published.Add(1)
	h.send(m, done)
}

// Filter decides whether a subscriber gets a message. name is the subscribed channel or pattern. A Filter must not use
// the hub.
type Filter func(subscriber Subscriber, name []byte) bool

// PublishHere delivers a message that the node itself has generated to the local subscribers that the filter accepts.
func (h *Hub) PublishHere(channel, payload []byte, filter Filter) {
	h.delivered.Add(uint64(h.local.deliver(Channels, channel, payload, filter)))
}

// Handle sets the handler for the control messages on a topic. It must be called before the node starts serving. The
// handler gets the messages of each node in order, but runs concurrently for different nodes. It must be quick, and
// must not use the hub.
func (h *Hub) Handle(topic string, handler func(payload []byte)) { h.handlers[topic] = handler }

// HandleScripts sets the function that looks up this node's scripts for other nodes; see Script. It must be called
// before the node starts serving.
func (h *Hub) HandleScripts(find func(sha1 string) (source []byte)) { h.findScript = find }

// Broadcast runs the topic's handler at all nodes, including this one. It returns when each node has either responded
// or become silent. missed counts the nodes that did not confirm the message, because they are down, slow, or too old
// to know the topic. Broadcast does not retry them.
func (h *Hub) Broadcast(topic string, payload []byte) (missed int) {
	confirmedCount := make(chan int, 1)
	nodeCount := h.send(&flotillav1.Publication{Space: flotillav1.SubscriptionSpace_CONTROL, Channel: []byte(topic), Payload: payload},
		func(receivers int) { confirmedCount <- receivers })
	return nodeCount - <-confirmedCount
}

// send queues a message for the other nodes, and then delivers it locally. This order ensures that a local subscriber's
// reaction cannot overtake the message. It returns the number of nodes, including this one.
func (h *Hub) send(m *flotillav1.Publication, done func(receivers int)) (nodeCount int) {
	peers := h.peers()
	t := &tally{done: done}
	t.pendingNodes.Store(int32(len(peers) + 1))
	e := entry{message: newOutgoing(m), queuedAt: time.Now(), tally: t}
	if !m.FromLeader { // A leader's message has its time already.
		m.PublishedAt = h.clock.at(e.queuedAt)
	}
	for _, p := range peers {
		p.push(e)
	}
	t.add(h.receive(m, arrival{publishedAt: m.PublishedAt}))
	return len(peers) + 1
}

// receive delivers a message at this node, and returns the number of receivers.
func (h *Hub) receive(m *flotillav1.Publication, a arrival) (receivers int) {
	switch m.Space {
	case flotillav1.SubscriptionSpace_CHANNELS, flotillav1.SubscriptionSpace_SHARD_CHANNELS:
		receivers = h.deliverInOrder(m, a)
	case flotillav1.SubscriptionSpace_CONTROL:
		if handler := h.handlers[string(m.Channel)]; handler != nil {
			handler(m.Payload)
			receivers = 1
		}
	}
	return receivers
}

// deliverInOrder delivers a client's message, unless a later message of the same client may have overtaken it.
func (h *Hub) deliverInOrder(m *flotillav1.Publication, a arrival) (receivers int) {
	h.orderMu.Lock()
	defer h.orderMu.Unlock()
	if h.order.isOvertaken(m, a) {
		h.dropped.Add(1)
		return 0
	}
	receivers = h.local.deliver(Space(m.Space), m.Channel, m.Payload, nil)
	if receivers > 0 {
		h.order.record(m, a)
	}
	h.delivered.Add(uint64(receivers))
	return receivers
}

// tally adds up the receivers of a message.
type tally struct {
	// pendingNodes is the number of nodes that have not responded yet.
	pendingNodes atomic.Int32
	receivers    atomic.Int64
	done         func(receivers int)
}

// add counts the receivers of one node.
func (t *tally) add(receivers int) {
	t.receivers.Add(int64(receivers))
	if t.pendingNodes.Add(-1) == 0 {
		t.done(int(t.receivers.Load()))
	}
}

// Stats describes the subscriptions at a node, and its activity since it started.
type Stats struct {
	// Channels, Patterns and ShardChannels count the names that have subscribers.
	Channels, Patterns, ShardChannels int

	// Published counts the messages that clients of this node have published.
	Published uint64
	// Delivered counts the messages delivered to clients of this node, once for each subscription.
	Delivered uint64
	// Dropped counts the messages that other nodes have missed, once for each node, and those that came to this node too
	// late to be delivered in order.
	Dropped uint64

	// SlowListeners counts the listeners that were evicted because they read too slowly.
	SlowListeners uint64
}

// Stats returns the statistics of this node.
func (h *Hub) Stats() Stats {
	s := Stats{Published: h.published.Load(), Delivered: h.delivered.Load(), Dropped: h.dropped.Load()}
	s.SlowListeners = h.backlogs.evictions.Load()
	s.Channels = h.local.size(Channels)
	s.Patterns = h.local.size(Patterns)
	s.ShardChannels = h.local.size(ShardChannels)
	return s
}

package pubsub

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// answerTime is how long publishers wait for a node that makes no progress.
	answerTime = 500 * time.Millisecond
	// keepTime is how long a message waits for a node that cannot be reached. It is longer than the pauses
	// between attempts to connect.
	keepTime = 2 * time.Second
)

// Options connect a Hub with the rest of its node. Without them, it reaches only the clients of its own node.
type Options struct {
	// Identity returns the cluster and this node, or zeros before the node belongs to a cluster.
	Identity func() (cluster string, self raft.NodeID)
	// Map returns the newest shard map, nil if there is none yet.
	Map func() *shardmap.Map
	// Dial returns the connection to a gRPC address.
	Dial func(addr string) (grpc.ClientConnInterface, error)
	// Refusal, if not nil, returns why clients belong at another cluster, or "" if they may stay. It must not block.
	Refusal func() string
	// Admission sizes the memory for the messages that wait for listeners. It may be nil.
	Admission *admit.Gate
}

// Hub passes messages between the clients of its node and those of other nodes.
type Hub struct {
	options  Options
	local    subscriptions
	handlers map[string]func(payload []byte)
	scripts  func(sha1 string) (source []byte)
	cursors  func(id uint64) *flotillav1.Cursor
	nodes    nodes
	senders  senders
	grants   grants
	programs publications

	onListener func(names [][]byte, gone <-chan struct{}) (end func())
	backlogs   backlogs

	published, delivered, dropped atomic.Uint64

	ctx     context.Context // done when Close is called
	stop    context.CancelFunc
	running sync.WaitGroup
}

// New returns a hub. It has no goroutines until something is published.
func New(o Options) *Hub {
	if o.Map == nil {
		o.Map = func() *shardmap.Map { return nil }
	}
	if o.Identity == nil {
		o.Identity = func() (string, raft.NodeID) { return "", 0 }
	}
	h := &Hub{options: o, handlers: make(map[string]func([]byte))}
	h.ctx, h.stop = context.WithCancel(context.Background())
	h.backlogs.bytesMax = max(o.Admission.Share(8), limits.RequestBytesMax) // The largest message must fit.
	h.local.makeTopics()
	h.grants.start(time.Now())
	h.senders.streams = make(map[uint64]*inbound)
	return h
}

// Close ends the streams to other nodes. What is published later reaches only this node.
func (h *Hub) Close() {
	h.nodes.close()
	h.stop()
	h.running.Wait()
}

// Publish sends a message to the subscribers of a channel, and to those of matching patterns. It calls done
// once, perhaps before it returns, with the number of subscriptions that have got the message as far as it is
// known: nodes that do not answer in time are not counted. It keeps both slices. It may block while other
// nodes are busy.
func (h *Hub) Publish(space Space, channel, payload []byte, done func(receivers int)) {
	h.published.Add(1)
	h.send(&flotillav1.Publication{Space: flotillav1.SubscriptionSpace(space), Channel: channel, Payload: payload}, done)
}

// Filter says whether a subscriber gets a message. name is the channel or pattern of its subscription. It must not use the hub.
type Filter func(who Subscriber, name []byte) bool

// PublishHere passes a message of the node itself to some of its own subscribers.
func (h *Hub) PublishHere(channel, payload []byte, to Filter) {
	h.delivered.Add(uint64(h.local.deliver(Channels, channel, payload, to)))
}

// Handle sets the function that runs for the control messages on a topic. It must be called before the node serves.
// The function gets the messages of one node in order, but those of several nodes at the same time. It must be
// quick, and must not use the hub.
func (h *Hub) Handle(topic string, run func(payload []byte)) { h.handlers[topic] = run }

// HandleScripts sets the function that finds the scripts of this node for others; see Script. It must be called before
// the node serves.
func (h *Hub) HandleScripts(find func(sha1 string) (source []byte)) { h.scripts = find }

// Broadcast has the topic's function run at all nodes, this one included. It returns when they have run it, or
// when those that have not answer no more. missed is the number of those: they are down, slow or of a release
// that does not know the topic. They do not get it later.
func (h *Hub) Broadcast(topic string, payload []byte) (missed int) {
	reached := make(chan int, 1)
	nodes := h.send(&flotillav1.Publication{Space: flotillav1.SubscriptionSpace_CONTROL, Channel: []byte(topic), Payload: payload},
		func(receivers int) { reached <- receivers })
	return nodes - <-reached
}

// send passes a message to the other nodes, and then to this one. In this order, no subscriber here can answer a
// message before it is on its way to the others. It returns the number of nodes.
func (h *Hub) send(m *flotillav1.Publication, done func(receivers int)) (nodes int) {
	peers := h.peers()
	t := &tally{done: done}
	t.left.Store(int32(len(peers) + 1))
	e := entry{message: newOutgoing(m), at: time.Now(), tally: t}
	for _, p := range peers {
		p.push(e)
	}
	t.add(h.receive(m))
	return len(peers) + 1
}

// receive passes a message on at this node, and returns how many have got it.
func (h *Hub) receive(m *flotillav1.Publication) (receivers int) {
	switch m.Space {
	case flotillav1.SubscriptionSpace_CHANNELS, flotillav1.SubscriptionSpace_SHARD_CHANNELS:
		receivers = h.local.deliver(Space(m.Space), m.Channel, m.Payload, nil)
		h.delivered.Add(uint64(receivers))
	case flotillav1.SubscriptionSpace_CONTROL:
		if run := h.handlers[string(m.Channel)]; run != nil {
			run(m.Payload)
			receivers = 1
		}
	}
	return receivers
}

// tally adds up the receivers of a message.
type tally struct {
	left      atomic.Int32 // nodes that have not answered
	receivers atomic.Int64
	done      func(receivers int)
}

// add counts the receivers of one node.
func (t *tally) add(receivers int) {
	t.receivers.Add(int64(receivers))
	if t.left.Add(-1) == 0 {
		t.done(int(t.receivers.Load()))
	}
}

// Stats are the subscriptions of the node's clients, and counters since its start.
type Stats struct {
	Channels, Patterns, ShardChannels int // with subscribers

	Published uint64 // messages that clients of this node have published
	Delivered uint64 // messages passed to clients of this node, counted for each subscription
	Dropped   uint64 // messages that other nodes have missed, counted for each node

	SlowListeners uint64 // listeners that were ended because they read too slowly
}

// Stats returns the numbers of this node.
func (h *Hub) Stats() Stats {
	s := Stats{Published: h.published.Load(), Delivered: h.delivered.Load(), Dropped: h.dropped.Load()}
	s.SlowListeners = h.backlogs.slow.Load()
	s.Channels, s.Patterns, s.ShardChannels = h.local.size(Channels), h.local.size(Patterns), h.local.size(ShardChannels)
	return s
}

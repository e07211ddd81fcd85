package pubsub

import (
	"sync"

	"github.com/flotilla-kv/flotilla/internal/keys/glob"
)

// Space is a namespace of subscriptions. The numbers are those of flotillav1.SubscriptionSpace.
type Space uint8

// The namespaces.
const (
	Channels Space = iota
	// Patterns holds glob patterns that match names in Channels.
	Patterns
	// ShardChannels is used by SSUBSCRIBE and SPUBLISH.
	ShardChannels
	// Spaces is the number of namespaces.
	Spaces
)

// Subscriber gets messages. It must be comparable.
type Subscriber interface {
	// Deliver reports whether the subscriber has accepted the message. It must not block or use the hub.
	Deliver(m *Message) (accepted bool)
}

// Message is a message that is being delivered. The same Message is passed to each subscriber of a channel in turn.
type Message struct {
	Space Space
	// Pattern is the matching pattern if Space is Patterns.
	Pattern          []byte
	Channel, Payload []byte
	// Own is true if the node itself has sent the message with PublishHere.
	Own bool

	// Encoded lets the first subscriber cache its encoding of the message for the others.
	Encoded any

	// body caches the encoding for listeners. All messages of one publication share it.
	body *body
}

// topic is a channel or a pattern with subscribers.
type topic struct {
	name        []byte
	subscribers map[Subscriber]struct{}
}

// subscriptions holds the subscriptions of a node's clients. Its lock is held while a message is delivered, so that all
// subscribers get messages in the same order.
type subscriptions struct {
	mu     sync.Mutex
	topics [Spaces]map[string]*topic
}

func (s *subscriptions) makeTopics() {
	for i := range s.topics {
		s.topics[i] = make(map[string]*topic)
	}
}

// Subscribe adds a subscription, which must not exist yet. It may miss messages from other nodes until Announce has
// returned.
func (h *Hub) Subscribe(space Space, name string, subscriber Subscriber) {
	s := &h.local
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.topics[space][name]
	if t == nil {
		t = &topic{name: []byte(name), subscribers: make(map[Subscriber]struct{}, 1)}
		s.topics[space][name] = t
		h.grants.add(bitOf(space, t.name))
	}
	t.subscribers[subscriber] = struct{}{}
}

// Unsubscribe removes a subscription. After it has returned, the subscriber gets no message for it.
func (h *Hub) Unsubscribe(space Space, name string, subscriber Subscriber) {
	s := &h.local
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.topics[space][name]
	if t == nil {
		return
	}
	delete(t.subscribers, subscriber)
	if len(t.subscribers) == 0 {
		delete(s.topics[space], name)
		h.grants.remove(bitOf(space, t.name))
	}
}

// deliver passes a message to its subscribers, and returns their number. The filter is nil if a client has published
// the message.
func (s *subscriptions) deliver(space Space, channel, payload []byte, filter Filter) (receivers int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var sharedBody *body
	if t := s.topics[space][string(channel)]; t != nil {
		m := &Message{Space: space, Channel: channel, Payload: payload, Own: filter != nil}
		receivers += t.deliver(m, filter)
		sharedBody = m.body
	}
	if space == Channels {
		for _, t := range s.topics[Patterns] {
			if glob.Match(t.name, channel) {
				m := &Message{Space: Patterns, Pattern: t.name, Channel: channel, Payload: payload, Own: filter != nil}
				m.body = sharedBody
				receivers += t.deliver(m, filter)
				sharedBody = m.body
			}
		}
	}
	return receivers
}

func (t *topic) deliver(m *Message, filter Filter) (receivers int) {
	for subscriber := range t.subscribers {
		if (filter == nil || filter(subscriber, t.name)) && subscriber.Deliver(m) {
			receivers++
		}
	}
	return receivers
}

// HasSubscribers reports whether any client of this node has a subscription.
func (h *Hub) HasSubscribers() bool {
	return h.local.size(Channels)+h.local.size(Patterns)+h.local.size(ShardChannels) > 0
}

func (s *subscriptions) size(space Space) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.topics[space])
}

// count returns the number of subscribers of each name.
func (s *subscriptions) count(space Space, names [][]byte) []uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	counts := make([]uint64, len(names))
	for i, name := range names {
		if t := s.topics[space][string(name)]; t != nil {
			counts[i] = uint64(len(t.subscribers))
		}
	}
	return counts
}

// listBytesMax limits the total size of the names that one node lists.
const listBytesMax = 8 << 20

// list returns the names that match a pattern and have subscribers.
func (s *subscriptions) list(space Space, pattern []byte) (names [][]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := 0
	for _, t := range s.topics[space] {
		if !glob.Match(pattern, t.name) {
			continue
		}
		size += len(t.name) + 8
		if size > listBytesMax {
			break
		}
		names = append(names, t.name)
	}
	return names
}

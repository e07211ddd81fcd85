package resp

import (
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// Limits of the subscriptions of a connection.
const (
	subscriptionsMax = 64 << 10
	// subscriptionBytes is the memory of one subscription, excluding its name.
	subscriptionBytes    = 256
	subscriptionBytesMax = 32 << 20

	errSubscriptions = unsupported + "too many subscriptions on this connection"
	errNoMemory      = "OOM no room for more subscriptions on this node"
	errSubscribed    = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
)

// subscriber holds the subscriptions of a connection. The connection's reader owns it, and holds login.mu to change
// the field names.
type subscriber struct {
	*mailbox
	hub   *pubsub.Hub
	feed  *feed
	owner *admit.Owner
	names [pubsub.Spaces]map[string]struct{}
	// bytes is the memory of the subscriptions. Between two commands, exactly that much is reserved.
	bytes    int
	reserved reservation
}

// count returns the number of subscriptions that the reply to a subscribe or unsubscribe command shows. Channels and
// patterns count together.
func (s *subscriber) count(space pubsub.Space) int {
	if space == pubsub.ShardChannels {
		return len(s.names[space])
	}
	return len(s.names[pubsub.Channels]) + len(s.names[pubsub.Patterns])
}

// subscribe adds a subscription unless it already exists.
func (s *subscriber) subscribe(space pubsub.Space, name string) {
	if _, ok := s.names[space][name]; ok {
		return
	}
	s.login.mu.Lock()
	if s.names[space] == nil {
		s.names[space] = make(map[string]struct{})
	}
	s.names[space][name] = struct{}{}
	s.login.mu.Unlock()
	s.bytes += len(name) + subscriptionBytes
	s.hub.Subscribe(space, name, s)
	s.subscribed.Store(true)
	if wantsNotifications(space, name) {
		s.feed.notifier.subscriptions.Add(1)
		s.feed.Join()
	}
}

func (s *subscriber) namesIn(space pubsub.Space) (names [][]byte) {
	for name := range s.names[space] {
		names = append(names, []byte(name))
	}
	return names
}

func (s *subscriber) releaseUnused() { s.reserved.resize(s.owner, s.bytes) }

// unsubscribe ends a subscription if there is one.
func (s *subscriber) unsubscribe(space pubsub.Space, name string) {
	if _, ok := s.names[space][name]; !ok {
		return
	}
	s.hub.Unsubscribe(space, name, s)
	s.login.mu.Lock()
	delete(s.names[space], name)
	s.login.mu.Unlock()
	s.bytes -= len(name) + subscriptionBytes
	s.releaseUnused()
	s.subscribed.Store(s.bytes > 0)
	if wantsNotifications(space, name) {
		s.feed.notifier.subscriptions.Add(-1)
		s.feed.Leave()
	}
}

// unsubscribeAll ends all subscriptions.
func (s *subscriber) unsubscribeAll() {
	for space, names := range s.names {
		for name := range names {
			s.unsubscribe(pubsub.Space(space), name)
		}
	}
}

// reserve makes room for further subscriptions, or returns an error line if the connection may not have them.
func (s *subscriber) reserve(names [][]byte) (fault string) {
	bytes := s.bytes + argsBytes(names) + len(names)*subscriptionBytes
	switch {
	case s.count(pubsub.Channels)+s.count(pubsub.ShardChannels)+len(names) > subscriptionsMax,
		bytes > subscriptionBytesMax:
		return errSubscriptions
	case s.reserved.resize(s.owner, bytes) != "":
		return errNoMemory
	}
	return ""
}

// encodings caches the RESP 2 and RESP 3 encodings of a message. Each is created on first use.
type encodings [2]*message

// Deliver implements pubsub.Subscriber.
func (s *subscriber) Deliver(m *pubsub.Message) bool {
	if !s.receives(m) {
		return false
	}
	cache, _ := m.Encoded.(*encodings)
	if cache == nil {
		cache = new(encodings)
		m.Encoded = cache
	}
	i := 0
	resp3 := s.resp3.Load()
	if resp3 {
		i = 1
	}
	if cache[i] == nil {
		cache[i] = &message{bytes: encodeMessage(m, resp3)}
	}
	s.put(cache[i])
	return true
}

func encodeMessage(m *pubsub.Message, resp3 bool) []byte {
	b := make([]byte, 0, len(m.Pattern)+len(m.Channel)+len(m.Payload)+64)
	switch m.Space {
	case pubsub.Patterns:
		b = appendBulk(appendBulk(appendPush(b, resp3, 4), []byte("pmessage")), m.Pattern)
	case pubsub.ShardChannels:
		b = appendBulk(appendPush(b, resp3, 3), []byte("smessage"))
	default:
		b = appendBulk(appendPush(b, resp3, 3), []byte("message"))
	}
	return appendBulk(appendBulk(b, m.Channel), m.Payload)
}

package pubsub

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

const (
	// A call of Channels.Subscribe is rejected if it exceeds this number of names, or this total size.
	listenerNamesMax     = 64 << 10
	listenerNameBytesMax = 1 << 20
	// nameOverheadBytes estimates the memory of a subscription, excluding its name.
	nameOverheadBytes = 256
	// listenerOverheadBytes estimates the memory of a call, including the stacks of its two goroutines.
	listenerOverheadBytes = 16 << 10

	// listenerHeartbeat is the longest interval between responses, so that both ends notice a failure.
	listenerHeartbeat = time.Second
	// sendTimeMax is how long sending one response may take before the listener is evicted.
	sendTimeMax = time.Minute
	// sendAheadBytes is how much gRPC buffers for a stream before the next Send blocks.
	sendAheadBytes = 64 << 10
)

var (
	errTooSlow  = status.Error(codes.ResourceExhausted, "the subscriber reads its messages too slowly")
	errNoRoom   = status.Error(codes.ResourceExhausted, "no room for more subscriptions on this node")
	errNotReady = status.Error(codes.Unavailable, "the node has not joined a cluster yet, or is stopping")
)

// HandleListeners sets a function that is called with the channels and patterns of each new Listener. The function may
// block, but must return when the channel canceled is closed. It returns another function, which is called when the
// listener ends. HandleListeners must be called before the node starts serving.
func (h *Hub) HandleListeners(onListener func(names [][]byte, canceled <-chan struct{}) (end func())) {
	h.onListener = onListener
}

// channelService implements flotillav1.ChannelsServer for clients of the gRPC port.
type channelService struct {
	flotillav1.UnimplementedChannelsServer
	hub *Hub
}

// Subscribe serves a Listener; see flotillav1.Channels.
func (s channelService) Subscribe(q *flotillav1.SubscribeRequest, stream flotillav1.Channels_SubscribeServer) error {
	h := s.hub
	canceled := stream.Context().Done()
	l := &Listener{hub: h, caller: access.CallerOf(stream.Context())}
	switch cluster, self := h.options.Identity(); {
	case self == 0 || h.options.Map() == nil:
		return errNotReady
	case q.ClusterId != "" && q.ClusterId != cluster:
		return status.Error(codes.FailedPrecondition, "the node belongs to another cluster")
	}
	memoryBytes, err := l.setNames(q)
	err = cmp.Or(err, l.checkPermissions(), h.refusal())
	if err != nil {
		return err
	}
	owner := admit.OwnerOf(stream.Context())
	if owner.Reserve(memoryBytes) != nil {
		return errNoRoom
	}
	defer owner.Release(memoryBytes)
	l.backlog = h.backlogs.open()
	defer l.backlog.close()
	defer l.eachName(h.Unsubscribe)
	l.eachName(h.Subscribe)
	h.Announce(canceled)
	if h.onListener != nil {
		defer h.onListener(slices.Concat(l.names[:]...), canceled)()
	}
	return l.serve(stream)
}

// refusal returns an error if clients should use another cluster. A listener here would then miss the messages that
// they publish.
func (h *Hub) refusal() error {
	if h.options.RefusalReason == nil {
		return nil
	}
	if reason := h.options.RefusalReason(); reason != "" {
		return status.Error(codes.Unavailable, reason)
	}
	return nil
}

// Listener is a subscriber at the gRPC port.
type Listener struct {
	hub    *Hub
	caller access.Caller
	names  [Spaces][][]byte
	// checkedUser is the version of the user that last passed checkPermissions. The check is repeated only for another
	// version.
	checkedUser *access.User
	backlog     *backlog
}

// setNames validates and deduplicates the names in a request. It returns the memory that the listener needs.
func (l *Listener) setNames(q *flotillav1.SubscribeRequest) (memoryBytes int, err error) {
	count := len(q.Channels) + len(q.Patterns)
	size := 0
	for _, name := range slices.Concat(q.Channels, q.Patterns) {
		size += len(name)
	}
	if count == 0 || count > listenerNamesMax || size > listenerNameBytesMax {
		return 0, status.Errorf(codes.InvalidArgument, "%d channels and patterns of %d bytes: want 1 to %d, of up to %d",
			count, size, listenerNamesMax, listenerNameBytesMax)
	}
	for space, names := range [...][][]byte{Channels: q.Channels, Patterns: q.Patterns} {
		l.names[space] = slices.CompactFunc(slices.SortedFunc(slices.Values(names), bytes.Compare), bytes.Equal)
	}
	return listenerOverheadBytes + size + count*nameOverheadBytes, nil
}

func (l *Listener) eachName(apply func(Space, string, Subscriber)) {
	for space, names := range l.names {
		for _, name := range names {
			apply(Space(space), string(name), l)
		}
	}
}

// checkPermissions returns an error unless the caller's current rules allow all subscriptions.
func (l *Listener) checkPermissions() error {
	u := l.caller.User()
	if u == nil || u == l.checkedUser {
		return nil
	}
	if r := l.refusal(u); r != nil {
		l.caller.RecordRefusal(r)
		if r.Suspended() {
			return status.Error(codes.Unavailable, r.Error())
		}
		return status.Error(codes.PermissionDenied, r.Error())
	}
	l.checkedUser = u
	return nil
}

func (l *Listener) refusal(u *access.User) *access.Refusal {
	if !u.On {
		return u.RefuseOff("subscribe")
	}
	for space, command := range [...]string{Channels: "subscribe", Patterns: "psubscribe"} {
		for _, name := range l.names[space] {
			if _, r := u.PermitArgs(0 /* db */, [][]byte{[]byte(command), name}); r != nil {
				return r
			}
		}
	}
	return nil
}

// Sees reports whether the listener may be told the name of a key.
func (l *Listener) Sees(db int, key []byte) bool {
	u := l.caller.User()
	return u == nil || u.Unrestricted() || u.May(catalog.Read, db, key)
}

// Deliver implements Subscriber.
func (l *Listener) Deliver(m *Message) bool { return l.backlog.add(m) }

// serve sends responses until the call ends. It checks rights after dequeuing messages, so it never sends a message
// that was published after the node learned of a revocation.
func (l *Listener) serve(stream flotillav1.Channels_SubscribeServer) error {
	responses := make(chan []queuedMessage, 1)
	sendResults := make(chan error, 1)
	defer close(responses)
	// Send from another goroutine. Send may block until the stream ends, and this function can end the stream only by
	// returning.
	go func() {
		for messages := range responses {
			sendResults <- respond(stream, messages)
		}
	}()
	heartbeat := time.NewTicker(listenerHeartbeat)
	defer heartbeat.Stop()
	// sendingSince is zero if no response is in flight.
	var sendingSince time.Time
	for heartbeatDue := true; ; {
		var messages []queuedMessage
		if sendingSince.IsZero() {
			messages = l.backlog.take()
		} else if time.Since(sendingSince) >= sendTimeMax {
			l.backlog.evict()
		}
		if err := cmp.Or(l.checkPermissions(), l.backlog.err()); err != nil {
			return err
		}
		if sendingSince.IsZero() && (heartbeatDue || len(messages) > 0) {
			sendingSince = time.Now()
			heartbeatDue = false
			responses <- messages
		}
		select {
		case err := <-sendResults:
			if err != nil {
				return err
			}
			sendingSince = time.Time{}
		case <-l.backlog.wake:
		case <-heartbeat.C:
			if err := l.hub.refusal(); err != nil {
				return err
			}
			heartbeatDue = true
		case <-stream.Context().Done():
			return status.FromContextError(stream.Context().Err()).Err()
		case <-l.hub.ctx.Done():
			return errNotReady
		}
	}
}

// respond sends a response, and returns when most of it has left this node. gRPC buffers a message of any size without
// blocking. So after a large response, respond sends an empty one, which blocks until the buffer has drained.
func respond(stream flotillav1.Channels_SubscribeServer, messages []queuedMessage) error {
	response := make(wire.Encoded, 0, 2*len(messages))
	size := 0
	for _, m := range messages {
		response = m.appendTo(response)
		size += m.size()
	}
	if err := stream.SendMsg(response); err != nil || size < sendAheadBytes {
		return err
	}
	return stream.SendMsg(wire.Encoded{})
}

package pubsub

import (
	"bytes"
	"cmp"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

const (
	// Limits of one call of Channels.Subscribe. Beyond them it is invalid.
	listenerNamesMax     = 64 << 10
	listenerNameBytesMax = 1 << 20
	// Limits of the memory of one listener's messages, and of all listeners of a node. Beyond them, a listener that
	// gets a message while others wait is ended, and a new one is refused.
	listenerBytesMax  = 32 << 20
	listenersBytesMax = 256 << 20
	// The memory of a subscription and of a message, without their bytes.
	nameOverheadBytes    = 256
	messageOverheadBytes = 128

	responseBytes = 1 << 20     // at which a response is full
	listenerBeat  = time.Second // between responses at most, so that both ends notice a failure
)

var (
	errTooSlow  = status.Error(codes.ResourceExhausted, "the subscriber reads its messages too slowly")
	errNoRoom   = status.Error(codes.ResourceExhausted, "no room for more subscriptions on this node")
	errNotReady = status.Error(codes.Unavailable, "the node has not joined a cluster yet, or is stopping")
)

// HandleListeners sets a function that gets the channels and patterns of each new Listener. It may wait until gone is
// closed. end is called when the listener has ended. HandleListeners must be called before the node serves.
func (h *Hub) HandleListeners(begin func(names [][]byte, gone <-chan struct{}) (end func())) {
	h.onListener = begin
}

// channelService is what clients of the gRPC port call.
type channelService struct {
	flotillav1.UnimplementedChannelsServer
	hub *Hub
}

// Subscribe serves a Listener; see flotillav1.Channels.
func (s channelService) Subscribe(q *flotillav1.SubscribeRequest, stream flotillav1.Channels_SubscribeServer) error {
	h, gone := s.hub, stream.Context().Done()
	l := &Listener{hub: h, caller: access.CallerOf(stream.Context()), wake: make(chan struct{}, 1)}
	switch cluster, self := h.options.Identity(); {
	case self == 0 || h.options.Map() == nil:
		return errNotReady
	case q.ClusterId != "" && q.ClusterId != cluster:
		return status.Error(codes.FailedPrecondition, "the node belongs to another cluster")
	}
	memory, err := l.setNames(q)
	if err = cmp.Or(err, l.permit()); err != nil {
		return err
	}
	defer h.listenerBytes.Add(-memory)
	if h.listenerBytes.Add(memory) > listenersBytesMax {
		return errNoRoom
	}
	defer l.end()
	l.each(h.Subscribe)
	h.Announce(gone)
	if h.onListener != nil {
		defer h.onListener(slices.Concat(l.names[:]...), gone)()
	}
	return l.serve(stream)
}

// Listener is a subscriber at the gRPC port.
type Listener struct {
	hub       *Hub
	caller    access.Caller
	names     [Spaces][][]byte
	permitted *access.User  // whose rules were last found to allow the names
	wake      chan struct{} // has an element if there may be something to do

	mu    sync.Mutex // guards what follows
	queue []*flotillav1.ChannelMessage
	bytes int  // of queue; they count in Hub.listenerBytes
	ended bool // it takes no more messages
}

// setNames takes the names of a request, each once, and returns their memory.
func (l *Listener) setNames(q *flotillav1.SubscribeRequest) (memory int64, err error) {
	count, size := len(q.Channels)+len(q.Patterns), 0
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
	return int64(size + count*nameOverheadBytes), nil
}

func (l *Listener) each(do func(Space, string, Subscriber)) {
	for space, names := range l.names {
		for _, name := range names {
			do(Space(space), string(name), l)
		}
	}
}

// permit returns an error unless the caller's present rules allow all subscriptions.
func (l *Listener) permit() error {
	u := l.caller.User()
	if u == nil || u == l.permitted {
		return nil
	}
	if r := l.refusal(u); r != nil {
		l.caller.Refused(r)
		return status.Error(codes.PermissionDenied, r.Error())
	}
	l.permitted = u
	return nil
}

func (l *Listener) refusal(u *access.User) *access.Refusal {
	if !u.On {
		return u.RefuseOff("subscribe")
	}
	for space, command := range [...]string{Channels: "subscribe", Patterns: "psubscribe"} {
		for _, name := range l.names[space] {
			if _, r := u.PermitArgs(0, [][]byte{[]byte(command), name}); r != nil {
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

func sizeOf(m *flotillav1.ChannelMessage) int {
	return len(m.Channel) + len(m.Payload) + len(m.Pattern) + messageOverheadBytes
}

// Deliver implements Subscriber.
func (l *Listener) Deliver(m *Message) bool {
	queued := &flotillav1.ChannelMessage{Channel: m.Channel, Payload: m.Payload, Pattern: m.Pattern}
	size := sizeOf(queued)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.ended:
		return false
	case l.bytes > 0 && (l.bytes+size > listenerBytesMax || l.hub.listenerBytes.Load() > listenersBytesMax):
		l.dropLocked()
		l.hub.slowListeners.Add(1)
	default:
		l.queue = append(l.queue, queued)
		l.holdLocked(size)
	}
	select {
	case l.wake <- struct{}{}:
	default:
	}
	return !l.ended
}

func (l *Listener) holdLocked(bytes int) {
	l.bytes += bytes
	l.hub.listenerBytes.Add(int64(bytes))
}

func (l *Listener) dropLocked() {
	l.queue, l.ended = nil, true
	l.holdLocked(-l.bytes)
}

// end removes the subscriptions, and the messages that wait.
func (l *Listener) end() {
	l.each(l.hub.Unsubscribe)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropLocked()
}

// take returns the oldest messages, as many as fit into a response. more says that others are left.
func (l *Listener) take() (messages []*flotillav1.ChannelMessage, more bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return nil, false, errTooSlow
	}
	n, size := 0, 0
	for ; n < len(l.queue) && size < responseBytes; n++ {
		size += sizeOf(l.queue[n])
	}
	messages = slices.Clone(l.queue[:n])
	clear(l.queue[:n])
	l.queue = l.queue[n:]
	l.holdLocked(-size)
	return messages, len(l.queue) > 0, nil
}

// serve sends responses until the call ends. It checks the rights after it has taken messages, so none is sent that
// was published after the node had learned of a revocation.
func (l *Listener) serve(stream flotillav1.Channels_SubscribeServer) error {
	beat := time.NewTicker(listenerBeat)
	defer beat.Stop()
	for due := true; ; {
		messages, more, err := l.take()
		if err = cmp.Or(l.permit(), err); err == nil && (due || len(messages) > 0) {
			err = stream.Send(&flotillav1.SubscribeResponse{Messages: messages})
		}
		if err != nil {
			return err
		}
		if due = false; more {
			continue
		}
		select {
		case <-l.wake:
		case <-beat.C:
			due = true
		case <-stream.Context().Done():
			return status.FromContextError(stream.Context().Err()).Err()
		case <-l.hub.ctx.Done():
			return errNotReady
		}
	}
}

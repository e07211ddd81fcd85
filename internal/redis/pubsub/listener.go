package pubsub

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

const (
	// Limits of one call of Channels.Subscribe. Beyond them it is invalid.
	listenerNamesMax     = 64 << 10
	listenerNameBytesMax = 1 << 20
	nameOverheadBytes    = 256 // the memory of a subscription, without its name
	// listenerOverheadBytes is the memory of a call, with the stacks of its two goroutines.
	listenerOverheadBytes = 16 << 10

	listenerBeat   = time.Second // between responses at most, so that both ends notice a failure
	sendTimeMax    = time.Minute // for one response. Then the listener is too slow
	sendAheadBytes = 64 << 10    // what gRPC takes for a stream before it makes the next Send wait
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
	l := &Listener{hub: h, caller: access.CallerOf(stream.Context())}
	switch cluster, self := h.options.Identity(); {
	case self == 0 || h.options.Map() == nil:
		return errNotReady
	case q.ClusterId != "" && q.ClusterId != cluster:
		return status.Error(codes.FailedPrecondition, "the node belongs to another cluster")
	}
	memory, err := l.setNames(q)
	if err = cmp.Or(err, l.permit(), h.refusal()); err != nil {
		return err
	}
	owner := admit.OwnerOf(stream.Context())
	if owner.Reserve(memory) != nil {
		return errNoRoom
	}
	defer owner.Release(memory)
	l.backlog = h.backlogs.open()
	defer l.backlog.close()
	defer l.each(h.Unsubscribe)
	l.each(h.Subscribe)
	h.Announce(gone)
	if h.onListener != nil {
		defer h.onListener(slices.Concat(l.names[:]...), gone)()
	}
	return l.serve(stream)
}

// refusal returns an error if a listener would wait for messages that are published at another cluster.
func (h *Hub) refusal() error {
	if h.options.Refusal == nil {
		return nil
	}
	if why := h.options.Refusal(); why != "" {
		return status.Error(codes.Unavailable, why)
	}
	return nil
}

// Listener is a subscriber at the gRPC port.
type Listener struct {
	hub       *Hub
	caller    access.Caller
	names     [Spaces][][]byte
	permitted *access.User // whose rules were last found to allow the names
	backlog   *backlog
}

// setNames takes the names of a request, each once, and returns the memory of the listener.
func (l *Listener) setNames(q *flotillav1.SubscribeRequest) (memory int, err error) {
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
	return listenerOverheadBytes + size + count*nameOverheadBytes, nil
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
		if r.Suspended() {
			return status.Error(codes.Unavailable, r.Error())
		}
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

// Deliver implements Subscriber.
func (l *Listener) Deliver(m *Message) bool { return l.backlog.add(m) }

// serve has responses sent until the call ends. It checks the rights after it has taken messages, so none is sent that
// was published after the node had learned of a revocation.
func (l *Listener) serve(stream flotillav1.Channels_SubscribeServer) error {
	responses, sent := make(chan []queued, 1), make(chan error, 1)
	defer close(responses)
	// Send may block until the stream ends, and that happens only when Subscribe returns.
	go func() {
		for messages := range responses {
			sent <- respond(stream, messages)
		}
	}()
	beat := time.NewTicker(listenerBeat)
	defer beat.Stop()
	var sendingSince time.Time // zero if no response is on its way
	for due := true; ; {
		var messages []queued
		if sendingSince.IsZero() {
			messages = l.backlog.take()
		} else if time.Since(sendingSince) >= sendTimeMax {
			l.backlog.giveUp()
		}
		if err := cmp.Or(l.permit(), l.backlog.err()); err != nil {
			return err
		}
		if sendingSince.IsZero() && (due || len(messages) > 0) {
			sendingSince, due = time.Now(), false
			responses <- messages
		}
		select {
		case err := <-sent:
			if err != nil {
				return err
			}
			sendingSince = time.Time{}
		case <-l.backlog.wake:
		case <-beat.C:
			if err := l.hub.refusal(); err != nil {
				return err
			}
			due = true
		case <-stream.Context().Done():
			return status.FromContextError(stream.Context().Err()).Err()
		case <-l.hub.ctx.Done():
			return errNotReady
		}
	}
}

// respond sends a response, and returns when little of it is left at this node. gRPC queues a response of any size at
// once, so an empty one follows a large one, and waits for it.
func respond(stream flotillav1.Channels_SubscribeServer, messages []queued) error {
	response, size := make(wire.Encoded, 0, 2*len(messages)), 0
	for _, m := range messages {
		response, size = m.appendTo(response), size+m.size()
	}
	if err := stream.SendMsg(response); err != nil || size < sendAheadBytes {
		return err
	}
	return stream.SendMsg(wire.Encoded{})
}

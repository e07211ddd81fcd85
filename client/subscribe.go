package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Message is what was published on a channel.
type Message struct {
	Channel string
	Payload []byte
	// Pattern is the pattern that matched the channel. It is set only for SubscribePatterns.
	Pattern string
}

// Publish sends a message to the subscribers of a channel, and returns how many subscriptions have got it. It is the
// Redis command PUBLISH. To publish only if a transaction takes effect, use that command with CommandOp.
func (c *Client) Publish(ctx context.Context, channel string, payload []byte) (receivers int, err error) {
	r, err := c.Do(ctx, "PUBLISH", channel, payload)
	if err != nil {
		return 0, err
	}
	n, err := r.Int()
	return int(n), err
}

// Subscription gets the messages of some channels. Make it with Client.Subscribe or Client.SubscribePatterns. All
// methods are safe for concurrent use.
//
// While the subscription is not interrupted, messages arrive at most once, and those of one publisher on one channel
// arrive in order. They are not stored. If the node fails, or the application falls too far behind (about 32 MiB, or a
// minute), the client subscribes again, and Next returns ErrMissed once. Messages from just before the interruption may
// then be repeated. Messages are also lost silently while the publisher's node cannot reach the subscriber's node, or
// if a leader fails. If every message counts, use a Stream or a Watcher.
type Subscription struct {
	client             *Client
	channels, patterns [][]byte

	// ctx is cancelled when the subscription ends, with the reason as its cause.
	ctx context.Context
	end context.CancelCauseFunc
	// confirmed is closed when a node first confirms the subscription.
	confirmed  chan struct{}
	deliveries chan delivery
	// ended is closed when run has returned.
	ended chan struct{}

	// mu guards lastFailure.
	mu sync.Mutex
	// lastFailure is why the last attempt ended.
	lastFailure error
}

// delivery is a result of Next.
type delivery struct {
	message Message
	err     error
}

// Subscribe subscribes to channels. Channels are shared with PUBLISH and SUBSCRIBE at the Redis port, and belong to no
// database. Subscribe returns when all nodes know of the subscription, so it receives everything published afterwards.
//
// ctx limits only this call. The subscription lasts until it or the client is closed.
func (c *Client) Subscribe(ctx context.Context, channels ...string) (*Subscription, error) {
	c.mistakeLog.warnIf(slices.ContainsFunc(channels, isPattern), "Subscribe", "a channel has a *, which stands only for itself: use SubscribePatterns")
	return c.subscribe(ctx, channels, nil)
}

// SubscribePatterns is like Subscribe, but for all channels that match patterns such as "orders.*", as in PSUBSCRIBE.
// A message arrives once for each pattern that matches.
func (c *Client) SubscribePatterns(ctx context.Context, patterns ...string) (*Subscription, error) {
	return c.subscribe(ctx, nil, patterns)
}

func (c *Client) subscribe(ctx context.Context, channels, patterns []string) (*Subscription, error) {
	s := &Subscription{
		client: c, channels: bytesOfAll(channels), patterns: bytesOfAll(patterns),
		confirmed: make(chan struct{}), deliveries: make(chan delivery), ended: make(chan struct{}),
	}
	if err := s.begin(ctx); err != nil {
		return nil, fmt.Errorf("subscribe: %w", err)
	}
	return s, nil
}

func bytesOfAll(names []string) [][]byte {
	encoded := make([][]byte, len(names))
	for i, name := range names {
		encoded[i] = []byte(name)
	}
	return encoded
}

// begin starts run, and waits until a node has confirmed the subscription.
func (s *Subscription) begin(ctx context.Context) error {
	c := s.client
	if c.watchDialer == nil {
		return errNoSubscriptions
	}
	ctx, cancel := c.withDefaultTimeout(ctx)
	defer cancel()
	if _, err := c.WaitMap(ctx); err != nil {
		return err
	}
	s.ctx, s.end = context.WithCancelCause(context.Background())
	if !c.goBackground(s.run) {
		return ErrClosed
	}
	select {
	case <-s.confirmed:
		return nil
	case <-s.ended:
		return context.Cause(s.ctx)
	case <-ctx.Done():
	}
	s.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	return interruptedError(ctx.Err(), cmp.Or(s.lastFailure, errSilent).Error(), ErrUnavailable)
}

var (
	errNoSubscriptions = fmt.Errorf("%w: subscriptions need a GRPCDialer", ErrInvalid)
	errSilent          = errors.New("no answer")
)

// run subscribes at a node, and subscribes again whenever the stream breaks, until the subscription ends.
func (s *Subscription) run() {
	defer close(s.ended)
	stopWatchingClose := context.AfterFunc(s.client.ctx, func() { s.end(ErrClosed) })
	defer stopWatchingClose()
	pauses := backoff.Backoff{First: watchBackoffMin, Max: watchBackoffMax}
	lastAddr := ""
	for tries := 0; ; tries++ {
		if addr := s.tryNodes(lastAddr); addr != "" {
			tries = 0
			lastAddr = addr
		}
		if tick.Sleep(s.ctx, pauses.Jittered(tries, s.client.options.Rand())) != nil {
			return
		}
	}
}

// tryNodes tries the nodes in turn until one serves the subscription. When that node's stream ends, tryNodes returns
// the node's address. It returns "" if no node served it, and ends the subscription after a permanent error. ErrDenied
// is permanent only if no other node accepts, because a node may not know of a new user or password yet.
func (s *Subscription) tryNodes(lastAddr string) (servingAddr string) {
	m := s.client.Map()
	nodes := subscriptionNodes(m, s.client.options.PreferZone, lastAddr)
	unusableNodes := 0
	var denial error
	for _, n := range nodes {
		served, err := s.listen(Target{Node: n.ID, Addr: n.Addr, ClusterID: m.ClusterID})
		if s.ctx.Err() != nil {
			return ""
		}
		s.mu.Lock()
		s.lastFailure = fmt.Errorf("node %d at %s: %w", n.ID, n.Addr, err)
		s.mu.Unlock()
		switch {
		case errors.Is(err, ErrOtherCluster):
			unusableNodes++
			if unusableNodes == len(nodes) {
				s.end(err)
			}
		case errors.Is(err, ErrInvalid):
			s.end(err)
			return ""
		case served:
			return n.Addr
		case errors.Is(err, ErrDenied):
			denial = err
		}
	}
	if denial != nil {
		s.end(denial)
	}
	return ""
}

// subscriptionNodes returns the nodes in the order in which to try them: those that are up and in the zone first, and
// the one that has just failed last.
func subscriptionNodes(m *shardmap.Map, zone, failedAddr string) []shardmap.Node {
	nodes := slices.DeleteFunc(slices.Clone(m.Nodes), func(n shardmap.Node) bool {
		return n.Addr == "" || n.State == shardmap.NodeRemoved
	})
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	rank := func(n shardmap.Node) int {
		switch {
		case n.Addr == failedAddr:
			return 3
		case n.State != shardmap.NodeUp:
			return 2
		case zone != "" && n.Zone != zone:
			return 1
		}
		return 0
	}
	slices.SortStableFunc(nodes, func(a, b shardmap.Node) int { return rank(a) - rank(b) })
	return nodes
}

// listen subscribes at one node, and delivers its messages until the stream ends.
func (s *Subscription) listen(target Target) (served bool, err error) {
	conn, err := s.client.watchConns.acquire(s.client.watchDialer, target)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	defer cancel(nil)
	defer func() { s.client.watchConns.release(conn, context.Cause(ctx) == errSilent) }()
	silence := conn.newSilenceTimer(func() { cancel(errSilent) })
	defer silence.stop()
	q := &flotillav1.SubscribeRequest{ClusterId: target.ClusterID, Channels: s.channels, Patterns: s.patterns}
	stream, err := flotillav1.NewChannelsClient(conn.channel).Subscribe(ctx, q)
	for err == nil {
		var response *flotillav1.SubscribeResponse
		response, err = stream.Recv()
		if err != nil {
			break
		}
		// Stop the timer, because the code below blocks until Next is called.
		silence.stop()
		if !served {
			served = true
			s.handleConfirmation()
		}
		for _, m := range response.GetMessages() {
			s.deliver(delivery{message: Message{string(m.Channel), nonNil(m.Payload), string(m.Pattern)}})
		}
		silence.start()
	}
	return served, cmp.Or(context.Cause(ctx), subscriptionError(err))
}

// handleConfirmation handles a node's confirmation. The first one unblocks Subscribe, and later ones deliver ErrMissed. The
// subscription is active again by then, so an application that reloads its data after ErrMissed misses no later change.
func (s *Subscription) handleConfirmation() {
	select {
	case <-s.confirmed:
		s.deliver(delivery{err: ErrMissed})
	default:
		close(s.confirmed)
	}
}

func (s *Subscription) deliver(d delivery) {
	if s.ctx.Err() != nil {
		return
	}
	select {
	case s.deliveries <- d:
	case <-s.ctx.Done():
	}
}

// subscriptionError explains why a node has ended a stream.
func subscriptionError(err error) error {
	switch s := status.Convert(err); s.Code() {
	case codes.PermissionDenied:
		return invalidOrDenied(refusals.Denied, s.Message())
	case codes.InvalidArgument:
		return invalidOrDenied(refusals.Other, s.Message())
	case codes.FailedPrecondition:
		return &explainedError{ErrOtherCluster.Error(), []error{ErrUnavailable, ErrOtherCluster}}
	}
	return readableError(err)
}

// Next waits for the next message, even while the cluster is unreachable. The subscription continues after ErrMissed
// and after the error of ctx. Any other error, such as ErrClosed or ErrDenied, means that it has ended.
func (s *Subscription) Next(ctx context.Context) (Message, error) {
	if err := cmp.Or(context.Cause(s.ctx), ctx.Err()); err != nil {
		return Message{}, err
	}
	select {
	case d := <-s.deliveries:
		return d.message, d.err
	case <-s.ctx.Done():
		return Message{}, context.Cause(s.ctx)
	case <-ctx.Done():
		return Message{}, ctx.Err()
	}
}

// Close ends the subscription, and waits for its goroutine.
func (s *Subscription) Close() error {
	s.end(ErrClosed)
	<-s.ended
	return nil
}

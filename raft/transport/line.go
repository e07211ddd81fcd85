package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/raft"
)

// line is the connection to a peer at one address. It consists of two gRPC connections. The first
// carries a stream of messages and one of pings, each with a goroutine that reopens it when it
// breaks. While neither node wants pings, the line rests: it has no streams, and after idleTime no
// connections. If the peer's address changes, a new line replaces this one.
type line struct {
	t    *Transport
	p    *peer
	addr string
	conn *grpc.ClientConn // messages and liveness
	bulk *grpc.ClientConn // snapshots; connects when there is one

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup // the two goroutines that run keep

	// Only the goroutine that sends messages uses these.
	taken   []raft.Message
	encoder batchEncoder

	mu          sync.Mutex // guards all below
	complaint   string     // the last reason that was logged; see complain
	socket      net.Conn   // the latest socket of conn; nil: none, or it was hung up
	socketSince time.Time
	hangUps     int // since the peer was last up
}

// The most that gRPC writes to a connection in one system call.
const (
	messagesWriteBytes = 32 << 10 // gRPC's default
	bulkWriteBytes     = 512 << 10
)

func (t *Transport) newLine(p *peer, addr string) (*line, error) {
	l := &line{t: t, p: p, addr: addr}
	var err error
	l.conn, err = t.newConn(addr, l.dial, grpc.WithWriteBufferSize(messagesWriteBytes))
	if err != nil {
		return nil, fmt.Errorf("transport: address %q of node %d: %w", addr, p.id, err)
	}
	// Only this connection has keepalives. On the other one they could wait too long behind messages.
	alive := keepalive.ClientParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}
	l.bulk, err = t.newConn(addr, t.dial, grpc.WithWriteBufferSize(bulkWriteBytes), grpc.WithKeepaliveParams(alive))
	if err != nil {
		l.conn.Close()
		return nil, fmt.Errorf("transport: address %q of node %d: %w", addr, p.id, err)
	}
	l.ctx, l.cancel = context.WithCancel(t.ctx)
	return l, nil
}

type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

func (t *Transport) dial(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, t.opts.Timing.ConnectTimeout+t.Lateness())
	defer cancel()
	return t.opts.Dial(ctx, addr)
}

// dial makes the first connection and remembers the socket, for hangUpIfUseless.
func (l *line) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := l.t.dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	s := &socket{Conn: conn, t: l.t}
	s.readAt.Store(&l.p.answeredAt)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.socket, l.socketSince = s, l.t.opts.Clock()
	return s, nil
}

// When a connection to a silent peer is replaced.
const (
	hangUpAfter     = 4 // times as long as a peer may be quiet
	hangUpDoublings = 2 // of that time, one for each new connection that has not helped
	hangUpMax       = 30 * time.Second
)

// hangUpIfUseless closes the socket of the first connection if the peer has been silent over it for long.
// The connection may be half open. TCP would notice that only after its retransmissions, and their
// intervals grow while the network is down. A new connection works as soon as the network is back. But the
// peer may also just be slow, and then a handshake makes it slower.
func (l *line) hangUpIfUseless(now, silentSince time.Time, quietMax time.Duration) {
	l.mu.Lock()
	socket := l.socket
	wait := min(hangUpAfter*quietMax<<min(l.hangUps, hangUpDoublings), max(hangUpMax, quietMax))
	useless := socket != nil && min(now.Sub(silentSince), now.Sub(l.socketSince)) > wait
	if useless {
		l.socket = nil
		l.hangUps++
	}
	l.mu.Unlock()
	if useless && socket.Close() == nil {
		l.t.count.streamsCancelled.Add(1)
	}
}

func (t *Transport) newConn(addr string, dial dialFunc, more ...grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+addr, append(slices.Concat(wire.DialOptions(), wire.NodeDialOptions(), more),
		grpc.WithTransportCredentials(t.opts.Credentials),
		grpc.WithContextDialer(dial),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: grpcbackoff.Config{
				BaseDelay: backoffBase, Multiplier: backoffMultiplier, Jitter: 0.2, MaxDelay: backoffMax,
			},
			MinConnectTimeout: hangUpMax, // includes the handshake, which takes long on a busy machine
		}),
		grpc.WithIdleTimeout(idleTime),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(ReceiveBytesMax)),
		grpc.WithDisableRetry(),
		grpc.WithDisableServiceConfig(),
	)...)
}

func (l *line) start() {
	l.wg.Add(2)
	go l.keep(l.sendMessages, func() { l.t.count.droppedUnreachable.Add(uint64(l.p.clearQueue())) })
	go l.keep(l.sendPings, func() {
		if l.p.broken() {
			l.t.announce()
		}
	})
}

// close ends the streams and waits for their goroutines.
func (l *line) close() {
	l.cancel()
	l.conn.Close()
	l.bulk.Close()
	l.wg.Wait()
}

// errResting ends a stream because neither node wants pings any more.
var errResting = errors.New("the line rests")

// keep runs one stream after another while pings are wanted, until the line is closed. It calls broken
// when one has ended for another reason.
func (l *line) keep(run func(resting <-chan struct{}) error, broken func()) {
	defer l.wg.Done()
	var twin time.Time // since when the peer reports a twin; zero: it does not
	for fruitless := 0; l.ctx.Err() == nil; {
		active, _ := l.p.activity()
		select {
		case <-active:
		case <-l.ctx.Done():
			return
		}
		_, resting := l.p.activity()
		began := l.t.opts.Clock()
		err := run(resting)
		if l.ctx.Err() != nil || errors.Is(err, errResting) {
			continue
		}
		broken()
		switch {
		case status.Code(err) != status.Code(errTwin):
			twin = time.Time{}
		case twin.IsZero():
			twin = began
		case began.Sub(twin) > l.t.opts.Timing.TwinAfter:
			l.t.opts.OnTwin(fmt.Errorf("%s is already running: %s is connected to another process with the same data or a copy of it. If this is the copy, delete it",
				nameOf(l.t.identity.Self), nameOf(l.p.id)))
		}
		l.t.count.streamsBroken.Add(1)
		l.complain(err)
		fruitless++
		if l.t.opts.Clock().Sub(began) > backoffMax {
			fruitless = 0
		}
		l.pause(fruitless, err)
	}
}

// reconnectBackoff is the pause after a stream has broken.
var reconnectBackoff = backoff.Backoff{First: backoffBase, Most: backoffMax, Factor: backoffMultiplier}

// pause waits before the next attempt. The pause grows with each attempt; it is RefusedPause if the
// peer refuses us. It ends early if the peer is heard, except after a refusal. If there is no
// connection, it then waits for gRPC's backoff.
func (l *line) pause(fruitless int, err error) {
	pause := reconnectBackoff.Wait(fruitless)
	revived := l.p.revival()
	if status.Code(err) == codes.FailedPrecondition {
		pause, revived = l.t.opts.Timing.RefusedPause, nil
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-revived:
	case <-l.ctx.Done():
		return
	}
	for {
		state := l.conn.GetState()
		if state == connectivity.Idle {
			l.conn.Connect()
		}
		if state != connectivity.TransientFailure || !l.conn.WaitForStateChange(l.ctx, state) {
			return
		}
	}
}

// heard ends the connection's backoff, because a ping from the peer has arrived.
func (l *line) heard() {
	if l.conn.GetState() == connectivity.TransientFailure {
		l.conn.ResetConnectBackoff()
	}
}

// complain logs why a stream has ended, unless the reason is the same as last time.
func (l *line) complain(err error) {
	text := status.Convert(err).Message()
	l.mu.Lock()
	same := text == l.complaint
	l.complaint = text
	l.mu.Unlock()
	if same {
		return
	}
	if status.Code(err) == codes.FailedPrecondition {
		if l.t.refusals.Record(nameOf(l.p.id), text) {
			l.t.log.Warn("peer refuses this node", "peer", l.p.id, "addr", l.addr, "err", text)
		}
		return
	}
	l.t.log.Info("stream to peer ended, reconnecting", "peer", l.p.id, "addr", l.addr, "err", text)
}

// connected is called when the peer is up. complain then logs the next reason in any case.
func (l *line) connected() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.complaint, l.hangUps = "", 0
}

// outgoing is an open stream to the peer.
type outgoing struct {
	ctx    context.Context // done when the stream has ended
	cancel context.CancelFunc
	ended  chan error // gets the reason when the stream has ended
}

// watch waits in the background until the stream ends. The peer sends nothing before that.
func watch(ctx context.Context, cancel context.CancelFunc, stream grpc.ClientStream) *outgoing {
	o := &outgoing{ctx: ctx, cancel: cancel, ended: make(chan error, 1)}
	go func() {
		err := stream.RecvMsg(new(flotillav1.RaftClosed))
		if err == nil {
			err = io.EOF
		}
		o.ended <- err
		cancel()
	}()
	return o
}

// end cancels the stream, waits for its watcher and returns why it ended.
func (o *outgoing) end() error {
	o.cancel()
	return <-o.ended
}

// finish ends a stream properly, so that the peer does not take its end for a death.
func (o *outgoing) finish(stream grpc.ClientStream) error {
	defer time.AfterFunc(finishTime, o.cancel).Stop()
	stream.CloseSend() // cannot fail
	<-o.ended
	return errResting
}

// finishTime is how long a stream waits for the peer to confirm its end.
const finishTime = time.Second

// outdated reports whether a stream to the peer must end, because the node was prepared for a
// feature level that the peer does not support. announced is the prepared level at the stream's
// beginning. The next stream announces the new one, so the peer refuses it.
func (l *line) outdated(announced uint32) bool {
	prepared := l.t.opts.Levels.Prepared()
	return prepared != announced && l.p.highest.Load() < prepared
}

// sendMessages runs one stream of messages until it breaks.
func (l *line) sendMessages(resting <-chan struct{}) error {
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	stream, err := flotillav1.NewRaftTransportClient(l.conn).Messages(ctx)
	if err != nil {
		return err
	}
	out := watch(ctx, cancel, stream)
	first := l.t.envelopeTo(l.p.id)
	announced := first.OldestProtocol
	if l.send(stream, first, nil) == nil {
		l.t.count.streamsOpened.Add(1)
		l.t.log.Debug("stream to peer opened", "peer", l.p.id, "addr", l.addr)
		for err == nil {
			err = l.sendBatch(out.ctx, resting, stream, announced)
		}
		if errors.Is(err, errResting) {
			return out.finish(stream)
		}
	}
	return out.end()
}

type messagesClient = grpc.ClientStreamingClient[flotillav1.RaftBatch, flotillav1.RaftClosed]

// sendBatch waits until messages are queued and sends as many as fit in one batch.
func (l *line) sendBatch(ctx context.Context, resting <-chan struct{}, stream messagesClient, announced uint32) error {
	for {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		l.taken = l.p.take(l.taken[:0], l.t.opts.Limits.BatchBytes)
		if len(l.taken) > 0 {
			break
		}
		select {
		case <-l.p.wake:
			runtime.Gosched() // lets other goroutines add their messages to the batch
		case <-resting:
			return errResting
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if l.outdated(announced) {
		l.t.count.droppedUnreachable.Add(uint64(len(l.taken)))
		clear(l.taken)
		return context.Canceled
	}
	err := l.send(stream, nil, l.taken)
	clear(l.taken)
	return err
}

func (l *line) send(stream messagesClient, first *flotillav1.Envelope, ms []raft.Message) error {
	err := stream.Send(l.encoder.encode(first, ms))
	l.encoder.release()
	count := &l.t.count
	if err != nil {
		count.droppedUnreachable.Add(uint64(len(ms)))
		return err
	}
	count.batchesSent.Add(1)
	count.messagesSent.Add(uint64(len(ms)))
	bytes := 0
	for i := range ms {
		bytes += messageBytes(&ms[i])
	}
	count.bytesSent.Add(uint64(bytes))
	return nil
}

// sendPings runs one stream of pings until it breaks. It sends the first ping immediately. The last
// one says that this node wants no more.
func (l *line) sendPings(<-chan struct{}) error {
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	stream, err := flotillav1.NewRaftTransportClient(l.conn).Liveness(ctx)
	if err != nil {
		return err
	}
	out := watch(ctx, cancel, stream)
	timing := &l.t.opts.Timing
	quick, slow := tick.New(timing.PingInterval), tick.New(slowPings*timing.PingInterval)
	defer quick.Stop()
	defer slow.Stop()
	first := l.t.envelopeTo(l.p.id)
	announced := first.OldestProtocol
	var told *roster
	for {
		if l.outdated(announced) {
			return out.end()
		}
		to := l.p.state()
		if !isStuck(l.t.handler) {
			var next ping
			next, to = l.p.nextPing(l.t.opts.Clock(), l.t.opts.Wall())
			next.leaving, next.finder = l.t.leaving.Load(), l.t.finder.Load()
			told = l.t.circle.annotate(&next, to, told)
			if stream.Send(encodePing(first, next)) != nil {
				return out.end()
			}
			first = nil
			l.t.count.pingsSent.Add(1)
		}
		ticker := quick
		switch to.pace {
		case paceNone:
			return out.finish(stream)
		case paceSlow:
			ticker = slow
		}
		select {
		case <-ticker.C:
			ticker.Again()
		case <-l.p.kick:
		case <-ctx.Done():
			return out.end()
		}
	}
}

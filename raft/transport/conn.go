package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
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
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// peerConn holds the gRPC connections to a peer at one address. While
// neither node wants pings, it is idle: it has no streams, and closes its
// connections after idleTime. If the peer's address changes, a new peerConn
// replaces this one.
type peerConn struct {
	t    *Transport
	p    *peer
	addr string
	// messages carries a stream of Raft messages and a stream of pings. Each has a goroutine that reopens it when it
	// breaks.
	messages *grpc.ClientConn
	// bulk carries snapshots and checkpoint calls. It connects on demand.
	bulk *grpc.ClientConn
	// detour belongs to the latest stream of messages, and has the connection for large entries. It is nil at first.
	detour atomic.Pointer[detourSender]

	ctx    context.Context
	cancel context.CancelFunc
	// wg tracks the two goroutines that run maintainStream.
	wg sync.WaitGroup

	// mu guards the fields below.
	mu sync.Mutex
	// lastLogged is the last error text that logStreamEnd has seen.
	lastLogged string
	// socket is the latest socket of the messages connection. It is nil before the first dial and after redialIfSilent
	// has closed it.
	socket      net.Conn
	socketSince time.Time
	// redials counts the sockets that redialIfSilent has closed since the peer was last up.
	redials int
}

// These buffer sizes limit what gRPC writes to a connection in one system call. messagesWriteBytes is gRPC's default.
const (
	messagesWriteBytes = 32 << 10
	bulkWriteBytes     = 512 << 10
)

func (t *Transport) newPeerConn(p *peer, addr string) (*peerConn, error) {
	pc := &peerConn{t: t, p: p, addr: addr}
	var err error
	pc.messages, err = t.newConn(addr, pc.dial, grpc.WithWriteBufferSize(messagesWriteBytes))
	if err != nil {
		return nil, fmt.Errorf("transport: address %q of node %d: %w", addr, p.id, err)
	}
	// Only the bulk connection has keepalives. On the messages connection, they could queue behind messages for too
	// long.
	keepaliveParams := keepalive.ClientParameters{Time: keepaliveTime, Timeout: keepaliveTimeout}
	pc.bulk, err = t.newConn(addr, t.dial, grpc.WithWriteBufferSize(bulkWriteBytes), grpc.WithKeepaliveParams(keepaliveParams))
	if err != nil {
		pc.messages.Close()
		return nil, fmt.Errorf("transport: address %q of node %d: %w", addr, p.id, err)
	}
	pc.ctx, pc.cancel = context.WithCancel(t.ctx)
	return pc, nil
}

type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

func (t *Transport) dial(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, t.opts.Timing.ConnectTimeout+t.Lateness())
	defer cancel()
	return t.opts.Dial(ctx, addr)
}

// dial opens a socket for the messages connection, and remembers it for redialIfSilent.
func (pc *peerConn) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := pc.t.dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	s := &socket{Conn: conn, t: pc.t}
	s.readAt.Store(&pc.p.outboundReadAt)
	pc.mu.Lock()
	defer pc.mu.Unlock()
	pc.socket = s
	pc.socketSince = pc.t.opts.Clock()
	return s, nil
}

// The connection to a silent peer is replaced after redialAfter times the peer's liveness timeout. The wait doubles
// with each replacement that has not helped, at most redialDoublings times, and is capped at redialMax.
const (
	redialAfter     = 4
	redialDoublings = 2
	redialMax       = 30 * time.Second
)

// redialIfSilent closes the socket of the messages connection if the peer has been silent for a long time, so that gRPC
// reconnects. The connection may be half open. TCP would notice that only after its retransmissions, whose intervals
// grow while the network is down, whereas a new connection works as soon as the network is back. The wait is long
// because the peer may just be slow, and a handshake would slow it down further.
func (pc *peerConn) redialIfSilent(now, silentSince time.Time, timeout time.Duration) {
	pc.mu.Lock()
	socket := pc.socket
	wait := min(redialAfter*timeout<<min(pc.redials, redialDoublings), max(redialMax, timeout))
	expired := socket != nil && min(now.Sub(silentSince), now.Sub(pc.socketSince)) > wait
	if expired {
		pc.socket = nil
		pc.redials++
	}
	pc.mu.Unlock()
	if expired && socket.Close() == nil {
		pc.t.counters.streamsCancelled.Add(1)
	}
}

func (t *Transport) newConn(addr string, dial dialFunc, extraOptions ...grpc.DialOption) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+addr, append(slices.Concat(wire.DialOptions(), wire.NodeDialOptions(), extraOptions, t.opts.DialOptions),
		grpc.WithTransportCredentials(t.opts.Credentials),
		grpc.WithContextDialer(dial),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: grpcbackoff.Config{
				BaseDelay: backoffBase, Multiplier: backoffMultiplier, Jitter: 0.2, MaxDelay: backoffMax,
			},
			// This timeout includes the handshake, which can be slow on a busy machine.
			MinConnectTimeout: redialMax,
		}),
		grpc.WithIdleTimeout(idleTime),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(ReceiveBytesMax)),
		grpc.WithDisableRetry(),
		grpc.WithDisableServiceConfig(),
	)...)
}

func (pc *peerConn) start() {
	pc.wg.Add(2)
	go pc.maintainStream(pc.sendMessages, func() { pc.t.counters.droppedUnreachable.Add(uint64(pc.p.clearQueue())) })
	go pc.maintainStream(pc.sendPings, func() {
		if pc.p.markBroken() {
			pc.t.signalChange()
		}
	})
}

// close ends the streams and waits for their goroutines.
func (pc *peerConn) close() {
	pc.cancel()
	pc.messages.Close()
	pc.bulk.Close()
	pc.wg.Wait()
}

// errIdle ends a stream because neither node wants pings any more.
var errIdle = errors.New("the stream is idle")

// maintainStream keeps a stream open while pings are wanted, until the
// peerConn is closed. The function runStream opens one stream and returns when
// it ends. The function onBroken is called whenever a stream ends
// unexpectedly.
func (pc *peerConn) maintainStream(runStream func(idle <-chan struct{}) error, onBroken func()) {
	defer pc.wg.Done()
	// twinSince is when the peer began refusing us because it is connected to
	// another process with our node ID (errTwin). It is zero if the peer is not
	// doing so.
	var twinSince time.Time
	for failures := 0; pc.ctx.Err() == nil; {
		active, _ := pc.p.activity()
		select {
		case <-active:
		case <-pc.ctx.Done():
			return
		}
		_, idle := pc.p.activity()
		start := pc.t.opts.Clock()
		err := runStream(idle)
		if pc.ctx.Err() != nil || errors.Is(err, errIdle) {
			continue
		}
		onBroken()
		switch {
		case status.Code(err) != status.Code(errTwin):
			twinSince = time.Time{}
		case twinSince.IsZero():
			twinSince = start
		case start.Sub(twinSince) > pc.t.opts.Timing.TwinAfter:
			pc.t.opts.OnTwin(fmt.Errorf("%s is already running: %s is connected to another process with the same data or a copy of it. If this is the copy, delete it",
				nodeName(pc.t.identity.Self), nodeName(pc.p.id)))
		}
		pc.t.counters.streamsBroken.Add(1)
		pc.logStreamEnd(err)
		failures++
		if pc.t.opts.Clock().Sub(start) > backoffMax {
			failures = 0
		}
		pc.pause(failures, err)
	}
}

// reconnectBackoff is the pause after a stream has broken.
var reconnectBackoff = backoff.Backoff{First: backoffBase, Max: backoffMax, Factor: backoffMultiplier}

// pause waits before the next attempt to open a stream. The wait grows with
// the number of failures, and ends early if a ping from the peer arrives. If
// the peer has refused us, the wait always lasts RefusedPause. If the
// connection is down, the method then also waits for gRPC's own backoff.
func (pc *peerConn) pause(failures int, err error) {
	delay := reconnectBackoff.Delay(failures)
	revived := pc.p.revivedChannel()
	if status.Code(err) == codes.FailedPrecondition {
		delay = pc.t.opts.Timing.RefusedPause
		revived = nil
	}
	timer := time.NewTimer(delay)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-revived:
	case <-pc.ctx.Done():
		return
	}
	for {
		state := pc.messages.GetState()
		if state == connectivity.Idle {
			pc.messages.Connect()
		}
		if state != connectivity.TransientFailure || !pc.messages.WaitForStateChange(pc.ctx, state) {
			return
		}
	}
}

// resetBackoff ends the connection's backoff, because a ping from the peer has arrived.
func (pc *peerConn) resetBackoff() {
	if pc.messages.GetState() == connectivity.TransientFailure {
		pc.messages.ResetConnectBackoff()
	}
}

// logStreamEnd logs why a stream has ended, unless the reason is the same as last time.
func (pc *peerConn) logStreamEnd(err error) {
	text := status.Convert(err).Message()
	pc.mu.Lock()
	isRepeat := text == pc.lastLogged
	pc.lastLogged = text
	pc.mu.Unlock()
	if isRepeat {
		return
	}
	if status.Code(err) == codes.FailedPrecondition {
		if pc.t.refusals.Record(nodeName(pc.p.id), text) {
			pc.t.log.Warn("peer refuses this node", "peer", pc.p.id, "addr", pc.addr, "err", text)
		}
		return
	}
	pc.t.log.Info("stream to peer ended, reconnecting", "peer", pc.p.id, "addr", pc.addr, "err", text)
}

// resetAfterPeerUp is called when the peer is up. It resets the redial backoff and the suppression of repeated log lines.
func (pc *peerConn) resetAfterPeerUp() {
	pc.mu.Lock()
	defer pc.mu.Unlock()
	pc.lastLogged = ""
	pc.redials = 0
}

// outgoingStream is an open stream to the peer.
type outgoingStream struct {
	// ctx is done when the stream has ended.
	ctx    context.Context
	cancel context.CancelFunc
	// ended receives the error with which the stream ended.
	ended chan error
}

// watchStream starts a goroutine that waits until the stream ends. The peer
// sends nothing before that.
func watchStream(ctx context.Context, cancel context.CancelFunc, stream grpc.ClientStream) *outgoingStream {
	o := &outgoingStream{ctx: ctx, cancel: cancel, ended: make(chan error, 1)}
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

// end cancels the stream, waits for the goroutine of watchStream, and returns
// why the stream ended.
func (o *outgoingStream) end() error {
	o.cancel()
	return <-o.ended
}

// finish closes a stream gracefully, so that the peer does not conclude that this node has died.
func (o *outgoingStream) finish(stream grpc.ClientStream) error {
	defer time.AfterFunc(finishTime, o.cancel).Stop()
	// CloseSend never returns an error.
	stream.CloseSend()
	<-o.ended
	return errIdle
}

// finishTime is how long a stream waits for the peer to confirm its end.
const finishTime = time.Second

// isOutdated reports whether a stream must end because this node now requires
// a feature level that the peer does not support. sentLevel is the level that
// this node required when the stream began. The next stream's envelope carries
// the new level, and the peer refuses that stream.
func (pc *peerConn) isOutdated(sentLevel uint32) bool {
	prepared := pc.t.opts.Levels.Prepared()
	return prepared != sentLevel && pc.p.highestLevel.Load() < prepared
}

// sendPings runs one stream of pings until it breaks or becomes idle. It sends the first ping immediately. Before it
// goes idle, it sends a last ping to say that this node wants no more.
func (pc *peerConn) sendPings(<-chan struct{}) error {
	ctx, cancel := context.WithCancel(pc.ctx)
	defer cancel()
	stream, err := flotillav1.NewRaftTransportClient(pc.messages).Liveness(ctx)
	if err != nil {
		return err
	}
	out := watchStream(ctx, cancel, stream)
	timing := &pc.t.opts.Timing
	quickTicker := tick.New(timing.PingInterval)
	slowTicker := tick.New(slowPingFactor * timing.PingInterval)
	defer quickTicker.Stop()
	defer slowTicker.Stop()
	envelope := pc.t.envelopeTo(pc.p.id)
	sentLevel := envelope.OldestProtocol
	var sentList *servingList
	for {
		if pc.isOutdated(sentLevel) {
			return out.end()
		}
		state := pc.p.state()
		if pc.t.handler.Stuck() == "" {
			var next ping
			next, state = pc.p.nextPing(pc.t.opts.Clock(), pc.t.opts.Wall())
			next.leaving = pc.t.leaving.Load()
			next.finderOpen = pc.t.finderOpen.Load()
			next.work = pc.t.opts.Pacer.SignalFor(pc.p.id)
			sentList = pc.t.policy.annotate(&next, state, sentList)
			if stream.Send(encodePing(envelope, next)) != nil {
				return out.end()
			}
			envelope = nil
			pc.t.counters.pingsSent.Add(1)
		}
		ticker := quickTicker
		switch state.pace {
		case paceNone:
			return out.finish(stream)
		case paceSlow:
			ticker = slowTicker
		}
		select {
		case <-ticker.C:
			ticker.ScheduleNext()
		case <-pc.p.pingNow:
		case <-ctx.Done():
			return out.end()
		}
	}
}

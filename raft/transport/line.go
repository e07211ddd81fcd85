package transport

import (
	"context"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/raft"
)

// line is the connection to a peer at one address. It consists of two gRPC connections. The first
// carries a stream of messages and one of pings, each with a goroutine that reopens it when it
// breaks. If the peer's address changes, a new line replaces this one.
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

	mu           sync.Mutex // guards all below
	cancelSend   context.CancelFunc
	sendingSince time.Time // start of the Send in progress; zero: none
	complaint    string    // the last reason that was logged; see complain
	socket       net.Conn  // the latest socket of conn; nil: none, or hangUp has closed it
	socketSince  time.Time
}

// The most that gRPC writes to a connection in one system call.
const (
	messagesWriteBytes = 32 << 10 // gRPC's default
	bulkWriteBytes     = 512 << 10
)

func (t *Transport) newLine(p *peer, addr string) (*line, error) {
	l := &line{t: t, p: p, addr: addr}
	var err error
	l.conn, err = t.newConn(addr, l.dial, messagesWriteBytes)
	if err != nil {
		return nil, fmt.Errorf("transport: address %q of node %d: %w", addr, p.id, err)
	}
	l.bulk, err = t.newConn(addr, t.opts.Dial, bulkWriteBytes)
	if err != nil {
		l.conn.Close()
		return nil, fmt.Errorf("transport: address %q of node %d: %w", addr, p.id, err)
	}
	l.ctx, l.cancel = context.WithCancel(t.ctx)
	return l, nil
}

type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// dial makes the first connection and remembers the socket, for hangUp.
func (l *line) dial(ctx context.Context, addr string) (net.Conn, error) {
	socket, err := l.t.opts.Dial(ctx, addr)
	if err == nil {
		l.mu.Lock()
		l.socket, l.socketSince = socket, l.t.opts.Clock()
		l.mu.Unlock()
	}
	return socket, err
}

// hangUp closes the socket of the first connection, because the peer has gone down or does not come
// up over it. The connection may be half open. TCP would notice that only after its
// retransmissions, and their intervals grow while the network is down. A new connection works as
// soon as the network is back.
func (l *line) hangUp() {
	l.mu.Lock()
	socket := l.socket
	l.socket = nil
	l.mu.Unlock()
	if socket != nil {
		socket.Close()
	}
}

func (t *Transport) newConn(addr string, dial dialFunc, writeBytes int) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+addr, append(wire.DialOptions(),
		grpc.WithTransportCredentials(t.opts.Credentials),
		grpc.WithContextDialer(dial),
		grpc.WithUserAgent(wire.NodeAgent),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: backoffBase, Multiplier: backoffMultiplier, Jitter: 0.2, MaxDelay: backoffMax},
			MinConnectTimeout: t.opts.Timing.ConnectTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveTime, Timeout: keepaliveTimeout, PermitWithoutStream: true}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(ReceiveBytesMax)),
		grpc.WithDisableRetry(),
		grpc.WithWriteBufferSize(writeBytes),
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

// keep runs one stream after another until the line is closed. It calls broken when one has ended.
func (l *line) keep(run func() error, broken func()) {
	defer l.wg.Done()
	var twin time.Time // since when the peer reports a twin; zero: it does not
	for fruitless := 0; l.ctx.Err() == nil; {
		began := l.t.opts.Clock()
		err := run()
		if l.ctx.Err() != nil {
			return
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
		l.rest(fruitless, err)
	}
}

// rest pauses before the next attempt. The pause grows with each attempt; it is RefusedPause if the
// peer refuses us. It ends early if the peer is heard, except after a refusal. If there is no
// connection, rest then waits for gRPC's backoff.
func (l *line) rest(fruitless int, err error) {
	pause := backoffBase
	for range fruitless {
		pause = min(backoffMax, time.Duration(float64(pause)*backoffMultiplier))
	}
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
		if l.t.refusals.News(nameOf(l.p.id), text) {
			l.t.log.Warn("peer refuses this node", "peer", l.p.id, "addr", l.addr, "err", text)
		}
		return
	}
	l.t.log.Info("stream to peer ended, reconnecting", "peer", l.p.id, "addr", l.addr, "err", text)
}

// connected is called when the peer is up: complain then logs the next reason in any case.
func (l *line) connected() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.complaint = ""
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

// outdated reports whether a stream to the peer must end, because the node was prepared for a
// feature level that the peer does not support. announced is the prepared level at the stream's
// beginning. The next stream announces the new one, so the peer refuses it.
func (l *line) outdated(announced uint32) bool {
	prepared := l.t.opts.Levels.Prepared()
	return prepared != announced && l.p.highest.Load() < prepared
}

// sendMessages runs one stream of messages until it breaks.
func (l *line) sendMessages() error {
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	l.setCancelSend(cancel)
	defer l.setCancelSend(nil)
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
		for l.sendBatch(out.ctx, stream, announced) == nil {
		}
	}
	return out.end()
}

// sendBatch waits until messages are queued and sends as many as fit in one batch.
func (l *line) sendBatch(ctx context.Context, stream grpc.ClientStreamingClient[flotillav1.RaftBatch, flotillav1.RaftClosed], announced uint32) error {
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

func (l *line) send(stream grpc.ClientStreamingClient[flotillav1.RaftBatch, flotillav1.RaftClosed], first *flotillav1.Envelope, ms []raft.Message) error {
	l.setSendingSince(l.t.opts.Clock())
	err := stream.Send(l.encoder.encode(first, ms))
	l.setSendingSince(time.Time{})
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

func (l *line) setCancelSend(cancel context.CancelFunc) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancelSend = cancel
}

func (l *line) setSendingSince(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sendingSince = now
}

// suspect is called regularly while the peer is not up. It cancels the stream of messages if the
// peer has just gone down, or if a Send has been blocked for suspectAfter. It closes the connection
// if the peer has just gone down, or if the connection is older than hangUpAfter and the peer has
// not come up.
func (l *line) suspect(now time.Time, wentDown bool, suspectAfter time.Duration) {
	l.mu.Lock()
	cancel := l.cancelSend
	blocked := !l.sendingSince.IsZero() && now.Sub(l.sendingSince) > suspectAfter
	useless := now.Sub(l.socketSince) > hangUpAfter*suspectAfter
	l.mu.Unlock()
	if cancel != nil && (wentDown || blocked) {
		cancel()
		l.t.count.streamsCancelled.Add(1)
	}
	if wentDown || useless {
		l.hangUp()
	}
}

// hangUpAfter is the age, as a multiple of SuspectAfter, at which a connection to a peer that is
// not up is replaced by a new one.
const hangUpAfter = 4

// sendPings runs one stream of pings until it breaks. It sends the first ping immediately.
func (l *line) sendPings() error {
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	stream, err := flotillav1.NewRaftTransportClient(l.conn).Liveness(ctx)
	if err != nil {
		return err
	}
	out := watch(ctx, cancel, stream)
	ticker := tick.New(l.t.opts.Timing.PingInterval)
	defer ticker.Stop()
	first := l.t.envelopeTo(l.p.id)
	announced := first.OldestProtocol
	for {
		if l.outdated(announced) {
			return out.end()
		}
		if !isStuck(l.t.handler) {
			next := l.p.nextPing(l.t.opts.Clock(), l.t.opts.Wall())
			next.leaving, next.finder = l.t.leaving.Load(), l.t.finder.Load()
			if stream.Send(encodePing(first, next)) != nil {
				return out.end()
			}
			first = nil
			l.t.count.pingsSent.Add(1)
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

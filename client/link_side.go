package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// A node reads the messages of a connection in order, and delays (throttles) them while it is short of memory. So a link,
// the client's connection to one node, opens up to two more, called side connections. One is for large requests (over
// admit.AllowanceMax, 64 KiB), so that they do not delay others. The other is for urgent requests, such as lock renewals,
// so that others do not delay them. Nodes do not throttle each other, so their links have no connection for urgent
// requests. They have one for large responses instead; see link_reads.go and link_bulk.go.

const (
	// congestedBytes is the message size above which a link expects its first connection to be throttled.
	congestedBytes = admit.AllowanceMax / 2
	// sideDialsMax limits the attempts to open the connection for large requests.
	sideDialsMax = 5
)

// sideQueue queues the requests for a side connection. It needs no limit, because the client limits the calls in progress.
// Large requests and reads that expire in the queue are dropped when their turn comes.
type sideQueue struct {
	// poke signals that the queue may be non-empty.
	poke chan struct{}

	// mu guards the fields below.
	mu    sync.Mutex
	queue []*flotillav1.Request
	// queuedAt has the time at which each request was queued.
	queuedAt []time.Time
}

func (s *sideQueue) push(q *flotillav1.Request) {
	s.mu.Lock()
	position := len(s.queue)
	if len(q.GetTxn().GetParticipants()) > 0 && requestBytes(q) > admit.AllowanceMax {
		// The request that decides a transaction on several groups goes first, because the other groups hold locks
		// until it arrives.
		position = 0
	}
	s.queue = slices.Insert(s.queue, position, q)
	s.queuedAt = slices.Insert(s.queuedAt, position, time.Now())
	s.mu.Unlock()
	wakeup.Send(s.poke)
}

// next waits for the requests of the next message. It returns none if ctx has ended.
func (s *sideQueue) next(ctx context.Context) (requests []*flotillav1.Request, queuedAt []time.Time) {
	if !s.wait(ctx) {
		return nil, nil
	}
	return s.take()
}

// wait waits until the queue has a request. It returns false if ctx has ended.
func (s *sideQueue) wait(ctx context.Context) bool {
	for ctx.Err() == nil && s.isEmpty() {
		select {
		case <-s.poke:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

func (s *sideQueue) isEmpty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.queue) == 0
}

// take removes the requests of the next message.
func (s *sideQueue) take() (requests []*flotillav1.Request, queuedAt []time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, _ := messageLength(s.queue)
	requests, queuedAt = slices.Clone(s.queue[:n]), s.queuedAt[:n]
	// Drop the references, because the requests may be large.
	clear(s.queue[:n])
	s.queue, s.queuedAt = s.queue[n:], s.queuedAt[n:]
	return requests, queuedAt
}

func (s *sideQueue) takeAll() []*flotillav1.Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	queue := s.queue
	s.queue, s.queuedAt = nil, nil
	return queue
}

// divertLarge passes the large requests of a message to their own connection, and returns the others and their size.
func (l *link) divertLarge(ctx context.Context, firstConn Conn, message []*flotillav1.Request) (small []*flotillav1.Request, bytes int) {
	small = message[:0]
	for _, q := range message {
		size := requestBytes(q)
		exceedsAllowance := size > admit.AllowanceMax && len(q.Frame) == 0
		if size > messageBytesMax || exceedsAllowance {
			l.startLarge.Do(func() { l.client.goroutines.Go(func() { l.pumpLarge(ctx, firstConn) }) })
			l.large.push(q)
		} else {
			small = append(small, q)
			bytes += size
		}
	}
	return small, bytes
}

// patienceOf returns how long the caller of a request waits for all its attempts.
func patienceOf(q *flotillav1.Request) time.Duration {
	return time.Duration(max(q.PatienceMs, q.TimeoutMs)) * time.Millisecond
}

// refuseIfExpired refuses a request that has used up most of its time in a queue, and reports whether it did.
func (l *link) refuseIfExpired(q *flotillav1.Request, queuedAt time.Time) bool {
	patience := patienceOf(q)
	isExpired := time.Since(queuedAt) > patience-min(patience/8, time.Second)
	if isExpired {
		l.failRequests(flotillav1.Code_BUSY, "the request has waited too long behind other large ones", q.Id)
	}
	return isExpired
}

// handleSideDelivery is handleDelivery for an application's side connections. It keeps only the text of an error. Another
// cluster may have taken over the address, and the router would wrongly conclude from routing.ErrForeign that the
// requests on the first connection had no effect.
func (l *link) handleSideDelivery(responses []*flotillav1.Response, err error) {
	if err != nil {
		err = errors.New(err.Error())
	}
	l.handleDelivery(responses, err)
}

// pumpLarge sends large requests until the link ends.
func (l *link) pumpLarge(ctx context.Context, firstConn Conn) {
	directConn, isDirect := firstConn.(*grpcConn)
	if !isDirect {
		l.pumpBulk(ctx, firstConn, &l.large)
		return
	}
	// If the dial fails, the node may be at its connection limit, so share the first connection.
	if conn, err := l.dialSide(ctx); err == nil {
		defer closeWhenDone(ctx, conn)()
		if sideConn, ok := conn.(*grpcConn); ok {
			directConn = sideConn
		}
	}
	l.exchangeAll(ctx, directConn)
}

// pumpUrgent sends urgent requests until the link ends. It connects when the first one comes.
func (l *link) pumpUrgent(ctx context.Context, firstConn *grpcConn) {
	requests, _ := l.urgent.next(ctx)
	if len(requests) == 0 {
		return
	}
	conn, err := l.dial(ctx, l.handleSideDelivery)
	if err != nil {
		// The node may be at its connection limit. A separate stream on the first connection also helps.
		conn, err = openBatch(ctx, firstConn.cc, firstConn.clusterID, l.handleSideDelivery)
	}
	if err != nil {
		l.handleSideDelivery(nil, err)
		return
	}
	defer closeWhenDone(ctx, conn)()
	for ; len(requests) > 0; requests, _ = l.urgent.next(ctx) {
		if err := conn.Send(requests); err != nil {
			l.handleSideDelivery(nil, err)
			return
		}
	}
}

func (l *link) dialSide(ctx context.Context) (Conn, error) {
	conn, err := l.dial(ctx, l.handleSideDelivery)
	// Retry, because the node may only be busy.
	for tries := 1; err != nil && tries < sideDialsMax && ctx.Err() == nil; tries++ {
		conn, err = l.dial(ctx, l.handleSideDelivery)
	}
	return conn, err
}

// closeWhenDone closes a connection when ctx ends, or when the returned function is called.
func closeWhenDone(ctx context.Context, conn Conn) (closeNow func()) {
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	return func() {
		stop()
		conn.Close()
	}
}

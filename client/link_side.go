package client

import (
	"context"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
)

// A node admits the messages of a connection one after another. So a link opens two more connections if it needs them:
// one for large requests, which others must not wait for, and one for urgent requests, which must not wait for others.

const (
	// crowdedBytes is the size of a message that makes a link expect waits on its first connection.
	crowdedBytes = admit.Small / 2
	// sideDials is how often a link tries to get a further connection.
	sideDials = 5
)

// side holds the requests for a further connection of a link.
type side struct {
	poke chan struct{} // It has an element if there may be requests.

	mu    sync.Mutex // It guards the following fields.
	queue []*flotillav1.Request
	// since has the time at which each request was queued.
	since []time.Time
}

func (s *side) push(q *flotillav1.Request) {
	s.mu.Lock()
	at := len(s.queue)
	if len(q.GetTxn().GetParticipants()) > 0 && requestBytes(q) > admit.Small { // Other groups keep locks until it arrives.
		at = 0
	}
	s.queue = slices.Insert(s.queue, at, q)
	s.since = slices.Insert(s.since, at, time.Now())
	s.mu.Unlock()
	poke(s.poke)
}

// next waits for the requests of the next message. It returns none if ctx has ended.
func (s *side) next(ctx context.Context) (requests []*flotillav1.Request, since []time.Time) {
	for ctx.Err() == nil {
		s.mu.Lock()
		n, _ := messageLength(s.queue)
		requests, since = append(requests, s.queue[:n]...), s.since[:n]
		clear(s.queue[:n]) // They may be large.
		s.queue, s.since = s.queue[n:], s.since[n:]
		s.mu.Unlock()
		if n > 0 {
			return requests, since
		}
		select {
		case <-s.poke:
		case <-ctx.Done():
		}
	}
	return nil, nil
}

func (s *side) takeAll() []*flotillav1.Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	queue := s.queue
	s.queue, s.since = nil, nil
	return queue
}

// divertLarge passes the large requests of a message to their own connection, and returns the others and their size.
func (l *link) divertLarge(ctx context.Context, first Conn, message []*flotillav1.Request) (small []*flotillav1.Request, bytes int) {
	small = message[:0]
	for _, q := range message {
		size := requestBytes(q)
		if size > messageBytesMax || l.direct.Load() && size > admit.Small && len(q.Frame) == 0 {
			l.startLarge.Do(func() { l.client.wait.Go(func() { l.pumpLarge(ctx, first) }) })
			l.large.push(q)
		} else {
			small = append(small, q)
			bytes += size
		}
	}
	return small, bytes
}

// pumpLarge sends large requests until the link ends. If it fails, it ends the link.
func (l *link) pumpLarge(ctx context.Context, first Conn) {
	conn, err := l.dialSide(ctx)
	if err == nil {
		defer closeWith(ctx, conn)()
	} else {
		conn = first // The node may take no more connections.
	}
	switch direct, is := conn.(*grpcConn); {
	case is:
		l.exchangeAll(ctx, direct)
	case err != nil:
		l.received(nil, err)
	default:
		l.sendAll(ctx, conn, &l.large)
	}
}

// pumpUrgent sends urgent requests until the link ends. It connects when the first one comes.
func (l *link) pumpUrgent(ctx context.Context, first *grpcConn) {
	requests, _ := l.urgent.next(ctx)
	if len(requests) == 0 {
		return
	}
	conn, err := l.dial(ctx)
	if err != nil { // The node may take no more connections. A stream of their own helps too.
		conn, err = openBatch(ctx, first.cc, first.cluster, l.received)
	}
	if err == nil {
		defer closeWith(ctx, conn)()
		err = conn.Send(requests)
	}
	if err != nil {
		l.received(nil, err)
		return
	}
	l.sendAll(ctx, conn, &l.urgent)
}

func (l *link) sendAll(ctx context.Context, conn Conn, from *side) {
	for requests, _ := from.next(ctx); len(requests) > 0; requests, _ = from.next(ctx) {
		if err := conn.Send(requests); err != nil {
			l.received(nil, err)
			return
		}
	}
}

func (l *link) dialSide(ctx context.Context) (Conn, error) {
	conn, err := l.dial(ctx)
	for tries := 1; err != nil && tries < sideDials && ctx.Err() == nil; tries++ { // The node may be busy.
		conn, err = l.dial(ctx)
	}
	return conn, err
}

// closeWith closes a connection when ctx ends, or when the result is called.
func closeWith(ctx context.Context, conn Conn) (closeNow func()) {
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	return func() {
		stop()
		conn.Close()
	}
}

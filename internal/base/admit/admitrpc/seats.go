package admitrpc

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/admit/userlimit"
)

// seats holds a connection's seat for each user that has called on it. Each call names its own user.
type seats struct {
	// latest is the seat of the latest call. Most connections have no other.
	latest atomic.Pointer[userlimit.Seat]

	// mu guards the following fields.
	mu     sync.Mutex
	byUser map[string]*userlimit.Seat
	closed bool
}

// LogIn records that a call has authenticated as a user. The connection counts for that user until it closes. LogIn
// returns nil for the call of a node.
func LogIn(ctx context.Context, limiter *userlimit.Limiter, user string) *userlimit.Seat {
	c := callOf(ctx)
	if c == nil {
		return nil
	}
	seat := c.conn.seats.latest.Load()
	if seat == nil || seat.User() != user {
		seat = c.conn.seatOf(limiter, user)
	}
	c.seat.Store(seat)
	return seat
}

// SeatOf returns what LogIn has returned for a call, or nil.
func SeatOf(ctx context.Context) *userlimit.Seat {
	if c := callOf(ctx); c != nil {
		return c.seat.Load()
	}
	return nil
}

func (c *Conn) seatOf(limiter *userlimit.Limiter, user string) *userlimit.Seat {
	s := &c.seats
	s.mu.Lock()
	defer s.mu.Unlock()
	seat := s.byUser[user]
	if seat == nil {
		seat = limiter.Join(user, c.owner, func(error) { c.disconnect() })
		if s.byUser == nil {
			s.byUser = make(map[string]*userlimit.Seat)
		}
		s.byUser[user] = seat
		if s.closed {
			seat.Leave()
		}
	}
	s.latest.Store(seat)
	return seat
}

func (s *seats) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for _, seat := range s.byUser {
		seat.Leave()
	}
}

// TakeTurn charges a call as one command to the user of LogIn, and waits if the user is above its rate. Meanwhile the
// call gives up the reservation of its request. Only the first TakeTurn of a call has an effect. The error is a Refusal.
func TakeTurn(ctx context.Context) error {
	c := callOf(ctx)
	if c == nil || c.isCharged.Swap(true) {
		return nil
	}
	seat := c.seat.Load()
	seat.Count(1)
	if seat.TryTake(1) {
		return nil
	}
	began := time.Now()
	defer func() { c.limitedNs.Store(int64(time.Since(began))) }()
	c.mu.Lock()
	reservedBytes := admit.BytesOf(c.requestGrant.reservation)
	c.mu.Unlock()
	if reservedBytes > 0 {
		c.Release()
	}
	requestBytes := reservedBytes / admit.RequestCopies
	waitCtx, cancel := admit.BeforeDeadline(ctx, requestBytes)
	defer cancel()
	if err := seat.Wait(waitCtx, userlimit.Request{Commands: 1, Bytes: callBytes + requestBytes}); err != nil || reservedBytes == 0 {
		return Refusal(err)
	}
	reservation, err := take(ctx, c.conn.owner, reservedBytes, 0 /* bufferedBytes */)
	c.hold(grant{reservation: reservation})
	return err
}

// TimeLimited returns how long TakeTurn has made a call wait.
func TimeLimited(ctx context.Context) time.Duration {
	if c := callOf(ctx); c != nil {
		return time.Duration(c.limitedNs.Load())
	}
	return 0
}

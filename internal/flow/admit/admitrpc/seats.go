package admitrpc

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
)

// seats holds a connection's seats. A seat counts the connection and its calls against one user's limits. Each call names
// its own user, so a connection has a seat for each user that has called on it.
type seats struct {
	// latest is the seat of the latest call. Most connections have no other.
	latest atomic.Pointer[userlimit.Seat]
	// atRate is the latest result of SeatAt.
	atRate atomic.Pointer[userlimit.Seat]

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

// SeatAt returns the seat of a call's connection at a rate that belongs to no user. It returns nil for the call of a node.
func SeatAt(ctx context.Context, rate *userlimit.Rate) *userlimit.Seat {
	c := callOf(ctx)
	if c == nil {
		return nil
	}
	seat := rate.SeatFor(c.conn.owner, c.conn.seats.atRate.Load())
	c.conn.seats.atRate.Store(seat)
	return seat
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

package admit

import (
	"fmt"
	"math"
)

var errNoStandingRoom = fmt.Errorf("%w: it has no memory for more connections, watches or subscriptions (see flotilla top, and start --memory)", ErrBusy)

// tinyReservation is the size up to which a reservation is granted even while the heap is
// exhausted. That state is temporary, but an etcd client never retries a refused watcher.
const tinyReservation = 4 << 10

// standing counts the standing memory: that of long-lived objects, such as connections, watches and subscriptions. It is
// part of the heap, and is limited separately, to a quarter of the node's memory, only to leave room for requests. An Owner
// is one client connection.
type standing struct {
	total  int
	byUser map[userID]int
	// excess is what excessOwner holds beyond the limits; see ReserveForRequest. It is not part of total.
	excess      int
	excessOwner *Owner
}

func (g *Gate) standingLimit() int { return g.Budget().Share(4) }

// StandingLimitOf returns the limit of the standing memory at an owner's node.
func StandingLimitOf(o *Owner) int {
	if o == nil {
		return math.MaxInt
	}
	return o.gate.standingLimit()
}

// ReserveConnection reserves the memory of the connection itself until Close, or returns ErrBusy. The last 64th of
// the standing memory is only for connections to the gRPC port, because the commands of operators use that port.
func (o *Owner) ReserveConnection(bytes int) error {
	return o.reserve(bytes, func(freeBytes int) bool {
		if freeBytes >= o.gate.standingLimit()/64 {
			return true
		}
		return freeBytes >= 0 && o.port == GRPC
	})
}

// Reserve takes standing memory for a watch or a subscription until Release or Close, or returns ErrBusy.
//
// A connection may hold at most as much as would remain free after the reservation, and a user 15 times as much.
// So those who already hold the most are refused first, while there is still room for new connections.
func (o *Owner) Reserve(bytes int) error {
	return o.reserve(bytes, func(freeBytes int) bool { return o.isWithinShare(bytes, freeBytes) })
}

func (o *Owner) isWithinShare(bytes, freeBytes int) bool {
	return o.standingBytes+bytes <= freeBytes && (o.gate.standing.byUser[o.Tag().user()]+bytes)/15 <= freeBytes
}

// ReserveForRequest is like Reserve, for a request that grows over time, such as a queued
// transaction. One connection at a time may exceed its share. Its total is then limited to
// the size of the largest reply that an otherwise idle node could hold.
func (o *Owner) ReserveForRequest(bytes int) error {
	if o == nil || o.reserveExcess(bytes) {
		return nil
	}
	return o.Reserve(bytes)
}

func (o *Owner) reserveExcess(bytes int) bool {
	g, s := o.gate, &o.gate.standing
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case o.isWithinShare(bytes, g.standingLimit()-s.total-bytes):
	case o.Gone(), s.excess > 0 && s.excessOwner != o:
	case o.standingBytes+s.excess+bytes <= largestReservation(g.Budget().peak())/ReplyCopies && !g.exhausted():
		s.excess += bytes
		s.excessOwner = o
		return true
	}
	return false
}

// reserve reserves memory if the function isAllowed returns true for the amount that would remain free.
func (o *Owner) reserve(bytes int, isAllowed func(freeBytes int) bool) error {
	if o == nil {
		return nil
	}
	g := o.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if o.Gone() {
		return waitEnded{o.ctx.Err()}
	}
	if bytes > tinyReservation && g.exhausted() {
		g.startReclaimer()
		o.CountRefusal()
		return errNoMemory
	}
	if !isAllowed(g.standingLimit() - g.standing.total - bytes) {
		o.CountRefusal()
		return errNoStandingRoom
	}
	o.addStanding(bytes)
	return nil
}

// Release gives back memory from Reserve or ReserveForRequest. After Close it does nothing.
func (o *Owner) Release(bytes int) {
	if o == nil {
		return
	}
	o.gate.mu.Lock()
	defer o.gate.mu.Unlock()
	o.release(bytes)
}

func (o *Owner) release(bytes int) {
	if s := &o.gate.standing; s.excessOwner == o {
		part := min(bytes, s.excess)
		bytes -= part
		s.excess -= part
		if s.excess == 0 {
			s.excessOwner = nil
		}
	}
	o.addStanding(-min(bytes, o.standingBytes))
}

func (o *Owner) addStanding(bytes int) {
	s, user := &o.gate.standing, o.Tag().user()
	o.standingBytes += bytes
	s.total += bytes
	s.byUser[user] += bytes
	if s.byUser[user] == 0 {
		delete(s.byUser, user)
	}
}

package admitrpc

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
)

const (
	// unaryOverheadBytes is added to the length of a call's only request. It accounts for the
	// stream and its goroutine.
	unaryOverheadBytes = 1 << 10
	// urgentBytesMax is the largest request that Options.Urgent applies to.
	urgentBytesMax = 1 << 10
)

// Call is the context of a client's call. It holds the memory of the latest request.
type Call struct {
	context.Context
	conn *Conn
	// isSingleRequest is true if the client sends only one request.
	isSingleRequest bool
	urgent          bool
	// header receives the prefix of a message. A local variable would be allocated for each message.
	header  [5]byte
	waiting atomic.Bool
	// uncountedBytes is the size of the replies since the last one that was counted as unsent.
	uncountedBytes int

	// seat, isCharged and limitedNs are set by LogIn, BeginCharge and Turn.Take.
	seat      atomic.Pointer[userlimit.Seat]
	isCharged atomic.Bool
	limitedNs atomic.Int64

	// mu guards the following fields. A goroutine that receives may outlive the handler.
	mu               sync.Mutex
	requestGrant     grant
	replyReservation *admit.Reservation
	ended            bool
}

// grant is the memory of a request. It is either a part of the connection's allowance, a small amount that needs no
// permission, or a reservation from the node's memory budget, for which a call may have to wait.
type grant struct {
	allowance   int
	reservation *admit.Reservation
}

func (c *Conn) endGrant(g grant) {
	if g.allowance > 0 {
		c.allowanceUsed.Add(-int64(g.allowance))
	}
	g.reservation.End()
}

// BeginCall returns a Call for a client, or nil for a node. The caller must end the Call. The server calls BeginCall
// itself for gRPC calls. For other calls, ctx must carry the result of Conn.Peer.
func BeginCall(ctx context.Context) (*Call, error) {
	conn := connOf(ctx)
	if conn == nil {
		return nil, nil
	}
	conn.identified.Do(func() { conn.identify(ctx) })
	if conn.fromNode || conn.refusal != nil {
		return nil, conn.refusal
	}
	return &Call{Context: admit.WithOwner(ctx, conn.owner), conn: conn}, nil
}

type callKey struct{}

// Value implements context.Context.
func (c *Call) Value(key any) any {
	if _, ok := key.(callKey); ok {
		return c
	}
	return c.Context.Value(key)
}

func callOf(ctx context.Context) *Call {
	c, _ := ctx.Value(callKey{}).(*Call)
	return c
}

// KeepRequestMemory takes over the memory of the request that was received last. The caller must call the returned function when
// the request is answered, even if the call has ended by then. Calling that function again does nothing. The memory
// must be taken over before the next RecvMsg.
func KeepRequestMemory(ctx context.Context) (end func()) {
	c := callOf(ctx)
	if c == nil {
		return func() {}
	}
	requestGrant := c.swap(grant{})
	var ended atomic.Bool
	return func() {
		if !ended.Swap(true) {
			c.conn.endGrant(requestGrant)
		}
	}
}

// IsWaiting reports whether a stream waits for admission, or is still receiving a request beyond the allowance.
func IsWaiting(ctx context.Context) bool {
	c := callOf(ctx)
	return c != nil && c.waiting.Load()
}

// Admit waits until there is memory for an unread request of the given length. It first releases the memory of the
// previous request. tookReservation is false if the request fits into the connection's allowance.
func (c *Call) Admit(length int) (tookReservation bool, err error) {
	c.Release()
	if c.urgent && length <= urgentBytesMax {
		return false, nil
	}
	bufferedBytes := c.bufferedBytes(length)
	if c.isSingleRequest {
		length += unaryOverheadBytes
	}
	if allowance := c.conn.owner.Allowance(); length <= allowance {
		if c.conn.allowanceUsed.Add(int64(length)) <= int64(allowance) {
			c.hold(grant{allowance: length})
			return false, nil
		}
		c.conn.allowanceUsed.Add(-int64(length))
	}
	return true, c.takeReservation(length, 0 /* decodedBytes */, bufferedBytes)
}

// bufferedBytes returns how much the client can send while the call waits, if unreadBytes of its request are left.
func (c *Call) bufferedBytes(unreadBytes int) int {
	if _, hasDeadline := c.Deadline(); c.isSingleRequest || hasDeadline { // The Go client sends one message on a stream with a deadline.
		return min(c.conn.windowBytes, unreadBytes)
	}
	return c.conn.windowBytes
}

// takeReservation replaces the call's memory with a reservation for a request and for the decodedBytes that its decoded
// form takes. bufferedBytes is how much of the request may be in memory during the wait.
func (c *Call) takeReservation(length, decodedBytes, bufferedBytes int) error {
	c.Release()
	if err := c.conn.owner.CheckRequest(length); err != nil {
		return Refusal(err)
	}
	c.waiting.Store(true)
	reservation, err := take(c, c.conn.owner, length*admit.RequestCopies+decodedBytes, bufferedBytes)
	c.hold(grant{reservation: reservation})
	return err
}

// grow adds bytes to the call's reservation, if it has one and the bytes are available without
// waiting.
func (c *Call) grow(bytes int) bool {
	c.mu.Lock()
	reservation := c.requestGrant.reservation
	c.mu.Unlock()
	return reservation != nil && reservation.Grow(bytes)
}

// Release gives back the memory of the latest request.
func (c *Call) Release() { c.hold(grant{}) }

// End releases all that the call holds. Memory that it is granted later is released at
// once.
func (c *Call) End() {
	c.mu.Lock()
	requestGrant := c.requestGrant
	c.requestGrant = grant{}
	c.ended = true
	c.mu.Unlock()
	c.conn.endGrant(requestGrant)
	c.ReleaseReply()
}

// HoldForReply keeps a reservation until the call has encoded its next reply, or has ended. It
// ends the reservation of an earlier HoldForReply at once.
func HoldForReply(ctx context.Context, reservation *admit.Reservation) {
	if c := callOf(ctx); c != nil {
		reservation = c.swapReply(reservation)
	}
	reservation.End()
}

// ReleaseReply ends the reservation of HoldForReply.
func (c *Call) ReleaseReply() { c.swapReply(nil).End() }

// swapReply stores a reservation, and returns the one that the call no longer holds.
func (c *Call) swapReply(reservation *admit.Reservation) *admit.Reservation {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended || reservation == nil {
		c.replyReservation, reservation = reservation, c.replyReservation
	}
	return reservation
}

func (c *Call) hold(g grant) { c.conn.endGrant(c.swap(g)) }

// swap stores g, and returns the grant that the call no longer holds.
func (c *Call) swap(g grant) grant {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended {
		c.requestGrant, g = g, c.requestGrant
	}
	return g
}

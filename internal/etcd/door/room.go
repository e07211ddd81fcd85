package door

import (
	"context"
	"math"
	"runtime/debug"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// room bounds the memory of responses that a node joins from many pieces: ranges, and large revisions for watchers.
// Their size is not known in advance. One of them may grow to the limit, so some call always ends. The others share
// half as much, and are refused if that is taken.
type room struct {
	free  int // a response up to this size needs no room
	limit int // of one response

	mu     sync.Mutex // guards what follows
	shared int        // bytes of all claims but first
	first  *claim
}

// Limits of room. A response takes twice its size while it is encoded.
const (
	responseBytesFree = 8 << 20
	responseBytesMax  = 256 << 20
	responsesOfMemory = 8 // with GOMEMLIMIT, a response may have this part of it, if that is more
)

func newRoom() *room {
	r := &room{free: responseBytesFree, limit: responseBytesMax}
	if memory := debug.SetMemoryLimit(-1); memory != math.MaxInt64 {
		r.limit = max(r.limit, int(min(memory/responsesOfMemory, math.MaxInt32))) // gRPC sends no more
	}
	return r
}

// Refusals of a response. Clients try again after the second one.
var (
	errTooLarge = status.Error(codes.ResourceExhausted,
		"the response is too large: ask with a limit, or use RangeStream")
	errNoRoom = status.Error(codes.Unavailable, "the node is building too many large responses; try again")
)

// claim is what one response has of a room. release must follow.
type claim struct {
	room   *room
	weight int // how often a byte counts
	bytes  int
}

// jsonWeight is the weight of a response in JSON, which is larger, and is copied while it grows.
const jsonWeight = 3

// claim returns an empty claim for a response of a call.
func (r *room) claim(call context.Context) *claim {
	if call.Value(asJSON{}) != nil {
		return &claim{room: r, weight: jsonWeight}
	}
	return &claim{room: r, weight: 1}
}

// reach makes room for a response that has grown to a size.
func (c *claim) reach(bytes int) error {
	r := c.room
	if bytes *= c.weight; bytes <= max(r.free, c.bytes) {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case bytes > r.limit:
		return errTooLarge
	case r.first == c:
	case r.shared+bytes-c.bytes <= r.limit/2:
		r.shared += bytes - c.bytes
	case r.first == nil:
		r.first, r.shared = c, r.shared-c.bytes
	default:
		return errNoRoom
	}
	c.bytes = bytes
	return nil
}

// move returns a claim with all that c has had. c is then empty.
func (c *claim) move() *claim {
	r := c.room
	r.mu.Lock()
	defer r.mu.Unlock()
	moved := *c
	if c.bytes = 0; r.first == c {
		r.first = &moved
	}
	return &moved
}

func (c *claim) release() {
	r := c.room
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.first == c {
		r.first = nil
	} else {
		r.shared -= c.bytes
	}
	c.bytes = 0
}

// sendTimeout is how long a client may leave a message waiting, if its call holds something that other etcds need.
const sendTimeout = 30 * time.Second

// sendInTime sends a message. If that takes too long, it returns an error, with which the call must end.
func sendInTime(send func() error) error {
	sent := make(chan error, 1)
	go func() { sent <- send() }() // it ends with the call
	select {
	case err := <-sent:
		return err
	case <-time.After(sendTimeout):
		return status.Error(codes.DeadlineExceeded, "the client does not read its responses")
	}
}

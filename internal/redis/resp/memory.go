package resp

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
)

// heldBytesMax is the default of Options.HeldBytesMax.
const heldBytesMax = 512 << 20

// The size of the next value is estimated from earlier ones, so that a connection rarely reads more than it may keep.
// The estimate begins high. A larger value raises it at once. A smaller value lowers it by half of the difference.
const (
	valueGuessFirst = 256 << 10
	valueGuessMin   = 512
)

// pool accounts for the memory of all connections of a server. Its gate is the node's admission control, which lets each
// connection (an admit.Owner) use a small allowance freely, and makes it reserve anything beyond that.
type pool struct {
	gate *admit.Gate
	// held is the memory of all commands, replies and messages. Without Options.Admission, the server's private gate
	// uses it as the heap size.
	held atomic.Int64
	// messages is the memory of all inboxes.
	messages atomic.Int64
	// offered is the sum of the response size limits that offer has given to requests in flight.
	offered atomic.Int64
	// logged is the sum of pipeline.Request.LoggedBytes over the requests in flight.
	logged atomic.Int64
	// windows maps the ID of each group that has received a large write to its *writeWindow.
	windows sync.Map
	// outputs holds *pipeline.Output values. Connections share them, because an Output stays large once it has served a
	// large frame.
	outputs sync.Pool
}

func newPool(o *Options) *pool {
	p := &pool{gate: o.Admission}
	if p.gate == nil {
		p.gate = admit.NewCounted(o.HeldBytesMax, func() int { return int(p.held.Load()) }, o.Logger)
	}
	return p
}

// share returns the most that one connection may hold. It is large, because many clients write a whole pipeline before
// they read the first reply.
func (p *pool) share() int { return p.gate.Share(8 /* divisor */) }

func (p *pool) newOutput() *pipeline.Output {
	if out, ok := p.outputs.Get().(*pipeline.Output); ok {
		return out
	}
	return new(pipeline.Output)
}

func (p *pool) freeOutput(out *pipeline.Output) {
	out.Reset()
	p.outputs.Put(out)
}

func (p *pool) holdMessage(bytes int) {
	p.held.Add(int64(bytes))
	p.messages.Add(int64(bytes))
}

// writeOfferMax caps the response size limit that pool.offer gives to a write. A request with a larger limit gets a
// longer timeout, so the write would wait longer for a failed leader.
const writeOfferMax = 512 << 10

// offer returns the response size limit for a request that has no reserved memory. Each request gets a fraction of the
// remaining budget. So a large read on an idle node runs only once, while many concurrent reads learn their sizes
// without fetching the values. The caller must withdraw the offer when the response has arrived.
func (p *pool) offer(isWrite bool) int {
	bytes := max(p.share()/4-int(p.offered.Load()), 0) / 8
	if isWrite {
		bytes = min(bytes, writeOfferMax)
	}
	p.offered.Add(int64(bytes))
	return bytes
}

func (p *pool) withdraw(offer int) {
	if offer > 0 {
		p.offered.Add(-int64(offer))
	}
}

// memory counts what a connection holds for commands and replies.
type memory struct {
	pool  *pool
	owner *admit.Owner
	held  int
	// recentValueBytes is the size of the largest recent value. It begins at 0, and falls slowly.
	recentValueBytes int
	// expected is the estimated size of the values that have not arrived, and guess is the estimated size of the next
	// value.
	expected, guess int
	// writing is true while the writer has replies or messages.
	writing bool
	// pendingBytes is the number of bytes last reported to owner as waiting for the client to read.
	pendingBytes int
	// closed is true if the pool no longer counts the bytes in the field held.
	closed bool
}

// hold counts bytes for the connection and in the pool.
func (m *memory) hold(bytes int) {
	m.held += bytes
	if !m.closed {
		m.pool.held.Add(int64(bytes))
	}
}

// isSmall reports whether the connection may hold extraBytes more without asking the gate.
func (m *memory) isSmall(extraBytes int) bool { return m.held+extraBytes <= m.owner.Allowance() }

// exceedsShare reports whether extraBytes would take the connection beyond its share when all values have arrived.
func (m *memory) exceedsShare(extraBytes int) bool {
	return m.held+m.expected+extraBytes > m.pool.share()
}

// close returns the connection's bytes to the pool.
func (m *memory) close() {
	m.closed = true
	m.pool.held.Add(-int64(m.held))
}

// estimate updates the estimates after a value of n bytes was read.
func (m *memory) estimate(n int) {
	m.recentValueBytes = max(n, m.recentValueBytes-m.recentValueBytes/16)
	if n > m.guess {
		m.guess = n
	} else {
		m.guess = max(m.guess-(m.guess-n+1)/2, valueGuessMin)
	}
}

// reservation is memory that a connection keeps for as long as its client wants, such as a queued transaction. The
// short-term memory of an admit.Reservation is unsuitable, because other connections would wait for it to be released.
// The zero value reserves nothing.
type reservation struct{ bytes int }

// resize grows or shrinks the reservation to the given size. If it returns an error line, nothing has changed.
func (r *reservation) resize(o *admit.Owner, bytes int) (fault string) {
	return r.resizeWith(o.Reserve, o, bytes)
}

func (r *reservation) resizeWith(reserve func(int) error, o *admit.Owner, bytes int) (fault string) {
	switch {
	case bytes < r.bytes:
		o.Release(r.bytes - bytes)
	case bytes > r.bytes:
		// Ignore a refusal if the client has disconnected, because the commands that it has sent must still run.
		if err := reserve(bytes - r.bytes); err != nil && !o.Gone() {
			return errMemoryUsedUp
		}
	}
	r.bytes = bytes
	return ""
}

// fit is like resize, but rounds down to a multiple of the allowance. Small sizes reserve nothing, and large ones
// rarely call the gate.
func (r *reservation) fit(o *admit.Owner, bytes int) (fault string) {
	return r.resize(o, bytes-bytes%o.Allowance())
}

// fitRequest is like fit for a short-lived request. One such request at a time may exceed its connection's share.
func (r *reservation) fitRequest(o *admit.Owner, bytes int) (fault string) {
	return r.resizeWith(o.ReserveForRequest, o, bytes-bytes%o.Allowance())
}

func (r *reservation) release(o *admit.Owner) { r.resize(o, 0) }

const errMemoryUsedUp = noSpace + "the node has no memory for more large requests at once: try again later"

// refusalText is the error line for an error of the gate.
func refusalText(err error) string {
	if errors.Is(err, admit.ErrTooLarge) {
		return noSpace + err.Error()
	}
	return notApplied + err.Error()
}

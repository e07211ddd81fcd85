package etcdport

import (
	"context"
	"errors"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
)

// The size of a reply is not known in advance, so a call sends the leader a size limit. If the leader's response is
// larger, the call gets an admit.Reservation for the memory and runs again. A reply that is joined from several
// responses grows its reservation as they arrive. If the reservation cannot grow, the call discards the responses,
// waits for a larger reservation, and starts over.

const (
	// jsonCopies is the memory of a JSON reply as a multiple of its length in protobuf. It is higher than
	// admit.ReplyCopies, because JSON is larger, and its buffer is copied while it grows.
	jsonCopies = 8
	// tinyBytes is the size up to which a response never waits for memory, even if the client has unread replies.
	tinyBytes = 1 << 10

	// A speculative read is a read whose size is not known yet. It may return up to speculativeBytes before it has a reservation,
	// so that a node with free memory reads each page only once. All speculative reads together may use 1/speculativeShare of the
	// node's memory.
	speculativeBytes = 4 << 20
	speculativeShare = 32

	// A reply is limited to 1/replyShare of the node's memory, or to replyBytesMax if that is more.
	replyShare    = 8
	replyBytesMax = 256 << 20
)

var (
	errTooLarge = status.Error(codes.ResourceExhausted,
		"the response is too large: ask with a limit, use RangeStream, or raise --memory")
	// errStartOver tells replyMemory.join to discard the responses so far.
	errStartOver = errors.New("the reply has outgrown its memory")
)

// replyMemory accounts for the memory of a call's next reply. It implements virtual.ResponseMemory. All its
// sizes are lengths of replies. The memory of a reply is its length times replyMemory.copies.
type replyMemory struct {
	server *Server
	ctx    context.Context
	owner  *admit.Owner
	copies int
	// take waits for a reservation of the given number of bytes.
	take func(context.Context, int) (*admit.Reservation, error)

	reservation  *admit.Reservation
	grantedBytes int
	// isJoining is true while the reply is assembled from several responses, and keptBytes is their size so far.
	isJoining bool
	keptBytes int
	// latestBytes is the size of the latest response.
	latestBytes   int
	isSpeculative bool
	// expectedSize is the cached size of the range that is being read, or nil.
	expectedSize *rangeSize
}

// newReplyMemory returns the memory for the replies of a call. The caller must release it.
func (s *Server) newReplyMemory(ctx context.Context) *replyMemory {
	m := &replyMemory{server: s, ctx: ctx, owner: admit.OwnerOf(ctx), copies: admit.ReplyCopies, take: replaceRequestReservation}
	if ctx.Value(viaGateway{}) != nil {
		m.copies = jsonCopies
	}
	return m
}

// replaceRequestReservation releases the reservation of a call's request, and waits for a new one.
func replaceRequestReservation(ctx context.Context, bytes int) (*admit.Reservation, error) {
	admitrpc.KeepRequestMemory(ctx)()
	return admitrpc.Take(ctx, bytes)
}

// setReplyLimit sets the length of the largest reply. gRPC sends no more than 2 GiB.
func (s *Server) setReplyLimit(shareBytes int) {
	s.replyLimit.Store(int64(min(max(shareBytes, replyBytesMax), math.MaxInt32)))
}

// Offer implements virtual.ResponseMemory. It returns the size limit for the next response of the leader.
func (m *replyMemory) Offer() int {
	if m.latestBytes > 0 {
		// Assume that the next response is about as large as the last.
		m.tryEnsure(m.keptBytes + withSlack(m.latestBytes))
	}
	freeBytes := max(m.grantedBytes-m.keptBytes, m.owner.Allowance())
	if freeBytes >= speculativeBytes {
		return freeBytes
	}
	if int(m.server.speculativeReads.Add(1)) > m.server.options.Gate.Share(speculativeShare)/speculativeBytes {
		m.server.speculativeReads.Add(-1)
		return freeBytes
	}
	m.isSpeculative = true
	return speculativeBytes
}

// Accept implements virtual.ResponseMemory. It reports whether there is memory for a response that has arrived.
func (m *replyMemory) Accept(length int) bool {
	if m.isSpeculative {
		m.isSpeculative = false
		m.server.speculativeReads.Add(-1)
	}
	m.latestBytes = length
	m.expectedSize.suggest(m.guess(length))
	return length <= tinyBytes || m.tryEnsure(m.keptBytes+length)
}

// Await implements virtual.ResponseMemory. It waits for the memory of a response that did not fit.
func (m *replyMemory) Await(length int) error {
	if m.isJoining {
		return errStartOver
	}
	return m.wait(withSlack(length))
}

// withSlack adds a margin, because a response may have grown by the time it is read again.
func withSlack(length int) int { return length + length/8 }

// tryEnsure tries to get memory for a reply without waiting, and reports whether it succeeded.
func (m *replyMemory) tryEnsure(length int) bool {
	if length <= m.grantedBytes || length <= m.owner.Allowance()-admitrpc.UnsentBytes(m.ctx) {
		return true
	}
	if m.reservation == nil {
		m.reservation, _ = m.owner.TryTake(0)
	}
	if !m.reservation.Grow((length - m.grantedBytes) * m.copies) {
		return false
	}
	m.grantedBytes = length
	return true
}

// wait replaces the reservation by one for a reply of the given length.
func (m *replyMemory) wait(length int) (err error) {
	m.release()
	m.reservation, err = m.take(m.ctx, length*m.copies)
	switch {
	case errors.Is(err, admit.ErrTooLarge):
		return errTooLarge
	case err == nil:
		m.grantedBytes = length
	}
	return err
}

// ensure gets memory for a reply of known length, waiting if necessary.
func (m *replyMemory) ensure(length int) error {
	if m.tryEnsure(length) {
		return nil
	}
	return m.wait(length)
}

// join calls the function build, and retries with more memory until all responses fit. The function must call m.keep
// after each response.
func (m *replyMemory) join(build func() error) error {
	if expectedBytes := m.capEstimate(m.expectedSize.get()); expectedBytes > tinyBytes {
		if err := m.ensure(expectedBytes); err != nil {
			return err
		}
	}
	for {
		m.isJoining = true
		err := build()
		if err == nil {
			m.expectedSize.set(withSlack(m.keptBytes))
		}
		neededBytes := m.keptBytes + m.latestBytes
		m.isJoining = false
		m.keptBytes = 0
		m.latestBytes = 0
		if !errors.Is(err, errStartOver) {
			return err
		}
		if err := m.wait(m.guess(neededBytes)); err != nil {
			return err
		}
	}
}

// keep records the total size of the responses joined so far, and gets memory for them.
func (m *replyMemory) keep(length int) error {
	m.keptBytes = length
	switch {
	case length > m.limit():
		return errTooLarge
	case length > tinyBytes && !m.tryEnsure(length):
		return errStartOver
	}
	return nil
}

func (m *replyMemory) limit() int {
	return int(m.server.replyLimit.Load()) / m.copies * admit.ReplyCopies
}

// guess estimates the length of a joined reply that has at least neededBytes. The estimate is generous, so that a reply
// starts over only a few times. It exceeds half of the node's memory only if neededBytes requires that.
func (m *replyMemory) guess(neededBytes int) int {
	if neededBytes < store.PageBytes/2 {
		return withSlack(neededBytes)
	}
	return max(withSlack(neededBytes), min(4*neededBytes, m.limit(), m.server.options.Gate.Share(2)/m.copies))
}

// capEstimate caps an estimate from other calls, so that a wrong estimate cannot make this call fail as too large.
func (m *replyMemory) capEstimate(length int) int {
	return min(length, m.server.options.Gate.Share(4)/m.copies)
}

// handOver passes the reservation to the call, which releases it once the next reply is encoded. A reservation must not
// be held while the client reads.
func (m *replyMemory) handOver() {
	if m.reservation != nil {
		admitrpc.HoldForReply(m.ctx, m.reservation)
	}
	m.reservation, m.grantedBytes = nil, 0
}

func (m *replyMemory) release() {
	m.reservation.End()
	m.reservation, m.grantedBytes = nil, 0
}

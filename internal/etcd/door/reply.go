package door

import (
	"context"
	"errors"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
)

// The size of a reply is not known in advance. So a call tells the leader how much it has room for. If the answer is
// larger, the call gets a promise and runs again. A reply that is joined from several answers grows its promise. If
// that fails, it drops what it has, waits for a larger promise, and starts over.

const (
	// jsonCopies replaces admit.ReplyCopies for JSON, which is larger, and is copied while it grows.
	jsonCopies = 8
	// tinyBytes is the largest answer that never waits, even if the client has not read its other replies.
	tinyBytes = 1 << 10

	// A few reads at a time may bring trialBytes before they ask, so that a node with free memory reads a page only
	// once. Together they bring at most the memory divided by trialShare.
	trialBytes = 4 << 20
	trialShare = 32

	// A reply may have the memory divided by replyShare, or replyBytesMax if that is more.
	replyShare    = 8
	replyBytesMax = 256 << 20
)

var (
	errTooLarge = status.Error(codes.ResourceExhausted,
		"the response is too large: ask with a limit, use RangeStream, or raise --memory")
	// errStartOver tells replyMemory.join to drop the answers so far.
	errStartOver = errors.New("the reply has outgrown its memory")
)

// replyMemory is the memory for the next reply of a call. It implements virtual.Room. Its sizes are lengths of replies.
type replyMemory struct {
	server *Server
	ctx    context.Context
	owner  *admit.Owner
	copies int
	// take waits for a promise.
	take func(context.Context, int) (*admit.Promise, error)

	promise *admit.Promise
	granted int
	// joining is true while the reply is put together from several answers, and kept is their size so far.
	joining bool
	kept    int
	// latest is the size of the latest answer.
	latest  int
	onTrial bool
	// expected is the size of the range that is joined, or nil.
	expected *rangeSize
}

// newReplyMemory returns the memory for the replies of a call. The caller must release it.
func (s *Server) newReplyMemory(ctx context.Context) *replyMemory {
	m := &replyMemory{server: s, ctx: ctx, owner: admit.OwnerOf(ctx), copies: admit.ReplyCopies, take: takeInstead}
	if ctx.Value(asJSON{}) != nil {
		m.copies = jsonCopies
	}
	return m
}

// takeInstead gives up the promise of a call's request, and waits for another one.
func takeInstead(ctx context.Context, bytes int) (*admit.Promise, error) {
	admitrpc.Keep(ctx)()
	return admitrpc.Take(ctx, bytes)
}

// replyLimit returns the length of the largest reply. gRPC sends no more than 2 GiB.
func replyLimit(gate *admit.Gate) int {
	return min(max(gate.Share(replyShare), replyBytesMax), math.MaxInt32)
}

// Offer implements virtual.Room.
func (m *replyMemory) Offer() int {
	if m.latest > 0 {
		m.fits(m.kept + withSlack(m.latest)) // The next answer is probably like the last one.
	}
	room := max(m.granted-m.kept, m.owner.Allowance())
	if room >= trialBytes {
		return room
	}
	if int(m.server.trials.Add(1)) > m.server.options.Gate.Share(trialShare)/trialBytes {
		m.server.trials.Add(-1)
		return room
	}
	m.onTrial = true
	return trialBytes
}

// Accept implements virtual.Room.
func (m *replyMemory) Accept(length int) bool {
	if m.onTrial {
		m.onTrial = false
		m.server.trials.Add(-1)
	}
	m.latest = length
	m.expected.suggest(m.guess(length))
	return length <= tinyBytes || m.fits(m.kept+length)
}

// Await implements virtual.Room.
func (m *replyMemory) Await(length int) error {
	if m.joining {
		return errStartOver
	}
	return m.wait(withSlack(length))
}

// withSlack leaves room for an answer that has grown when it is read again.
func withSlack(length int) int { return length + length/8 }

// fits makes room for a reply if that takes no wait.
func (m *replyMemory) fits(length int) bool {
	if length <= m.granted || length <= m.owner.Allowance()-admitrpc.Unsent(m.ctx) {
		return true
	}
	if m.promise == nil {
		m.promise, _ = m.owner.TryTake(0)
	}
	if !m.promise.Grow((length - m.granted) * m.copies) {
		return false
	}
	m.granted = length
	return true
}

// wait replaces the promise by one for a reply of the given length.
func (m *replyMemory) wait(length int) (err error) {
	m.release()
	m.promise, err = m.take(m.ctx, length*m.copies)
	switch {
	case errors.Is(err, admit.ErrTooLarge):
		return errTooLarge
	case err == nil:
		m.granted = length
	}
	return err
}

// ensure makes room for a reply whose length is known.
func (m *replyMemory) ensure(length int) error {
	if m.fits(length) {
		return nil
	}
	return m.wait(length)
}

// join runs build until it has had room for all its answers. build calls keep after each one.
func (m *replyMemory) join(build func() error) error {
	if expected := m.bounded(m.expected.get()); expected > tinyBytes {
		if err := m.ensure(expected); err != nil {
			return err
		}
	}
	for {
		m.joining = true
		err := build()
		if err == nil {
			m.expected.set(withSlack(m.kept))
		}
		need := m.kept + m.latest
		m.joining, m.kept, m.latest = false, 0, 0
		if !errors.Is(err, errStartOver) {
			return err
		}
		if err := m.wait(m.guess(need)); err != nil {
			return err
		}
	}
}

// keep notes the size of the answers that are joined so far.
func (m *replyMemory) keep(length int) error {
	m.kept = length
	switch {
	case length > m.limit():
		return errTooLarge
	case length > tinyBytes && !m.fits(length):
		return errStartOver
	}
	return nil
}

func (m *replyMemory) limit() int { return m.server.replyLimit / m.copies * admit.ReplyCopies }

// guess returns the length to wait for if a joined reply has at least need bytes. It grows quickly, so that a reply
// starts over only a few times, but not beyond half of the memory unless it must.
func (m *replyMemory) guess(need int) int {
	if need < store.PageBytes/2 {
		return withSlack(need)
	}
	return max(withSlack(need), min(4*need, m.limit(), m.server.options.Gate.Share(2)/m.copies))
}

// bounded limits a length that is known only from other calls, so that it cannot make this one too large.
func (m *replyMemory) bounded(length int) int {
	return min(length, m.server.options.Gate.Share(4)/m.copies)
}

// handOver lets the promise end when the call has encoded its next reply. It must not last while the client reads.
func (m *replyMemory) handOver() {
	if m.promise != nil {
		admitrpc.HoldForReply(m.ctx, m.promise)
	}
	m.promise, m.granted = nil, 0
}

func (m *replyMemory) release() {
	m.promise.End()
	m.promise, m.granted = nil, 0
}

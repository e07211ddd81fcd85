package client

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/routing"
)

const (
	// bulkTick is the time between two checks of a bulkConn. Silence is counted in ticks, so that a pause of this process
	// does not count.
	bulkTick = 500 * time.Millisecond
	// A connection that owes responses may be silent for bulkSilentTicksMax, plus the time to send its largest unanswered
	// message at bulkBytesPerTick (2 Mbit/s). After that it is closed as half-open.
	bulkSilentTicksMax = 4
	bulkBytesPerTick   = 128 << 10
	// bulkRedialPause is how long the first connection replaces a bulkConn that has failed.
	bulkRedialPause = 2 * time.Second
	// bulkProbeID is the ID of the empty requests that a node refuses at once. No real request gets so high an ID.
	bulkProbeID = math.MaxUint64
)

var errHalfOpen = errors.New("the connection for large values is silent")

// pumpBulk sends the requests of a queue to another node until the link ends. It connects whenever it has requests and no
// connection.
func (l *link) pumpBulk(ctx context.Context, firstConn Conn, queue *sideQueue) {
	var redialAt time.Time
	for queue.wait(ctx) {
		if !time.Now().Before(redialAt) {
			b := &bulkConn{link: l, probeDue: make(chan struct{}, 1), unanswered: make(map[uint64]bulkRequest)}
			if hasFailed := b.run(ctx, queue); hasFailed {
				redialAt = time.Now().Add(bulkRedialPause)
			}
		} else if requests := l.takeUnexpired(queue); len(requests) > 0 {
			if err := l.sendOnFirst(firstConn, requests); err != nil {
				l.handleDelivery(nil, err)
				return
			}
		}
	}
}

// takeUnexpired returns the requests of a queue's next message, without those that have expired.
func (l *link) takeUnexpired(queue *sideQueue) (unexpired []*flotillav1.Request) {
	requests, queuedAt := queue.take()
	for i, q := range requests {
		if !l.refuseIfExpired(q, queuedAt[i]) {
			unexpired = append(unexpired, q)
		}
	}
	return unexpired
}

// bulkConn is an extra connection between two nodes, which keeps large requests or large reads from delaying the small ones
// on the link's first connection. Only that first connection is monitored elsewhere, so a bulkConn sends its own probes to
// detect a dead peer. Its failure affects only its own requests.
type bulkConn struct {
	link     *link
	end      context.CancelCauseFunc
	probeDue chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// unanswered has the requests that were sent and have no response yet, by ID.
	unanswered map[uint64]bulkRequest
	// silentTicks counts the ticks with unanswered requests since the last message arrived.
	silentTicks int
}

type bulkRequest struct {
	sentAt       time.Time
	messageBytes int
}

// run connects, and sends until the connection ends. The end of an idle connection is no failure.
func (b *bulkConn) run(linkCtx context.Context, queue *sideQueue) (hasFailed bool) {
	ctx, end := context.WithCancelCause(linkCtx)
	defer end(nil)
	b.end = end
	conn, err := b.link.dial(ctx, b.handleDelivery)
	if err != nil {
		return true
	}
	closeNow := closeWhenDone(ctx, conn)
	b.link.client.goroutines.Go(func() {
		for tick.Sleep(ctx, bulkTick) == nil {
			b.checkSilence()
		}
	})
	wasUsable := ctx.Err() == nil
	end(b.pump(ctx, conn, queue))
	closeNow()
	b.mu.Lock()
	lost := slices.Sorted(maps.Keys(b.unanswered))
	b.mu.Unlock()
	if linkCtx.Err() == nil {
		b.link.failRequests(flotillav1.Code_UNKNOWN, b.link.target.Addr+": "+context.Cause(ctx).Error(), lost...)
	}
	return len(lost) > 0 || !wasUsable
}

func (b *bulkConn) pump(ctx context.Context, conn Conn, queue *sideQueue) (err error) {
	for err == nil && ctx.Err() == nil {
		if !queue.isEmpty() {
			err = b.send(conn, b.link.takeUnexpired(queue))
			continue
		}
		select {
		case <-queue.poke:
		case <-b.probeDue:
			err = conn.Send([]*flotillav1.Request{{Id: bulkProbeID}})
		case <-ctx.Done():
		}
	}
	return err
}

func (b *bulkConn) send(conn Conn, requests []*flotillav1.Request) error {
	if len(requests) == 0 {
		return nil
	}
	_, bytes := messageLength(requests)
	sent := bulkRequest{sentAt: time.Now(), messageBytes: bytes}
	b.mu.Lock()
	hasBacklog := len(b.unanswered) > 0
	for _, q := range requests {
		b.unanswered[q.Id] = sent
	}
	b.mu.Unlock()
	if hasBacklog && bytes > admit.AllowanceMax {
		// A probe that is sent only when it is due could wait behind many large messages.
		if err := conn.Send([]*flotillav1.Request{{Id: bulkProbeID}}); err != nil {
			return err
		}
	}
	return conn.Send(requests)
}

func (b *bulkConn) checkSilence() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.unanswered) == 0 {
		return
	}
	if b.silentTicks++; b.silentTicks == 1 {
		return // A message may have arrived just before this tick.
	}
	wakeup.Send(b.probeDue)
	var bytes int
	for _, q := range b.unanswered {
		bytes = max(bytes, q.messageBytes)
	}
	if b.silentTicks > bulkSilentTicksMax+bytes/bulkBytesPerTick {
		b.end(errHalfOpen)
	}
}

// handleDelivery passes responses to the router. A slow response also counts as a sign of life, which makes the router wait
// longer before it retries: other responses may be queued behind it. handleDelivery does not call Router.Heard, which would
// hide a half-open first connection.
func (b *bulkConn) handleDelivery(responses []*flotillav1.Response, err error) {
	if err != nil {
		b.end(err)
		return
	}
	isSignOfLife := len(responses) == 0
	b.mu.Lock()
	b.silentTicks = 0
	for _, p := range responses {
		if q, ok := b.unanswered[p.Id]; ok && p.WaitCheck == nil {
			isSignOfLife = isSignOfLife || time.Since(q.sentAt) >= bulkTick
			delete(b.unanswered, p.Id)
		}
	}
	b.mu.Unlock()
	b.link.largeReads.noteResponses(responses)
	b.link.client.step(func(r *routing.Router, now time.Time) {
		if isSignOfLife {
			r.SignOfLife(now, b.link.target.Addr)
		}
		for _, p := range responses {
			r.Response(now, p)
		}
	})
}

package admit

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// WriteWindow limits the bytes of large writes that are in flight in one group. Memory alone
// would admit more than a group can commit before the writes time out, and small writes
// would queue behind them.
//
// The zero value is an empty window. It must be used with only one Gate (a node's admission control), whose lock guards it.
type WriteWindow struct {
	queue queue
	// flows has an entry for each connection with waiters.
	flows     map[*Owner]*flow
	usedBytes int
	// sizeBytes replaces WindowBytes, unless it is zero.
	sizeBytes int
}

// WindowBytes is the size of a WriteWindow. It equals what a leader may have in flight to a
// follower.
const WindowBytes = 4 << 20

// WindowPartMax is the most that a request should take of a window, so that smaller ones can pass a huge one.
const WindowPartMax = WindowBytes * 3 / 4

// Enter waits until a write of the connection o fits into the window, or the window is empty. The caller may hold a
// reservation of memory, but must not wait for one before it calls the returned function. The error is ErrBusy. The wait
// ends with ctx, or if the connection closes meanwhile.
func (o *Owner) Enter(ctx context.Context, window *WriteWindow, bytes int) (leave func(), err error) {
	if o == nil {
		return func() {}, nil
	}
	return o.enter(ctx, window, bytes, func() {})
}

// enter implements Enter. It calls the function onWait, with the gate's lock held, if the window has waiters.
func (o *Owner) enter(ctx context.Context, window *WriteWindow, bytes int, onWait func()) (leave func(), err error) {
	g := o.gate
	if o.Gone() { // A write must take effect even if its client has not waited for the reply.
		o = g.Anonymous()
	}
	w := newWaiter(o, bytes)
	g.mu.Lock()
	window.queue.push(w, o.Tag().user(), window.flowOf(o))
	window.grant()
	if window.queue.length > 0 {
		onWait()
	}
	g.mu.Unlock()

	err = g.await(ctx, &window.queue, w)

	g.mu.Lock()
	defer g.mu.Unlock()
	if window.flowOf(o).waiters == 0 {
		delete(window.flows, o)
	}
	if err != nil {
		window.grant()
		return nil, err
	}
	return sync.OnceFunc(func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		window.usedBytes -= bytes
		window.grant()
	}), nil
}

func (w *WriteWindow) flowOf(o *Owner) *flow {
	if w.flows == nil {
		w.flows = make(map[*Owner]*flow)
	}
	if w.flows[o] == nil {
		w.flows[o] = new(flow)
	}
	return w.flows[o]
}

func (w *WriteWindow) hasRoom(bytes int) bool {
	return w.usedBytes == 0 || w.usedBytes+bytes <= cmp.Or(w.sizeBytes, WindowBytes)
}

func (w *WriteWindow) grant() {
	for w.queue.length > 0 {
		next := w.queue.head()
		if !w.hasRoom(next.cost) {
			return
		}
		w.queue.serve(next)
		w.usedBytes += next.cost
		next.finishWait(nil)
	}
}

// smallRequestMargin is how long before a call's deadline the wait of a small request ends, except that the margin is
// kept between an eighth and a quarter of the remaining time. A margin is needed because the request of a busy client
// arrives late, so its real deadline is earlier than it seems.
const smallRequestMargin = 2 * time.Second

// BeforeDeadline returns a context for a wait that ends earlier than ctx. A client that times out cannot know that its
// request had no effect, but one that is refused does. The margin leaves time to commit a request of the given length.
func BeforeDeadline(ctx context.Context, length int) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return ctx, func() {}
	}
	quarter := time.Until(deadline) / 4
	margin := max(min(quarter, smallRequestMargin), quarter/2) + min(quarter, limits.ExtraTime(length))
	return context.WithDeadline(ctx, deadline.Add(-margin))
}

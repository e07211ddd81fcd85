package resp

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/pipeline"
	"github.com/flotilla-kv/flotilla/raft"
)

// The window of a group limits the bytes of large writes that are in flight to it. A large write waits until it fits
// into the window, and its time limit begins after that. So many such writes at once get slower instead of timing
// out.
const (
	// A request is large if its commands have more than largeCommandBytes each, or largeRequestBytes together.
	largeCommandBytes = 16 << 10
	largeRequestBytes = 256 << 10
)

// windowBytes returns how much of the window a request and its response take, or zero if the request bypasses the
// window.
func (r *request) windowBytes() int {
	largeBytes := min(largeCommandBytes*r.PartCount(), largeRequestBytes)
	if bytes := r.DroppedBytes + r.Bytes; r.IsWrite && bytes > largeBytes {
		return min(bytes, admit.WindowPartMax)
	}
	return 0
}

// writeWindow is the window for the large writes of all connections to one group.
type writeWindow struct {
	admit.WriteWindow
	// failures counts the writes that have used up their time.
	failures atomic.Uint64
}

// windowOf returns the window of a request's group. Requests for several groups share the window of group 0, so that
// a group that is down does not fill the window of a healthy one.
func (p *pipe) windowOf(r *request) *writeWindow {
	var group raft.GroupID
	if m := p.cluster.backend.Map(); m != nil && int(slices.Max(r.Shards)) < len(m.Shards) {
		group = m.Shards[r.Shards[0]].Group
		for _, shard := range r.Shards {
			if m.Shards[shard].Group != group {
				group = 0
				break
			}
		}
	}
	window, _ := p.replies.pool.windows.LoadOrStore(group, new(writeWindow))
	return window.(*writeWindow)
}

// startInWindow waits for the window, and starts a write. If another write fails meanwhile, the group may be down. The
// wait then counts against the time limit, so that a pipeline still fails in about the time of one command.
func (p *pipe) startInWindow(r *request, bytes int, limit time.Duration) {
	window, owner := p.windowOf(r), p.replies.owner
	began, failuresBefore := time.Now(), window.failures.Load()
	ctx, cancel := context.WithTimeout(context.Background(), memoryWaitMax)
	defer cancel()
	leave, err := owner.Enter(ctx, &window.WriteWindow, bytes)
	if err != nil && owner.Gone() {
		leave, err = owner.Enter(ctx, &window.WriteWindow, bytes)
	}
	if err != nil {
		r.answered(&flotillav1.Response{Code: flotillav1.Code_BUSY, Message: err.Error()}, nil)
		return
	}
	timeLeft := limit
	if window.failures.Load() != failuresBefore {
		timeLeft -= time.Since(began)
	}
	if !pipeline.WorthTrying(timeLeft, limit) {
		leave()
		r.answered(earlierCommandsFailed(), nil)
		return
	}
	r.attempt.owner = &writeInWindow{request: r, window: window, leave: leave}
	r.attempt.start(timeLeft)
}

// writeInWindow is a request that leaves its window when it is answered.
type writeInWindow struct {
	request *request
	window  *writeWindow
	leave   func()
}

func (w *writeInWindow) answered(resp *flotillav1.Response, err error) {
	if code := answerCode(resp, err); pipeline.IsRetryTimeout(code) && code != flotillav1.Code_BUSY {
		w.window.failures.Add(1)
	}
	w.leave()
	w.request.answered(resp, err)
}

func earlierCommandsFailed() *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: msgEarlierFailed}
}

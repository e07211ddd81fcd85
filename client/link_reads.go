package client

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

const (
	// largeReadsTime is how long a group's reads count as large after a large response.
	largeReadsTime = 2 * time.Second
	// notedReadsMax limits largeReads.groupOfRead. At the limit, all earlier reads are forgotten.
	notedReadsMax = 1 << 16
)

// largeReads keeps large responses off the first connection between two nodes. A response returns on the connection of
// its request, and its size is not known in advance. So after a large response, all reads of that group use a side
// connection for a while. They do not share the connection for large requests, because large writes would delay them.
type largeReads struct {
	queue sideQueue
	// isEnabled is true if the link leads from one node to another.
	isEnabled atomic.Bool

	// mu guards the fields below.
	mu sync.Mutex
	// groupOfRead maps the IDs of unanswered reads to their groups. A response does not name its group, and the router
	// forgets a request that has timed out.
	groupOfRead map[uint64]uint64
	// endOfGroup says for each group until when its reads count as large.
	endOfGroup map[uint64]time.Time
}

// noteRequest records a request that is about to be sent, and reports whether it should use the side connection.
func (r *largeReads) noteRequest(q *flotillav1.Request) (isLargeRead bool) {
	if !r.isEnabled.Load() || !readsValues(q) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.groupOfRead == nil || len(r.groupOfRead) >= notedReadsMax {
		r.groupOfRead = make(map[uint64]uint64)
	}
	r.groupOfRead[q.Id] = q.Group
	end, ok := r.endOfGroup[q.Group]
	return ok && time.Now().Before(end)
}

// noteResponses marks the groups that have sent a large response to a read.
func (r *largeReads) noteResponses(responses []*flotillav1.Response) {
	if !r.isEnabled.Load() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range responses {
		if group, ok := r.groupOfRead[p.Id]; ok && p.WaitCheck == nil {
			delete(r.groupOfRead, p.Id)
			if hasLargeAnswer(p) {
				r.markLocked(group)
			}
		}
	}
}

// markLocked makes a group's reads count as large, and removes the marks that have expired.
func (r *largeReads) markLocked(group uint64) {
	if r.endOfGroup == nil {
		r.endOfGroup = make(map[uint64]time.Time)
	}
	now := time.Now()
	maps.DeleteFunc(r.endOfGroup, func(_ uint64, end time.Time) bool { return !now.Before(end) })
	r.endOfGroup[group] = now.Add(largeReadsTime)
}

// hasLargeAnswer reports whether a response is large. The commands of a frame count separately.
func hasLargeAnswer(p *flotillav1.Response) bool {
	if len(p.Frame) == 0 {
		return p.SizeVT() > admit.AllowanceMax
	}
	for rest := p.Frame; len(rest) > admit.AllowanceMax; {
		answer, next, ok := frame.CutAnswer(rest)
		if !ok || len(answer) > admit.AllowanceMax {
			return ok
		}
		rest = next
	}
	return false
}

// readsValues reports whether a request is a read, and not just a probe.
func readsValues(q *flotillav1.Request) bool {
	isRead := q.Session == nil && q.Outcome == nil && (q.Txn == nil || q.Txn.Step == flotillav1.Txn_READ)
	return isRead && q.Group != 0 && !wire.IsLeaderProbe(q)
}

// isToOwnNode reports whether the link stays within the node that runs the client.
func (l *link) isToOwnNode() bool {
	self := l.client.options.node().Self
	return self != nil && self() == l.target.Node
}

package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// largeReadsTime is how long a group's reads count as large after a large response. It is no longer than the default
// timeout of an attempt, so a read that is lost on the side connection is repeated on the first one.
const largeReadsTime = 2 * time.Second

// largeReads keeps large responses off the first connection between two nodes. A response returns on the connection of
// its request, and its size is not known in advance. So after a large response, all reads of that group use a side
// connection for a while. On the one for large requests, they would wait for the writes of other groups.
type largeReads struct {
	queue sideQueue
	// hasGroups is true if endOfGroup is not empty. It can be read without mu.
	hasGroups atomic.Bool

	// mu guards endOfGroup, which says for each group until when its reads count as large.
	mu         sync.Mutex
	endOfGroup map[uint64]time.Time
}

// noteResponse records that a group has sent a large response.
func (r *largeReads) noteResponse(group uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.endOfGroup == nil {
		r.endOfGroup = make(map[uint64]time.Time)
	}
	r.endOfGroup[group] = time.Now().Add(largeReadsTime)
	r.hasGroups.Store(true)
}

// includes reports whether a request is a read that should use the side connection.
func (r *largeReads) includes(q *flotillav1.Request) bool {
	if !r.hasGroups.Load() || !readsValues(q) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	end, ok := r.endOfGroup[q.Group]
	if !ok || time.Now().Before(end) {
		return ok
	}
	delete(r.endOfGroup, q.Group)
	r.hasGroups.Store(len(r.endOfGroup) > 0)
	return false
}

// readsValues reports whether a request is a read, and not just a probe.
func readsValues(q *flotillav1.Request) bool {
	isRead := q.Session == nil && q.Outcome == nil && (q.Txn == nil || q.Txn.Step == flotillav1.Txn_READ)
	return isRead && q.Group != 0 && !wire.IsLeaderProbe(q)
}

// isToOwnNode reports whether the link stays within the node that runs the client.
func (l *link) isToOwnNode() bool {
	self := selfOf(l.client.options.Dialer)
	return self != nil && self() == l.target.Node
}

// pumpLargeReads sends large reads until the link ends. It connects when the first one comes. If it fails, it ends the
// link.
func (l *link) pumpLargeReads(ctx context.Context) {
	select {
	case <-l.largeReads.queue.poke:
	case <-ctx.Done():
		return
	}
	conn, err := l.dialSide(ctx)
	if err != nil {
		l.handleDelivery(nil, err)
		return
	}
	defer closeWhenDone(ctx, conn)()
	l.sendAll(ctx, conn, &l.largeReads.queue)
}

package guard

import (
	"context"
	"maps"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// The guard sees every call of a restore, a freeze (which closes the cluster to clients) or a thaw (which reopens it), and
// records in the cluster's events who has made it. These are the limits of that work.
const (
	// eventTimeout is how long a restore waits for its event to be recorded.
	eventTimeout = 2 * time.Second
	// eventEvery is the minimum interval between events for the same restore, which consists of many calls.
	eventEvery = time.Minute
	// liveRestoresMax limits the restores that are remembered. Beyond it, events are repeated sooner.
	liveRestoresMax = 64
)

// restoreEvent describes the event of a restore, so that duplicate events can be suppressed.
type restoreEvent struct {
	user, backup, live string
	reason             flotillav1.Closure_Reason
	abandoned, thawed  bool
}

// notedRestores remembers the events that the node has reported lately. The zero value is ready to use.
type notedRestores struct {
	mu      sync.Mutex // mu guards notedAt.
	notedAt map[restoreEvent]time.Time
}

// isDue reports whether an event must be reported now, and remembers it if so.
func (n *notedRestores) isDue(r restoreEvent, now time.Time) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if at, isNoted := n.notedAt[r]; isNoted && now.Sub(at) < eventEvery {
		return false
	}
	// Live restores may run at the same time. Other steps follow each other, so a second freeze after a thaw is a new event.
	maps.DeleteFunc(n.notedAt, func(old restoreEvent, at time.Time) bool { return old.live == "" || now.Sub(at) >= eventEvery })
	if n.notedAt == nil || len(n.notedAt) >= liveRestoresMax {
		n.notedAt = make(map[restoreEvent]time.Time)
	}
	n.notedAt[r] = now
	return true
}

// hasRestored reports whether a response is that of a successful step of a restore.
func hasRestored(response any) bool {
	switch r := response.(type) {
	case *flotillav1.LoadResponse:
		return r.GetCode() == flotillav1.Code_OK
	case *flotillav1.InsertKeysResponse:
		return r.GetCode() == flotillav1.Code_OK
	}
	return false
}

// noteRestore records an event in the config group after a successful call that begins or abandons a restore, or
// that closes or thaws the cluster for another reason. Unlike other operator commands, these calls go directly to the
// data groups, so the config group would not see them.
func (g *Guard) noteRestore(ctx context.Context, c access.Caller, request any) {
	r := restoreEvent{user: c.Name()}
	switch q := request.(type) {
	case *flotillav1.CloseRequest:
		r.backup = q.Backup
		r.abandoned = q.Step == flotillav1.CloseRequest_OPEN_CLEARED
		r.reason = q.Reason
		r.thawed = q.Step == flotillav1.CloseRequest_THAW
		if q.Step == flotillav1.CloseRequest_CLOSE && q.Backup == protocol.Thawing {
			// The cluster is already frozen.
			return
		}
		if !r.abandoned && !r.thawed && q.Step != flotillav1.CloseRequest_CLOSE {
			return
		}
	case *flotillav1.LoadRequest:
		if q.Backup != "" {
			// The restore was recorded when the group was closed.
			return
		}
	case *flotillav1.InsertKeysRequest:
		r.live = q.Description
	}
	if !g.restores.isDue(r, time.Now()) {
		return
	}
	ctx, cancel := context.WithTimeout(access.WithCaller(context.WithoutCancel(ctx), c), eventTimeout)
	defer cancel()
	note := &flotillav1.ChangeAccessRequest_Restore{Restore: &flotillav1.RestoreNote{
		Backup: r.backup, Abandoned: r.abandoned, Reason: r.reason, Thawed: r.thawed, Live: r.live,
	}}
	// Ignore errors, because a restore must not fail for lack of its event.
	g.options.Cluster.ChangeAccess(ctx, &flotillav1.ChangeAccessRequest{Change: note})
}

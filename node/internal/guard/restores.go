package guard

import (
	"context"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
)

// Limits of noteRestore.
const (
	noteTimeout = 2 * time.Second // then the restore goes on without its event
	noteEvery   = time.Minute     // for the same restore, which has many calls
)

// restore tells restores apart.
type restore struct {
	user, backup      string
	reason            flotillav1.Closure_Reason
	abandoned, thawed bool
}

type notedRestore struct {
	restore
	at time.Time
}

// noteRestore asks the config group for an event, if a call that has succeeded begins a restore or gives it up. Unlike other orders, these
// calls go directly to the replica groups.
func (g *Guard) noteRestore(ctx context.Context, user string, request any) {
	r := restore{user: user}
	switch q := request.(type) {
	case *flotillav1.CloseRequest:
		r.backup, r.abandoned = q.Backup, q.Step == flotillav1.CloseRequest_OPEN_CLEARED
		r.reason, r.thawed = q.Reason, q.Step == flotillav1.CloseRequest_THAW
		if q.Step == flotillav1.CloseRequest_CLOSE && q.Backup == protocol.Thawing { // The cluster is frozen already.
			return
		}
		if !r.abandoned && !r.thawed && q.Step != flotillav1.CloseRequest_CLOSE {
			return
		}
	case *flotillav1.LoadRequest:
		if q.Backup != "" { // it was noted when the group was closed
			return
		}
	}
	last := g.noted.Load()
	if last != nil && last.restore == r && time.Since(last.at) < noteEvery {
		return
	}
	g.noted.Store(&notedRestore{r, time.Now()})
	ctx, cancel := context.WithTimeout(access.WithCaller(context.WithoutCancel(ctx), access.OnBehalfOf(user)), noteTimeout)
	defer cancel()
	note := &flotillav1.ChangeAccessRequest_Restore{Restore: &flotillav1.RestoreNote{
		Backup: r.backup, Abandoned: r.abandoned, Reason: r.reason, Thawed: r.thawed,
	}}
	g.options.Cluster.ChangeAccess(ctx, &flotillav1.ChangeAccessRequest{Change: note}) // a restore must not depend on it
}

package shardkv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
	"github.com/flotilla-kv/flotilla/shardkv/internal/views"
)

// This file carries out the steps of flotillav1.Snapshot. Package views keeps the states, and package reads reads them.

// sweepInterval is how often a node checks what its views cost.
const sweepInterval = 100 * time.Millisecond

// Why a node loses what a view has of one replica.
var (
	errReplicaRestored = errors.New("its replica has skipped entries")
	errReplicaRemoved  = errors.New("its replica was removed")
	errReplicaHalted   = errors.New("its replica waits for a repair")
)

// nodeViews holds the views of a node.
type nodeViews struct {
	views.Table
	// opened signals that there may be views. Its capacity is 1.
	opened chan struct{}
}

// ViewStats describes the views that the node keeps for clients.
type ViewStats = views.Stats

// reportedViewAge is the age from which the status names a view.
const reportedViewAge = 15 * time.Minute

// ViewWarnings names the oldest view of a node, if it has kept old files for long.
func ViewWarnings(s *Server) []string {
	stats := s.views.Stats()
	if stats.OldestAge < reportedViewAge {
		return nil
	}
	return []string{fmt.Sprintf("a view or scan of %s has been open for %v, and keeps old files on the disk until it ends",
		cmp.Or(stats.OldestUser, "a client"), stats.OldestAge.Round(time.Minute))}
}

// sweep runs until ctx ends. It sleeps while there are no views.
func (v *nodeViews) sweep(ctx context.Context, lacksDisk func() bool) {
	for {
		select {
		case <-v.opened:
		case <-ctx.Done():
			return
		}
		for tick.Sleep(ctx, sweepInterval) == nil && v.Sweep(time.Now(), lacksDisk) {
		}
	}
}

// hasKeys reports whether a request reads or writes any.
func hasKeys(q *flotillav1.Request) bool {
	return len(q.Ops)+len(q.Compares)+len(q.Otherwise)+len(q.Frame)+len(q.Programs) > 0 || q.Txn != nil
}

// takeSnapshotStep answers a request whose step is not READ. u is nil if the caller needs no checks.
func (c *call) takeSnapshotStep(q *flotillav1.Request, u *access.User) {
	s, step := c.server, q.Snapshot
	c.Caller, c.Kind = c, leader.Read
	switch id := views.ID(step.View); step.Step {
	case flotillav1.Snapshot_POSITION:
		if c.findGroupForStep(q) {
			c.answer(&flotillav1.Response{Position: uint64(c.group.machine.owned.applied())})
		}
	case flotillav1.Snapshot_HOLD:
		if c.findGroupForStep(q) {
			c.hold(q, u)
		}
	case flotillav1.Snapshot_CUT:
		if refusal := c.findPart(q); refusal != nil {
			c.answer(refusal)
			return
		}
		c.cut(q)
	case flotillav1.Snapshot_RENEW:
		s.views.Renew(s.now(), id)
		c.answer(new(flotillav1.Response))
	case flotillav1.Snapshot_RELEASE:
		s.views.Release(id)
		c.answer(new(flotillav1.Response))
	default:
		c.answer(invalid("this release does not know step %d of a snapshot", step.Step))
	}
}

// findGroupForStep answers the call if it returns false.
func (c *call) findGroupForStep(q *flotillav1.Request) bool {
	switch g := c.server.group(raft.GroupID(q.Group)); {
	case g == nil:
		c.answer(c.server.noReplica(q.Group))
	case !q.Snapshot.Spare && !g.leads():
		c.answer(g.failure(multiraft.ErrNotLeader))
	case q.Snapshot.Step == flotillav1.Snapshot_HOLD && !q.Snapshot.Spare && g.machine.level.Load() < protocol.Level9:
		c.answer(busy("group %d has not got feature level %d yet, which views need", g.id, protocol.Level9))
	default:
		c.group = g
	}
	return c.group != nil
}

// findPart finds the part of the view that a request names, and its group. That may be a replica that the node has
// removed since. It returns a refusal if there is none.
func (c *call) findPart(q *flotillav1.Request) *flotillav1.Response {
	part, err := c.server.views.Find(c.server.now(), views.ID(q.Snapshot.View), q.Group)
	if err != nil {
		return viewLost(c.server, err)
	}
	c.part.Store(part)
	c.group = part.Owner().(*group)
	return nil
}

// admitToSnapshot returns a refusal if a request with the step READ cannot be answered here.
func (c *call) admitToSnapshot(q *flotillav1.Request, r *requests.Request) *flotillav1.Response {
	switch {
	case r.MayChange():
		return invalid("a view is read-only")
	case q.Snapshot.View != 0:
		return c.findPart(q)
	case q.Snapshot.Since == 0:
		return nil
	}
	// A position that is too old is refused at once, because the read would be in vain.
	g := c.server.group(raft.GroupID(q.Group))
	if g != nil && (q.Snapshot.Group != q.Group || !g.reads.History.ReachesBackTo(raft.Index(q.Snapshot.Since))) {
		return reads.RefuseChanged(g.machine.owned.applied())
	}
	return nil
}

// hold responds with the group's moment, which deliver adds to every response. At the leader, that is past all
// acknowledged writes.
func (c *call) hold(q *flotillav1.Request, u *access.User) {
	s, g, step := c.server, c.group, q.Snapshot
	hold := views.Hold{View: views.ID(step.View), Group: q.Group}
	awaitsIntents := step.AwaitsIntents && !step.Spare
	hold.Scope = views.NewScope(step.Prefix, step.Shards)
	if u != nil {
		hold.User = u.Name
	}
	if u != nil && !u.Unrestricted() {
		hold.Scope.MayRead = func(key []byte) bool { return u.MayStored(catalog.Read, key) }
	}
	s.wheel.add(c, serverTimeout(q.TimeoutMs))
	begin := func(_ raft.Index, err error) {
		if err != nil {
			c.answer(g.failure(err))
			return
		}
		part, err := s.views.Hold(s.now(), &g.machine.holder, hold)
		wakeup.Send(s.views.opened)
		if errors.Is(err, views.ErrTooMany) {
			c.answer(busy("%v on node %d", err, s.options.Self()))
			return
		} else if err != nil {
			c.answer(viewLost(s, err))
			return
		}
		c.part.Store(part)
		part.AwaitHeld(awaitsIntents, func(err error) {
			if err != nil {
				c.answer(viewLost(s, err))
				return
			}
			c.answer(&flotillav1.Response{Node: uint64(s.options.Self())})
		})
	}
	if step.Spare {
		begin(0, nil)
		return
	}
	g.host().ReadIndex(g.id, multiraft.ReadOptions{}, begin)
}

// cut makes the group pass the cut, so that no later entry has that moment. It lists the shards once the part is ready.
func (c *call) cut(q *flotillav1.Request) {
	g, part := c.group, c.part.Load()
	moment := q.Snapshot.Cut
	if moment > plausibleMomentMax(c.server.now()) {
		c.answer(busy("the cut %d is too late", moment))
		return
	}
	c.server.wheel.add(c, serverTimeout(q.TimeoutMs))
	if needsEntry := part.Cut(moment); needsEntry && !q.Snapshot.Spare {
		g.host().ProposeUrgent(g.id, machine.EncodeCommand(machine.TimeOnly{Moment: moment + 1}), func(r multiraft.Result) {
			if r.Err != nil {
				c.answer(viewLost(c.server, r.Err))
			}
		})
	}
	r := &read{call: c, group: g, form: reads.CutShards{}, part: part}
	r.attempt.NeedsGoroutine = true
	if !q.Snapshot.Spare {
		r.queueWhenReady()
		return
	}
	// A follower may learn of a commit late, and applies it late, unless a read waits.
	g.host().ReadIndex(g.id, multiraft.ReadOptions{Follower: true}, func(raft.Index, error) { r.queueWhenReady() })
}

// queueWhenReady is begin for a read of a view, which needs neither a read index nor the group's leader.Group.
func (r *read) queueWhenReady() {
	r.part.AwaitReady(func(err error) {
		if err != nil {
			r.call.answer(viewLost(r.group.server, err))
			return
		}
		r.queue()
	})
}

// refuseLockedView ends a call whose time is up if its view waits for a transaction. It returns false otherwise.
func (c *call) refuseLockedView() bool {
	if part := c.part.Load(); part == nil || !part.WaitsForLock() {
		return false
	}
	r := busy("a transaction on several shards has locked a key in group %d", c.group.id)
	r.Locked = true
	c.answer(r)
	return true
}

func viewLost(s *Server, reason error) *flotillav1.Response {
	message := fmt.Sprintf("node %d does not have the view: %v", s.options.Self(), reason)
	return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: message, Refusal: refusals.Detail(refusals.ViewLost)}
}

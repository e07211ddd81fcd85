package shardkv

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Times of keepTime.
const (
	dueCheck   = 100 * time.Millisecond // how late expired keys may be removed
	dueLookMax = 10 * time.Second       // the longest time between two checks of a group, because clocks may be adjusted
)

// timings are the groups in which a key will expire or a session will end, with the time of the
// next check. Other groups are not listed, and groups with a distant due time are checked
// rarely. So thousands of idle groups cost nothing.
type timings struct {
	mu   sync.Mutex // guards what follows
	look map[*group]time.Time
	next time.Time // no group needs a check before
}

// add makes keepTime check the group at once, because something is due earlier than before.
func (t *timings) add(g *group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.look == nil {
		t.look = make(map[*group]time.Time)
	}
	t.look[g], t.next = time.Time{}, time.Time{}
}

func (t *timings) forget(g *group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.look, g)
}

// due returns the groups to check now, in the order of their IDs. after says when to check each
// of them again.
func (t *timings) due(now time.Time, after func(*group) time.Duration) (groups []*group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Before(t.next) {
		return nil
	}
	t.next = now.Add(dueLookMax)
	for g, look := range t.look {
		if !now.Before(look) {
			if g.machine.NextDue() == math.MaxInt64 && g.machine.NextOver() == math.MaxInt64 {
				delete(t.look, g)
				continue
			}
			groups = append(groups, g)
			look = now.Add(after(g))
			t.look[g] = look
		}
		if look.Before(t.next) {
			t.next = look
		}
	}
	slices.SortFunc(groups, func(a, b *group) int { return cmp.Compare(a.id, b.id) })
	return groups
}

// keepTime commits the time of groups in which something is due.
func (s *Server) keepTime(ctx context.Context) {
	ticker := tick.New(dueCheck)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-ticker.C:
			ticker.Again()
			s.keepTimeOnce(now)
		}
	}
}

func (s *Server) keepTimeOnce(now time.Time) {
	host := s.host.Load()
	if host == nil {
		return
	}
	after := func(g *group) time.Duration {
		return halfWay(g.machine.NextDue(), g.machine.dueThrough((*host).GroupClock(g.id)))
	}
	for _, g := range s.timings.due(now, after) {
		s.keepGroupTime(*host, g)
		s.endSessions(*host, g, now)
	}
	s.raiseLevels(*host, now)
}

// halfWay is when to check a group again whose clock has not reached due. The clocks may
// differ, but run at about the same speed. A clock of 0 is not known yet.
func halfWay(due, clock int64) time.Duration {
	if clock == 0 {
		return 0
	}
	return min(time.Duration(min(due-clock, math.MaxInt32))*time.Millisecond/2, dueLookMax)
}

// keepGroupTime commits the group's time if something is due. It repeats that until nothing is
// due, because one entry removes only a bounded number of keys and sessions.
func (s *Server) keepGroupTime(host Host, g *group) {
	due := g.machine.NextDue()
	isDue := due != math.MaxInt64 && g.leads() && due <= g.machine.dueThrough(host.GroupClock(g.id))
	if !isDue || !g.committingTime.CompareAndSwap(false, true) {
		return
	}
	host.ProposeUrgent(g.id, machine.EncodeCommand(machine.TimeOnly{}), func(r multiraft.Result) {
		g.committingTime.Store(false)
		if r.Err == nil && s.ctx.Err() == nil {
			s.keepGroupTime(host, g)
		}
	})
}

// sessionsOverFor is how long a group's clock must have said that sessions are over before its
// leader ends them. So no session ends because clocks were wrong for a short time.
const sessionsOverFor = 10 * time.Minute

// overSessions is what the leader of a group knows of sessions that are over. Only keepTimeOnce
// uses it.
type overSessions struct {
	at    int64     // the group's clock at since; it was never lower after that
	since time.Time // by the monotonic clock; zero if no session is over
}

// endSessions ends the group's sessions that have been over for sessionsOverFor. A new leader
// begins to count anew.
func (s *Server) endSessions(host Host, g *group, now time.Time) {
	clock := host.GroupClock(g.id)
	switch {
	case g.machine.NextOver() > clock || !g.leads():
		g.over = overSessions{}
	case g.over.since.IsZero() || clock < g.over.at:
		g.over = overSessions{at: clock, since: now}
	case now.Sub(g.over.since) >= cmp.Or(s.options.Limits.SessionsOver, sessionsOverFor):
		s.endOver(host, g, g.over.at)
		g.over = overSessions{at: clock, since: now}
	}
}

// endOver ends the sessions that are over at a time. It repeats that until none is left, because
// one entry ends only a bounded number.
func (s *Server) endOver(host Host, g *group, at int64) {
	host.ProposeUrgent(g.id, machine.EncodeCommand(&machine.EndSessions{Over: at}), func(r multiraft.Result) {
		if r.Err == nil && s.ctx.Err() == nil && g.machine.NextOver() <= at {
			s.endOver(host, g, at)
		}
	})
}

// When the shard map has a higher feature level than a group, all nodes support it, and the
// group's leader commits it. A new group gets it before its shards. A group that takes a shard
// in first gets the level of the shard's source.

const (
	levelRaisesMax = 64          // groups that are raised with each check, so that thousands do not write at once
	levelLook      = time.Second // between two checks if no group could be raised
)

// levels has the time when to look for groups below the cluster's level. Only keepTimeOnce uses it,
// except for added.
type levels struct {
	added  atomic.Bool // a replica was added since the last check
	raised uint32      // all groups had at least this level at the last check; 0 if some did not
	next   time.Time   // no check before
}

// raiseLevels raises groups that this node leads to the level of the cluster. If all groups of
// the node have it, this costs next to nothing.
func (s *Server) raiseLevels(host Host, now time.Time) {
	level := s.clusterLevel()
	added := s.levels.added.Swap(false)
	if level <= protocol.Lowest || level <= s.levels.raised && !added || now.Before(s.levels.next) && !added {
		return
	}
	behind, left := false, levelRaisesMax
	for _, g := range s.sortedGroups() {
		if g.machine.level.Load() >= level {
			continue
		}
		behind = true
		if left > 0 && g.leads() && g.raisingLevel.CompareAndSwap(false, true) {
			left--
			raiseLevel(host, g.id, level, func(multiraft.Result) { g.raisingLevel.Store(false) })
		}
	}
	s.levels.raised = level
	if behind {
		s.levels.raised = 0 // look again, even if another node leads the group now
	}
	s.levels.next = now
	if left == levelRaisesMax {
		s.levels.next = now.Add(levelLook)
	}
}

func raiseLevel(host Host, id raft.GroupID, level uint32, done func(multiraft.Result)) {
	host.ProposeUrgent(id, machine.EncodeCommand(&machine.RaiseLevel{Level: level}), done)
}

package shardkv

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A group's time advances only through log entries. So its leader periodically checks whether keys or sessions are due to
// expire, and then proposes an entry (it "commits the time"). The same loop raises feature levels. These are its intervals.
const (
	// dueCheckInterval is how late expired keys may be removed.
	dueCheckInterval = 100 * time.Millisecond
	// dueCheckMax is the longest time between two checks of a group. There is a limit
	// because clocks may be adjusted.
	dueCheckMax = 10 * time.Second
)

// dueSchedule lists the groups in which a key will expire or a session will end, with the time
// of the next check. Other groups are not listed, and groups with a distant due time are
// checked rarely. So thousands of idle groups cost nothing.
type dueSchedule struct {
	mu        sync.Mutex // mu guards the fields below.
	nextCheck map[*group]time.Time
	// earliestCheck is the earliest time at which any group needs a check.
	earliestCheck time.Time
}

// add makes runDueChecks check the group at once, because something is due earlier than before.
func (t *dueSchedule) add(g *group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.nextCheck == nil {
		t.nextCheck = make(map[*group]time.Time)
	}
	t.nextCheck[g] = time.Time{}
	t.earliestCheck = time.Time{}
}

func (t *dueSchedule) forget(g *group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.nextCheck, g)
}

// takeDue returns the groups to check now, in the order of their IDs. The function delay says when to check each
// of them again.
func (t *dueSchedule) takeDue(now time.Time, delay func(*group) time.Duration) (groups []*group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Before(t.earliestCheck) {
		return nil
	}
	t.earliestCheck = now.Add(dueCheckMax)
	for g, checkAt := range t.nextCheck {
		if !now.Before(checkAt) {
			if g.machine.NextDue() == math.MaxInt64 && g.machine.NextSessionEnd() == math.MaxInt64 {
				delete(t.nextCheck, g)
				continue
			}
			groups = append(groups, g)
			checkAt = now.Add(delay(g))
			t.nextCheck[g] = checkAt
		}
		if checkAt.Before(t.earliestCheck) {
			t.earliestCheck = checkAt
		}
	}
	slices.SortFunc(groups, func(a, b *group) int { return cmp.Compare(a.id, b.id) })
	return groups
}

// runDueChecks commits the time of groups in which something is due.
func (s *Server) runDueChecks(ctx context.Context) {
	ticker := tick.New(dueCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-ticker.C:
			ticker.ScheduleNext()
			s.checkDueOnce(now)
		}
	}
}

func (s *Server) checkDueOnce(now time.Time) {
	host := s.host.Load()
	if host == nil {
		return
	}
	delay := func(g *group) time.Duration {
		return nextCheckDelay(g.machine.NextDue(), g.machine.expiryTime(host.GroupClock(g.id)))
	}
	for _, g := range s.dueSchedule.takeDue(now, delay) {
		s.commitTimeIfDue(host, g)
		s.endSessions(host, g, now)
	}
	s.raiseLevels(host, now)
	s.scans.dropIdleNames(now)
}

// nextCheckDelay returns how long to wait before the next check of a group whose clock has not reached the
// due time. It waits half the remaining time, because the group's clock and the local one run at only about
// the same speed. A clock of 0 is not known yet.
func nextCheckDelay(due, clock int64) time.Duration {
	if clock == 0 {
		return 0
	}
	return min(time.Duration(min(due-clock, math.MaxInt32))*time.Millisecond/2, dueCheckMax)
}

// commitTimeIfDue commits the group's time if something is due. It repeats that until nothing is
// due, because one entry removes only a bounded number of keys and sessions.
func (s *Server) commitTimeIfDue(host Host, g *group) {
	due := g.machine.NextDue()
	isDue := due != math.MaxInt64 && g.leads() && due <= g.machine.expiryTime(host.GroupClock(g.id))
	if !isDue || !g.committingTime.CompareAndSwap(false, true) {
		return
	}
	host.ProposeUrgent(g.id, machine.EncodeCommand(machine.TimeOnly{}), func(r multiraft.Result) {
		g.committingTime.Store(false)
		if r.Err == nil && s.ctx.Err() == nil {
			s.commitTimeIfDue(host, g)
		}
	})
}

// sessionEndDelay is how long sessions must have been expired by the group's clock before
// its leader ends them. A clock that is wrong for a short time therefore ends no session.
const sessionEndDelay = 10 * time.Minute

// expiredSessions tracks since when a group has had expired sessions. Only checkDueOnce uses
// it.
type expiredSessions struct {
	// clock is what the group's clock showed when the wait began. It has not shown less since then.
	clock int64
	// since is when the wait began, by the monotonic clock. It is zero if no session has expired.
	since time.Time
}

// endSessions ends the group's sessions that have been expired for sessionEndDelay. A new
// leader restarts that wait.
func (s *Server) endSessions(host Host, g *group, now time.Time) {
	clock := host.GroupClock(g.id)
	switch {
	case g.machine.NextSessionEnd() > clock || !g.leads():
		g.expiredSessions = expiredSessions{}
	case g.expiredSessions.since.IsZero() || clock < g.expiredSessions.clock:
		g.expiredSessions = expiredSessions{clock: clock, since: now}
	case now.Sub(g.expiredSessions.since) >= cmp.Or(s.options.Limits.SessionsOver, sessionEndDelay):
		s.endExpired(host, g, g.expiredSessions.clock)
		g.expiredSessions = expiredSessions{clock: clock, since: now}
	}
}

// endExpired ends the sessions that had expired at the given time. It repeats that until none
// is left, because one entry ends only a bounded number.
func (s *Server) endExpired(host Host, g *group, clock int64) {
	host.ProposeUrgent(g.id, machine.EncodeCommand(&machine.EndSessions{Cutoff: clock}), func(r multiraft.Result) {
		if r.Err == nil && s.ctx.Err() == nil && g.machine.NextSessionEnd() <= clock {
			s.endExpired(host, g, clock)
		}
	})
}

// If the shard map has a higher feature level than a group, all nodes support that level,
// and the group's leader commits it. A new group gets the level before its shards. A group
// that imports a shard first gets the level of the shard's source.

const (
	// levelRaisesMax limits the groups that one check raises, so that thousands do not write
	// at once.
	levelRaisesMax = 64
	// levelCheckPause is the time between two checks if no group could be raised.
	levelCheckPause = time.Second
)

// levelSchedule schedules the checks for groups below the cluster's level. Only checkDueOnce uses
// it, except for the atomic field.
type levelSchedule struct {
	// hasNewReplica is true if a replica was added since the last check.
	hasNewReplica atomic.Bool
	// commonLevel is the level that all groups had at the last check, or 0 if some were behind.
	commonLevel uint32
	// nextCheck is the earliest time of the next check.
	nextCheck time.Time
}

// raiseLevels raises groups that this node leads to the level of the cluster. If all groups of
// the node have it, this costs next to nothing.
func (s *Server) raiseLevels(host Host, now time.Time) {
	level := s.clusterLevel()
	hasNewReplica := s.levelSchedule.hasNewReplica.Swap(false)
	if level < protocol.Serving {
		return
	}
	if level <= s.levelSchedule.commonLevel && !hasNewReplica {
		return
	}
	if now.Before(s.levelSchedule.nextCheck) && !hasNewReplica {
		return
	}
	anyBehind, raisesLeft := false, levelRaisesMax
	for _, g := range s.sortedGroups() {
		if g.machine.level.Load() >= level {
			continue
		}
		anyBehind = true
		if raisesLeft > 0 && g.leads() && g.raisingLevel.CompareAndSwap(false, true) {
			raisesLeft--
			raiseLevel(host, g.id, level, func(multiraft.Result) { g.raisingLevel.Store(false) })
		}
	}
	s.levelSchedule.commonLevel = level
	if anyBehind {
		s.levelSchedule.commonLevel = 0 // Check again, even if another node leads the group now.
	}
	s.levelSchedule.nextCheck = now
	if raisesLeft == levelRaisesMax {
		s.levelSchedule.nextCheck = now.Add(levelCheckPause)
	}
}

func raiseLevel(host Host, id raft.GroupID, level uint32, done func(multiraft.Result)) {
	host.ProposeUrgent(id, machine.EncodeCommand(&machine.RaiseLevel{Level: level}), done)
}

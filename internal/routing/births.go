package routing

import (
	"maps"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// sessions chooses the session for each write: the client ID under which writes are numbered, so that groups detect retries.
// Usually the writes to all groups share one session.
//
// A group refuses a session whose birth (its creation time) is far from the group's time. The client's clock may be
// wrong by any amount, and after a clock fault groups may differ by hours. So a refusal includes the group's time, from
// which the next session takes its birth. If other groups have accepted the refused session, the refusing group gets
// separate sessions. Otherwise two groups with different times would force a new session at every write.
type sessions struct {
	options *Options
	common  sessionSeries
	byGroup map[raft.GroupID]*sessionSeries
}

// sessionSeries is a series of sessions, each of which replaces the previous one. All take their birth from the same
// clock.
type sessionSeries struct {
	clock groupClock
	// current is nil if the next write has to start a new session.
	current *session
}

// groupClock tracks the time that a group reported in a refusal. It advances with the monotonic clock, so corrections
// of the client's wall clock do not affect it.
type groupClock struct {
	// ms is the reported time in Unix milliseconds.
	ms int64
	// reportedAt is when the report arrived. If it is zero, there was no report, and Options.Births supplies the time.
	reportedAt time.Time
}

func (s *sessions) timeOf(c groupClock, now time.Time) int64 {
	if c.reportedAt.IsZero() {
		return s.options.Births(now)
	}
	return c.ms + now.Sub(c.reportedAt).Milliseconds()
}

func (s *sessions) seriesOf(group raft.GroupID) *sessionSeries {
	if series := s.byGroup[group]; series != nil {
		return series
	}
	return &s.common
}

// next returns the session for the next write to a group.
func (s *sessions) next(now time.Time, group raft.GroupID) *session {
	series := s.seriesOf(group)
	if ms := s.timeOf(series.clock, now); series.current == nil || series.current.needsRenewal(ms, s.options.RenewAfter) {
		series.current = newSession(s.options.Rand(), ms)
	}
	return series.current
}

// handleRefusal replaces a session that a group has refused. groupMS is the group's time. It is 0 if the
// group has refused the number for another reason than the session's age.
func (s *sessions) handleRefusal(now time.Time, group raft.GroupID, refusedSession *session, groupMS int64) {
	series := s.seriesOf(group)
	switch {
	case series.current != refusedSession:
		// The session has already been replaced.
		return
	case groupMS == 0 && !refusedSession.accepted:
		// No group has confirmed this clock, so fall back to the client's.
		series.clock = groupClock{}
	case groupMS == 0:
		// The session was accepted before, so it has merely expired and the clock is right.
	case series == &s.common && refusedSession.accepted:
		series = &sessionSeries{}
		if s.byGroup == nil {
			s.byGroup = make(map[raft.GroupID]*sessionSeries)
		}
		s.byGroup[group] = series
		fallthrough
	default:
		series.clock = groupClock{ms: groupMS, reportedAt: now}
	}
	series.current = nil
}

// find returns the session of a write, or nil if that session has been replaced.
func (s *sessions) find(w WriteID) *session {
	matches := func(candidate *session) bool {
		return candidate != nil && candidate.id == w.Client && candidate.birthMS == w.BirthMS
	}
	if matches(s.common.current) {
		return s.common.current
	}
	for _, series := range s.byGroup {
		if matches(series.current) {
			return series.current
		}
	}
	return nil
}

// dropGroups forgets groups that are not in the map.
func (s *sessions) dropGroups(isGone func(raft.GroupID) bool) {
	maps.DeleteFunc(s.byGroup, func(group raft.GroupID, _ *sessionSeries) bool { return isGone(group) })
}

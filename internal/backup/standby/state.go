package standby

import (
	"cmp"
	"context"
	"strings"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// clockAtStart is the time (unix ms) at which a standby holds its clock until it has a complete copy.
const clockAtStart = 1

// standbyState combines the closed states of a standby's Raft groups. Each says why its group refuses clients, and how far
// the follower, the process that copies from the primary's archive, has come. The fields source, cut, rewriting and
// finishing are empty if a release before 0.5.0 has stored the closed states.
type standbyState struct {
	// primary is the cluster that the standby follows, or "" if it is not a standby.
	primary string
	// hasFullCopy is true if the standby has received a complete copy, and no group has been opened since.
	hasFullCopy bool

	// source is the location that the follower reads.
	source string
	// cut is the cut of the latest record that the standby has received in full. reachedTime is the primary's time
	// that the follower has reached, and reportedAt is when the follower last reported. All are in Unix milliseconds.
	cut, reachedTime, reportedAt int64
	// rewriting is true while the follower rewrites shards. finishing is true once a take-over has asked the follower
	// to finish without the archive.
	rewriting, finishing bool
}

// readStandby returns the state of a standby, and its shard map.
func readStandby(ctx context.Context, cluster backup.Cluster) (s standbyState, m *shardmap.Map, err error) {
	closedStates, m, err := backup.ClosedStates(ctx, cluster)
	if err != nil {
		return s, nil, err
	}
	for _, c := range closedStates {
		if c.GetReason() == flotillav1.Closure_FOLLOW {
			s.primary = strings.TrimPrefix(c.GetName(), backup.StandbyPrefix)
			s.source = cmp.Or(s.source, c.GetSource())
			s.cut = max(s.cut, c.GetCut())
			s.reachedTime = max(s.reachedTime, c.GetReached())
			s.reportedAt = max(s.reportedAt, c.GetReported())
			s.rewriting = s.rewriting || c.GetRewriting()
			s.finishing = s.finishing || c.GetFinishing()
		}
	}
	s.hasFullCopy = s.primary != ""
	for _, a := range m.Shards {
		s.hasFullCopy = s.hasFullCopy && closedStates[a.Group].GetUntil() > clockAtStart
	}
	return s, m, nil
}

// hasFollower reports whether a follower has reported just now. Call it soon after reading the state.
func (s standbyState) hasFollower() bool {
	return time.Since(time.UnixMilli(s.reportedAt)) < followerDeadAfter
}

// time returns the time (unix ms) up to which the standby has the primary's writes.
func (s standbyState) time() int64 { return min(cmp.Or(s.cut, s.reachedTime), s.reachedTime) }

package shardctrler

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

const (
	// The background comparison handles rangesAtOnce key ranges at a time, plus one for every nodesPerRange nodes.
	rangesAtOnce  = 2
	nodesPerRange = 8
	// Progress is saved savesPerPeriod times within the period of the setting verify-every, but the interval between
	// saves never exceeds saveEveryMax.
	savesPerPeriod = 60
	saveEveryMax   = time.Minute
	// After a node starts, it waits for warmUpSaves save intervals before it compares anything. Groups that are
	// still starting would only be reported as "not checked".
	warmUpSaves = 5
)

// compareInBackground compares the replicas of all groups while this node leads the config group.
func (c *Controller) compareInBackground(ctx context.Context) {
	for startedAt := time.Now(); ctx.Err() == nil && c.options.Checker != nil; {
		viewChanged, newMap := c.News(), c.maps.Changed()
		if lead, leads := c.currentLeadership(); leads && lead.machine.State().Has(protocol.Level5) {
			c.compareWhileLeading(ctx, lead, startedAt)
			continue
		}
		select {
		case <-ctx.Done():
		case <-viewChanged:
		case <-newMap:
		}
	}
}

// compareWhileLeading follows a schedule until the leadership ends or the setting verify-every changes. startedAt is
// when the node started.
func (c *Controller) compareWhileLeading(ctx context.Context, lead configLeadership, startedAt time.Time) {
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := newSchedule(lead.machine.State().VerifyEvery())
	saveEvery := min(saveEveryMax, cmp.Or(s.period/savesPerPeriod, saveEveryMax))
	warmAt := startedAt.Add(warmUpSaves * saveEvery)
	done, running, saveAt := make(chan *scheduledRange), 0, warmAt
	for ctx.Err() == nil {
		newMap, state := c.maps.Changed(), lead.machine.State()
		if current, leads := c.currentLeadership(); !leads || current != lead || state.VerifyEvery() != s.period {
			return
		}
		if !time.Now().Before(saveAt) {
			for _, loss := range c.LastSeen().GetVerification().GetLosses() {
				c.options.Checker.NoteLoss(loss)
			}
			c.savePasses(ctx, state, s)
			saveAt = time.Now().Add(saveEvery)
			continue
		}
		wait, clock := time.Until(saveAt), configClock(lead.host)
		if s.period > 0 && clock > 0 && !time.Now().Before(warmAt) && running < rangesAtOnce+len(state.Nodes)/nodesPerRange {
			r, untilDue := s.next(state, time.Now(), clock)
			if wait = min(wait, untilDue); r != nil {
				running++
				calls.Go(func() { c.compareScheduled(ctx, r, done) })
			}
		}
		select {
		case r := <-done:
			running--
			s.finish(r, max(state.Comparison(r.group).Size, c.lastSeenSize(r.group)), time.Now())
		case <-time.After(wait):
		case <-newMap:
		case <-ctx.Done():
		}
	}
}

func (c *Controller) compareScheduled(ctx context.Context, r *scheduledRange, done chan<- *scheduledRange) {
	var err error
	if r.result, err = c.compareRange(ctx, &flotillav1.CompareRangeRequest{Group: uint64(r.group), From: []byte(r.from)}); err != nil {
		c.logger.Debug("could not compare replicas", "group", r.group, "error", err)
	}
	select {
	case done <- r:
	case <-ctx.Done():
	}
}

// savePasses records the progress of a schedule. It also records the time since which everything has been verified.
// That time must be stored, because it cannot be derived from the nodes' reports while a node is down or a group is
// new. After a failure, the next call tries again.
func (c *Controller) savePasses(ctx context.Context, state *topology.State, s *schedule) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	verified := min(c.LastSeen().GetVerification().GetVerifiedMs(), state.OldestComparison().Verified)
	mustReport := state.Checks.Since == 0 || verified > state.Checks.Verified+time.Second.Milliseconds()
	for passes := s.unsavedPasses(state); mustReport || len(passes) > 0; passes = s.unsavedPasses(state) {
		if _, err := c.propose(ctx, topology.ReportPasses{Passes: passes, Verified: verified}); err != nil {
			return
		}
		s.markSaved(passes)
		mustReport = false
	}
}

// lastSeenSize returns the disk usage of one replica of a group, or 0 if that is unknown.
func (c *Controller) lastSeenSize(group raft.GroupID) int64 {
	groups := c.LastSeen().GetGroups()
	i, found := slices.BinarySearchFunc(groups, uint64(group), func(g *flotillav1.GroupStatus, id uint64) int { return cmp.Compare(g.Id, id) })
	if !found {
		return 0
	}
	return int64(groups[i].Size.GetBytes())
}

package verifier

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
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

// Background compares the replicas of all groups during one leadership of the config group. All fields must be set.
type Background struct {
	// Leads reports whether the leadership still lasts.
	Leads func() bool
	// State returns the current state of the config group.
	State func() *topology.State
	// Changed returns a channel that is closed when the shard map changes next.
	Changed func() <-chan struct{}
	// Clock returns the time of the config group in Unix milliseconds, or 0 if that is unknown.
	Clock func() int64
	// Propose commits a command in the config group.
	Propose func(context.Context, topology.Command) (any, error)
	// LastSeen returns the latest status of the cluster, or nil.
	LastSeen func() *flotillav1.ClusterStatus
	// Compare is called by several goroutines at once.
	Compare CompareFunc
	// NoteLoss is called repeatedly for each group that cannot be repaired.
	NoteLoss func(*flotillav1.Loss)

	// StartedAt is when the node started.
	StartedAt time.Time
	// SaveTimeout bounds one attempt to record the progress.
	SaveTimeout time.Duration
	Logger      *slog.Logger
}

// Run follows a schedule until ctx or the leadership ends, or the setting verify-every changes.
func (b *Background) Run(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := newSchedule(b.State().VerifyEvery())
	saveEvery := min(saveEveryMax, cmp.Or(s.period/savesPerPeriod, saveEveryMax))
	warmAt := b.StartedAt.Add(warmUpSaves * saveEvery)
	done, running, saveAt := make(chan *scheduledRange), 0, warmAt
	for ctx.Err() == nil {
		newMap, state := b.Changed(), b.State()
		if !b.Leads() || state.VerifyEvery() != s.period {
			return
		}
		if !time.Now().Before(saveAt) {
			for _, loss := range b.LastSeen().GetVerification().GetLosses() {
				b.NoteLoss(loss)
			}
			b.savePasses(ctx, state, s)
			saveAt = time.Now().Add(saveEvery)
			continue
		}
		wait, clock := time.Until(saveAt), b.Clock()
		if s.period > 0 && clock > 0 && !time.Now().Before(warmAt) && running < rangesAtOnce+len(state.Nodes)/nodesPerRange {
			r, untilDue := s.next(state, time.Now(), clock)
			if wait = min(wait, untilDue); r != nil {
				running++
				calls.Go(func() { b.compareScheduled(ctx, r, done) })
			}
		}
		select {
		case r := <-done:
			running--
			s.finish(r, max(state.Comparison(r.group).Size, b.lastSeenSize(r.group)), time.Now())
		case <-time.After(wait):
		case <-newMap:
		case <-ctx.Done():
		}
	}
}

func (b *Background) compareScheduled(ctx context.Context, r *scheduledRange, done chan<- *scheduledRange) {
	var err error
	if r.result, err = b.Compare(ctx, &flotillav1.CompareRangeRequest{Group: uint64(r.group), From: []byte(r.from)}); err != nil {
		b.Logger.Debug("could not compare replicas", "group", r.group, "error", err)
	}
	select {
	case done <- r:
	case <-ctx.Done():
	}
}

// savePasses records the progress of a schedule. It also records the time since which everything has been verified.
// That time must be stored, because it cannot be derived from the nodes' reports while a node is down or a group is
// new. After a failure, the next call tries again.
func (b *Background) savePasses(ctx context.Context, state *topology.State, s *schedule) {
	ctx, cancel := context.WithTimeout(ctx, b.SaveTimeout)
	defer cancel()
	verified := min(b.LastSeen().GetVerification().GetVerifiedMs(), state.OldestComparison().Verified)
	mustReport := state.Checks.Since == 0 || verified > state.Checks.Verified+time.Second.Milliseconds()
	for passes := s.unsavedPasses(state); mustReport || len(passes) > 0; passes = s.unsavedPasses(state) {
		if _, err := b.Propose(ctx, topology.ReportPasses{Passes: passes, Verified: verified}); err != nil {
			return
		}
		s.markSaved(passes)
		mustReport = false
	}
}

// lastSeenSize returns the disk usage of one replica of a group, or 0 if that is unknown.
func (b *Background) lastSeenSize(group raft.GroupID) int64 {
	groups := b.LastSeen().GetGroups()
	i, found := slices.BinarySearchFunc(groups, uint64(group), func(g *flotillav1.GroupStatus, id uint64) int { return cmp.Compare(g.Id, id) })
	if !found {
		return 0
	}
	return int64(groups[i].Size.GetBytes())
}

package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// statusPollEvery is how often a series checks the progress of its copiers.
	statusPollEvery = 20 * time.Millisecond
	marksAtOnce     = 64
)

// Options of a backup.
type Options struct {
	// BytesPerSecond limits the total rate at which states are copied. 0 means unlimited.
	BytesPerSecond int64
	// Sizes has the estimated size of each group's state, where known.
	Sizes map[raft.GroupID]int64
	// Progress, if not nil, reports on the copying of states.
	Progress Progress
	// TakeOver takes the location from the cluster that owns it. See Own.
	TakeOver bool
	// AcceptLoss allows TakeOver even if the owner has replaced this cluster and has served clients.
	AcceptLoss bool
}

// Create copies the cluster into a repository, and returns the record. The caller must hold the repository's lock, and
// must save the record.
func Create(ctx context.Context, cluster Cluster, to *repository.Repository, o Options) (*Record, error) {
	s, err := follow(ctx, cluster, to, nil, nil)
	if err != nil {
		return nil, err
	}
	defer s.stop()
	if err := takeOwnership(ctx, cluster, s.m, to, o); err != nil {
		if replaced, is := errors.AsType[replacedError](err); is {
			if failed := retire(ctx, cluster, s.m, replaced.successor); failed != nil || !o.TakeOver {
				return nil, replaced.afterRetiring(failed)
			}
			return nil, fmt.Errorf("%w. Until then this cluster is frozen", err)
		}
		return nil, err
	}
	s.pace.perSecond = o.BytesPerSecond
	s.options = o
	r, err := s.next()
	if err == nil && !r.IsWhole() {
		err = errTorn
	}
	return r, err
}

// series copies all groups of a cluster, and produces consecutive records.
type series struct {
	cluster   Cluster
	clusterID string
	to        *repository.Repository
	running   *errgroup.Group
	// ctx is the context of the copiers in running.
	ctx context.Context
	// stop cancels the copiers and waits for them.
	stop    func()
	copiers map[raft.GroupID]*copier
	m       *shardmap.Map
	// before lists the records that the series may continue from, in order of preference.
	before  []*Record
	archive bool
	// waits is set only for an archive, which retries forever.
	waits   *waiting
	pace    pace
	options Options
	// clocks is the reading of the nodes' clocks at the last cut.
	clocks reading
	// frozen is true if all groups were frozen before the last cut.
	frozen bool
	// freeze is Record.Freeze for the last cut.
	freeze string
}

// follow starts a series. It continues from this cluster's last archive record or last backup, if the nodes still have
// the log since then.
func follow(ctx context.Context, cluster Cluster, to *repository.Repository, records []*Record, waits *waiting) (*series, error) {
	cluster = shareMaps(ctx, cluster)
	m, err := cluster.Map(ctx)
	if err != nil {
		return nil, err
	}
	s := &series{cluster: cluster, clusterID: m.ClusterID, to: to, copiers: make(map[raft.GroupID]*copier), m: m, waits: waits}
	s.before = continued(Of(m.ClusterID, records))
	ctx, cancel := context.WithCancel(ctx)
	s.running, s.ctx = errgroup.WithContext(ctx)
	s.stop = func() {
		cancel()
		_ = s.running.Wait()
	}
	return s, nil
}

// continued returns the records that a series may continue from: the last archive record, and the last backup if that
// is later.
func continued(own []*Record) (records []*Record) {
	for _, r := range slices.Backward(own) {
		if r.Archived || len(records) == 0 {
			records = slices.Insert(records, 0, r)
		}
		if r.Archived {
			break
		}
	}
	return records
}

// next returns a record that covers everything from the previous record to a new cut.
func (s *series) next() (*Record, error) {
	r := &Record{Version: recordVersion, ClusterID: s.clusterID, Began: time.Now(), Shards: len(s.m.Shards)}
	before := s.clocks
	s.freeze = ""
	cut, at, err := s.cut()
	if err != nil {
		return nil, err
	}
	r.Cut = cut
	r.Ended = time.Now()
	r.Frozen = s.frozen
	r.Freeze = s.freeze
	r.Clock = s.clocks.shown
	r.Leap = s.clocks.leapSince(before)
	for _, id := range slices.Sorted(maps.Keys(s.copiers)) {
		g, err := s.copiers[id].takeSealed(at[id].attempt)
		if err != nil {
			return nil, err
		}
		// If the group ended after the cut was chosen, the next record sets Over.
		if at[id].ended {
			g.Over = true
			s.forget(id)
		}
		r.Groups = append(r.Groups, g)
		r.Bytes += g.State.Bytes
		for _, part := range g.Log {
			r.Bytes += part.Bytes
		}
	}
	return r, nil
}

// forget ends the copy of a group that was removed.
func (s *series) forget(id raft.GroupID) {
	delete(s.copiers, id)
	// Remove the group from our shard map too, which may be stale.
	m := *s.m
	m.Groups = slices.DeleteFunc(slices.Clone(m.Groups), func(g shardmap.Group) bool { return g.ID == id })
	s.m = &m
}

// cut chooses a cut, and waits until all copies have reached it. at has the status of each copy just before the cut was
// chosen.
func (s *series) cut() (cut int64, at map[raft.GroupID]copyStatus, err error) {
	for {
		s.startCopies()
		at = make(map[raft.GroupID]copyStatus)
		if err := s.await(func(c *copier) bool {
			now := c.status()
			at[c.id] = now
			return now.whole || now.removed
		}); err != nil {
			return 0, nil, err
		}
		cut, err = s.mark()
		if err != nil {
			return 0, nil, err
		}
		lost := false
		if err := s.await(func(c *copier) bool {
			now := c.status()
			lost = lost || now.attempt != at[c.id].attempt || now.removed
			return lost || now.ended || now.sealed && !now.leaving
		}); err != nil {
			return 0, nil, err
		}
		// A group that was created meanwhile may have received a shard before the cut.
		if err := s.newMap(); err != nil {
			return 0, nil, err
		}
		if !lost && !slices.ContainsFunc(s.m.Groups, s.lacks) {
			return cut, at, nil
		}
	}
}

// newMap refreshes the shard map. It retries the config group for as long as any other group.
func (s *series) newMap() error {
	defer s.waits.over(s)
	for began := time.Now(); ; {
		m, err := s.cluster.Map(s.ctx)
		switch {
		case err == nil:
			s.m = m
			return nil
		case s.ctx.Err() != nil:
			return context.Cause(s.ctx)
		case s.waits == nil && time.Since(began) > groupTimeout:
			return err
		case time.Since(began) > waitsAfter:
			s.waits.note(s, err)
		}
		if err := tick.Sleep(s.ctx, retryPause); err != nil {
			return context.Cause(s.ctx)
		}
	}
}

// lacks reports whether g is a data group without a copier.
func (s *series) lacks(g shardmap.Group) bool {
	return g.ID != raft.ConfigGroup && s.copiers[g.ID] == nil
}

// startCopies starts a copier for each group that has none. It drops the copiers of removed groups, whose shards have
// moved to other groups.
func (s *series) startCopies() {
	first := len(s.copiers) == 0
	maps.DeleteFunc(s.copiers, func(_ raft.GroupID, c *copier) bool { return c.status().removed })
	for _, g := range s.m.Groups {
		if s.lacks(g) {
			c := newCopier(s.cluster, s.clusterID, g.ID, s.to)
			c.pace = &s.pace
			c.archive = s.archive
			c.current = s.m
			c.marks.current = s.m
			c.waits = s.waits
			c.marks.waits = s.waits
			c.pollPause = min(logPause*time.Duration(1+len(s.m.Groups)/groupsPerLogPause), logPauseMax)
			for _, r := range s.before {
				if before, there := r.group(uint64(g.ID)); there {
					c.resume = append(c.resume, logEnd{before.Last, before.LastTerm})
				}
			}
			if s.archive && len(c.resume) == 0 && (!first || len(s.before) > 0) {
				// A newly created group still has its whole log, so try to do without a state.
				c.resume = append(c.resume, logEnd{})
			}
			s.copiers[g.ID] = c
			s.running.Go(func() error { return c.run(s.ctx) })
		}
	}
}

// await waits until ready has returned true for each copier.
func (s *series) await(ready func(*copier) bool) error {
	for _, c := range s.copiers {
		for !ready(c) {
			if err := tick.Sleep(s.ctx, statusPollEvery); err != nil {
				return context.Cause(s.ctx)
			}
			s.report()
		}
	}
	return nil
}

// report reports the progress of copying the states, until all are complete.
func (s *series) report() {
	var copied, expected int64
	whole := true
	for id, c := range s.copiers {
		now := c.status()
		copied += now.bytes
		expected += now.bytes
		if !now.whole {
			whole = false
			expected += max(0, s.options.Sizes[id]-now.bytes)
		}
	}
	if expected == copied {
		// The total is unknown, or the estimate has been exceeded.
		expected = 0
	}
	if !whole {
		s.options.Progress.report(copied, expected)
	}
}

// cutAhead is how far in the future a cut is placed. All groups then pass it at about the same time by their own
// clocks, regardless of when the mark reaches them.
const cutAhead = 200 * time.Millisecond

// mark chooses the cut, marks it in the log of each group, and tells each copier to seal its log after the mark.
func (s *series) mark() (cut int64, err error) {
	now, err := s.markAll(0)
	if err != nil {
		return 0, err
	}
	s.clocks = reading{at: time.Now()}
	s.frozen = len(now) > 0
	for id, r := range now {
		s.frozen = s.frozen && (r.GetFrozen() || !s.hasShards(id))
		if name := r.GetFreeze(); name != "" && (s.freeze == "" || protocol.MayRenameFreeze(s.freeze, name)) {
			s.freeze = name
		}
		if r.GetClock() != 0 {
			s.clocks.shown = max(s.clocks.shown, r.GetClock()+cutAhead.Milliseconds())
		}
		cut = max(cut, r.GetMoment(), s.clocks.shown)
	}
	if err := tick.Sleep(s.ctx, cutAhead); err != nil {
		return 0, err
	}
	marked, err := s.markAll(cut)
	for id, c := range s.copiers {
		if r, there := marked[id]; there {
			c.seal(r.GetIndex())
		} else if err == nil {
			c.markLeaving()
		}
	}
	return cut, err
}

// hasShards reports whether a group has shards. A group created after a freeze is open, but receives no shards.
func (s *series) hasShards(id raft.GroupID) bool {
	return slices.ContainsFunc(s.m.Shards, func(shard shardmap.Assignment) bool { return shard.Group == id })
}

// markAll sends a mark to the leaders of all groups concurrently. Removed groups are missing from the result.
func (s *series) markAll(cut int64) (answers map[raft.GroupID]*flotillav1.MarkResponse, err error) {
	all, ctx := errgroup.WithContext(s.ctx)
	all.SetLimit(marksAtOnce)
	answers = make(map[raft.GroupID]*flotillav1.MarkResponse)
	// mu guards the result.
	var mu sync.Mutex
	for id, c := range s.copiers {
		all.Go(func() error {
			r, err := c.mark(ctx, cut)
			if errors.Is(err, errGroupGone) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			answers[id] = r
			return err
		})
	}
	return answers, all.Wait()
}

// mark asks the group's leader to mark a cut. If cut is 0, it only reads the group's current moment.
func (c *copier) mark(ctx context.Context, cut int64) (answer *flotillav1.MarkResponse, err error) {
	return c.marks.mark(ctx, &flotillav1.MarkRequest{ClusterId: c.clusterID, Group: uint64(c.id), Cut: cut})
}

// Complete tells all groups that a record is saved, for the metric that shows the age of the last backup.
func Complete(ctx context.Context, cluster Cluster, r *Record) error {
	cluster = shareMaps(ctx, cluster)
	m, err := cluster.Map(ctx)
	if err != nil {
		return err
	}
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(marksAtOnce)
	for _, g := range r.Groups {
		all.Go(func() error {
			group := replicas{cluster: cluster, id: raft.GroupID(g.ID), current: m}
			_, err := group.mark(ctx, &flotillav1.MarkRequest{ClusterId: r.ClusterID, Group: g.ID, BackedUp: r.Time().UnixMilli()})
			if errors.Is(err, errGroupGone) {
				return nil
			}
			return err
		})
	}
	return all.Wait()
}

func (r *replicas) mark(ctx context.Context, q *flotillav1.MarkRequest) (answer *flotillav1.MarkResponse, err error) {
	err = r.ask(ctx, func(leader flotillav1.BackupClient) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		answer, err = leader.Mark(ctx, q)
		if err == nil && answer.GetCode() != flotillav1.Code_OK {
			err = refusal(answer.GetCode(), answer.GetMessage())
		}
		return err
	})
	return answer, err
}

// errRefused means that a group has refused a request permanently.
var errRefused = errors.New("refused")

// refusal converts the code and message of a response to an error.
func refusal(code flotillav1.Code, message string) error {
	switch code {
	case flotillav1.Code_NOT_LEADER:
		return errors.New("it does not lead the group")
	case flotillav1.Code_INVALID:
		return fmt.Errorf("%w: %s", errRefused, message)
	}
	return fmt.Errorf("%v: %s", code, message)
}

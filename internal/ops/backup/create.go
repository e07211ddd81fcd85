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
	look        = 20 * time.Millisecond // how often it is checked how far the copies are
	marksAtOnce = 64
)

// Options of a backup.
type Options struct {
	BytesPerSecond int64                  // of the states, for all groups together; 0: no limit
	Sizes          map[raft.GroupID]int64 // about how large the states are, as far as known
	Progress       Progress               // of the states; may be nil
	TakeOver       bool                   // see Own
	// AcceptLoss allows TakeOver even from a cluster that has replaced this one and has served.
	AcceptLoss bool
}

// Create copies the cluster into a repository, and returns the record. The caller has locked the repository, and
// saves the record.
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
	s.pace.perSecond, s.options = o.BytesPerSecond, o
	r, err := s.next()
	if err == nil && !r.IsWhole() {
		err = errTorn
	}
	return r, err
}

// series copies all groups of a cluster, and makes records of that.
type series struct {
	cluster   Cluster
	clusterID string
	to        *repository.Repository
	running   *errgroup.Group
	ctx       context.Context // of running
	stop      func()          // ends and awaits running
	copiers   map[raft.GroupID]*copier
	m         *shardmap.Map
	before    []*Record // that the series may continue, the first that it can
	archive   bool
	waits     *waiting // only of archives, which wait for ever
	pace      pace
	options   Options
	clocks    reading // at the last cut
	frozen    bool    // all groups were frozen before the last cut
	// freeze is Record.Freeze for the last cut.
	freeze string
}

// follow begins a series. It continues the last record of an archive of this cluster, or the last backup, as far as there is still a log.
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

// continued returns the records that a series may continue: the last one of an archive, and a backup that is later.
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

// next returns a record that reaches from the last one to a new cut.
func (s *series) next() (*Record, error) {
	r := &Record{Version: recordVersion, ClusterID: s.clusterID, Began: time.Now(), Shards: len(s.m.Shards)}
	before := s.clocks
	s.freeze = ""
	cut, at, err := s.cut()
	if err != nil {
		return nil, err
	}
	r.Cut, r.Ended, r.Frozen = cut, time.Now(), s.frozen
	r.Freeze = s.freeze
	r.Clock, r.Leap = s.clocks.shown, s.clocks.leapSince(before)
	for _, id := range slices.Sorted(maps.Keys(s.copiers)) {
		g, err := s.copiers[id].takeSealed(at[id].attempt)
		if err != nil {
			return nil, err
		}
		if at[id].ended { // otherwise the next record says so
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
	m := *s.m // it may be older
	m.Groups = slices.DeleteFunc(slices.Clone(m.Groups), func(g shardmap.Group) bool { return g.ID == id })
	s.m = &m
}

// cut chooses a cut to which all copies reach. at is where they stood before that.
func (s *series) cut() (cut int64, at map[raft.GroupID]standing, err error) {
	for {
		s.startCopies()
		at = make(map[raft.GroupID]standing)
		if err := s.await(func(c *copier) bool {
			now := c.standing()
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
			now := c.standing()
			lost = lost || now.attempt != at[c.id].attempt || now.removed
			return lost || now.ended || now.sealed && !now.leaves
		}); err != nil {
			return 0, nil, err
		}
		// A group that was founded meanwhile may have got a shard before the cut.
		if err := s.newMap(); err != nil {
			return 0, nil, err
		}
		if !lost && !slices.ContainsFunc(s.m.Groups, s.lacks) {
			return cut, at, nil
		}
	}
}

// newMap asks for the present groups. It waits for the config group as for others.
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

// lacks reports whether a group holds keys and is not copied yet.
func (s *series) lacks(g shardmap.Group) bool {
	return g.ID != raft.ConfigGroup && s.copiers[g.ID] == nil
}

// startCopies begins to copy the groups that are not copied yet, and forgets those that have been removed. Their shards are in
// other groups.
func (s *series) startCopies() {
	first := len(s.copiers) == 0
	maps.DeleteFunc(s.copiers, func(_ raft.GroupID, c *copier) bool { return c.standing().removed })
	for _, g := range s.m.Groups {
		if s.lacks(g) {
			c := newCopier(s.cluster, s.clusterID, g.ID, s.to)
			c.pace, c.archive, c.current, c.marks.current = &s.pace, s.archive, s.m, s.m
			c.waits, c.marks.waits = s.waits, s.waits
			c.rest = min(logPause*time.Duration(1+len(s.m.Groups)/logsOften), logPauseMax)
			for _, r := range s.before {
				if before, there := r.group(uint64(g.ID)); there {
					c.resume = append(c.resume, logEnd{before.Last, before.LastTerm})
				}
			}
			if s.archive && len(c.resume) == 0 && (!first || len(s.before) > 0) { // if it was founded just now, all of its log is there
				c.resume = append(c.resume, logEnd{})
			}
			s.copiers[g.ID] = c
			s.running.Go(func() error { return c.run(s.ctx) })
		}
	}
}

// await waits until all copies are as they should be.
func (s *series) await(ready func(*copier) bool) error {
	for _, c := range s.copiers {
		for !ready(c) {
			if err := tick.Sleep(s.ctx, look); err != nil {
				return context.Cause(s.ctx)
			}
			s.report()
		}
	}
	return nil
}

// report says how much of the states is copied, until all are.
func (s *series) report() {
	copied, expected, whole := int64(0), int64(0), true
	for id, c := range s.copiers {
		now := c.standing()
		copied += now.bytes
		expected += now.bytes
		if !now.whole {
			whole = false
			expected += max(0, s.options.Sizes[id]-now.bytes)
		}
	}
	if expected == copied { // not known, or there is more than estimated
		expected = 0
	}
	if !whole {
		s.options.Progress.report(copied, expected)
	}
}

// cutAhead is how far ahead a cut is chosen. Then all groups pass it at about the same time, by their clocks, and not when
// the mark reaches them.
const cutAhead = 200 * time.Millisecond

// mark chooses the cut, marks it in the logs of all groups, and has the copies sealed behind that.
func (s *series) mark() (cut int64, err error) {
	now, err := s.markAll(0)
	if err != nil {
		return 0, err
	}
	s.clocks, s.frozen = reading{at: time.Now()}, len(now) > 0
	for id, r := range now {
		s.frozen = s.frozen && (r.GetFrozen() || !s.hasShards(id))
		if name := r.GetFreeze(); name != "" && (s.freeze == "" || protocol.MayRenameFreeze(s.freeze, name)) {
			s.freeze = name
		}
		if r.GetClock() != 0 { // otherwise it is not known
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
			c.leaves()
		}
	}
	return cut, err
}

// hasShards reports whether a group has shards. One that was founded after a freeze is open, but gets none.
func (s *series) hasShards(id raft.GroupID) bool {
	return slices.ContainsFunc(s.m.Shards, func(shard shardmap.Assignment) bool { return shard.Group == id })
}

// markAll asks the leaders of all groups at the same time. Groups that have been removed do not answer.
func (s *series) markAll(cut int64) (answers map[raft.GroupID]*flotillav1.MarkResponse, err error) {
	all, ctx := errgroup.WithContext(s.ctx)
	all.SetLimit(marksAtOnce)
	answers = make(map[raft.GroupID]*flotillav1.MarkResponse)
	var mu sync.Mutex // guards answers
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

// mark asks the group's leader to mark a cut, or with 0 only for the group's moment.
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

// errRefused: the group has refused something for good.
var errRefused = errors.New("refused")

// refusal is the error of an answer.
func refusal(code flotillav1.Code, message string) error {
	switch code {
	case flotillav1.Code_NOT_LEADER:
		return errors.New("it does not lead the group")
	case flotillav1.Code_INVALID:
		return fmt.Errorf("%w: %s", errRefused, message)
	}
	return fmt.Errorf("%v: %s", code, message)
}

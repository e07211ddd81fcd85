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
	"golang.org/x/time/rate"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// statusPollEvery is how often a series checks the progress of its copiers. In a long wait, the interval grows to
	// the time so far divided by statusPollDivisor, up to statusPollMax.
	statusPollEvery   = 20 * time.Millisecond
	statusPollDivisor = 100
	statusPollMax     = time.Second
	// groupCallsAtOnce limits how many groups are called or processed concurrently.
	groupCallsAtOnce = 64
)

// Options of a backup.
type Options struct {
	// BytesPerSecond limits the total rate at which states are copied. 0 means unlimited.
	BytesPerSecond int64
	// Sizes has the estimated size of each group's state, where known.
	Sizes map[raft.GroupID]int64
	// Progress, if not nil, reports on the copying of states.
	Progress Progress
	// OnWait, if not nil, is called with the reason when Create has to wait for a group. It may be called concurrently.
	OnWait func(reason error)
	// TakeOver takes the location from the cluster that owns it. See EnsureOwner.
	TakeOver bool
	// AcceptLoss allows TakeOver even if the owner has replaced this cluster and has served clients.
	AcceptLoss bool
}

// Create copies the cluster into a repository, and returns the record. The caller must hold the repository's lock, and
// must save the record.
func Create(ctx context.Context, cluster Cluster, repo *repository.Repository, o Options) (*Record, error) {
	stalls := &StallReporter{givesUp: true, Report: func(reason error, _ time.Duration) {
		if reason != nil && o.OnWait != nil {
			o.OnWait(reason)
		}
	}}
	s, err := startSeries(ctx, cluster, repo, nil /* records */, stalls)
	if err != nil {
		return nil, err
	}
	defer s.stop()
	if err := takeOwnership(ctx, cluster, s.m, repo, o); err != nil {
		if replaced, ok := errors.AsType[ReplacedError](err); ok {
			if retireErr := Retire(ctx, cluster, s.m, replaced.Successor); retireErr != nil || !o.TakeOver {
				return nil, replaced.afterRetiring(retireErr)
			}
			return nil, fmt.Errorf("%w. Until then this cluster is frozen", err)
		}
		return nil, err
	}
	if s.repositoryID, err = repo.ID(ctx); err != nil {
		return nil, err
	}
	s.pace = newRateLimiter(o.BytesPerSecond)
	s.options = o
	r, err := s.next()
	if err == nil && !r.IsWhole() {
		err = errRestarted
	}
	return r, err
}

// CheckCanCopy returns an error if a backup would be refused, because the user lacks a right or the cluster is closed.
// It changes nothing. A group that does not respond is no error, because a backup waits for it.
func CheckCanCopy(ctx context.Context, cluster Cluster, m *shardmap.Map) error {
	if len(m.Shards) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	group := replicas{cluster: cluster, id: m.Shards[0].Group, shardMap: m}
	if _, err := group.mark(ctx, &flotillav1.MarkRequest{ClusterId: m.ClusterID, Group: uint64(group.id)}); IsPermanent(err) {
		return err
	}
	return nil
}

// series runs a copier for each group, and produces consecutive records: one for a backup, and many for an archive. Each
// record ends at a cut, which is one hybrid logical clock time for all groups. A mark is the log entry that notes the cut.
type series struct {
	cluster     Cluster
	clusterID   string
	repo        *repository.Repository
	copierTasks *errgroup.Group
	// ctx is the context of the copiers in copierTasks.
	ctx context.Context
	// stop cancels the copiers and waits for them.
	stop    func()
	copiers map[raft.GroupID]*copier
	m       *shardmap.Map
	// repositoryID is the ID of repo when the series began.
	repositoryID string
	// resumeFrom lists the records that the series may continue from, in order of preference.
	resumeFrom []*Record
	isArchive  bool
	// lock is nil unless the series is an archive. recordedCopies is how many of its copies had begun when the last record
	// was complete.
	lock           *stateLock
	recordedCopies int64
	// stalls reports stalls, and says whether the series retries forever.
	stalls  *StallReporter
	pace    *rate.Limiter
	options Options
	users   usersRecorder
	// clocks is the reading of the nodes' clocks at the last cut.
	clocks clockReading
	// frozen is true if all groups were frozen before the last cut.
	frozen bool
	// freezeName is the name of the freeze at the last cut, or "" if no group was frozen.
	freezeName string
}

// startSeries starts a series. It continues from this cluster's last archive record or last backup, if the nodes still
// have the log since then.
func startSeries(ctx context.Context, cluster Cluster, repo *repository.Repository, records []*Record, stalls *StallReporter) (*series, error) {
	cluster = ShareMaps(ctx, cluster)
	m, err := cluster.Map(ctx)
	if err != nil {
		return nil, err
	}
	s := &series{cluster: cluster, clusterID: m.ClusterID, repo: repo, copiers: make(map[raft.GroupID]*copier), m: m, stalls: stalls}
	// If the series continued a record that cannot be restored, none of its own could be.
	s.resumeFrom = resumeCandidates(Restorable(RecordsOf(m.ClusterID, records)))
	ctx, cancel := context.WithCancel(ctx)
	s.copierTasks, s.ctx = errgroup.WithContext(ctx)
	s.stop = func() {
		cancel()
		_ = s.copierTasks.Wait()
	}
	return s, nil
}

// resumeCandidates returns the records that a series may continue from: the last archive record, and the last backup if
// that is later.
func resumeCandidates(clusterRecords []*Record) (records []*Record) {
	for _, r := range slices.Backward(clusterRecords) {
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
	r := &Record{Version: recordVersionFor(s.m.Hash), ClusterID: s.clusterID, Began: time.Now(), Shards: len(s.m.Shards), Hash: s.m.Hash,
		repositoryID: s.repositoryID}
	previousClocks := s.clocks
	s.freezeName = ""
	cut, statuses, err := s.cut()
	if err != nil {
		return nil, err
	}
	// If one of these copies has begun after the cut, takeSealed fails.
	s.recordedCopies = s.lock.begunCopies()
	r.Cut = cut
	r.Ended = time.Now()
	r.Frozen = s.frozen
	r.Freeze = s.freezeName
	r.Clock = s.clocks.nodesTime
	r.Leap = s.clocks.leapSince(previousClocks)
	for _, id := range slices.Sorted(maps.Keys(s.copiers)) {
		g, err := s.copiers[id].takeSealed(statuses[id].attempt)
		if err != nil {
			return nil, err
		}
		// statuses shows the copies before the cut was chosen. If a group ended later, the next record sets Over.
		if statuses[id].ended {
			g.Over = true
			s.forget(id)
		}
		r.Groups = append(r.Groups, g)
		r.Bytes += g.State.Bytes
		for _, part := range g.Log {
			r.Bytes += part.Bytes
		}
	}
	// The method cut has fetched the map after the marks, so the users include every change before the cut.
	if r.Users, err = s.users.record(s.ctx, s, s.m); err != nil {
		return nil, err
	}
	r.KeyspaceEvents = s.m.KeyspaceEvents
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

// cut chooses a cut, and waits until all copies have reached it. It also returns the status of each copy just before
// the cut was chosen.
func (s *series) cut() (cut int64, statuses map[raft.GroupID]copyStatus, err error) {
	for {
		s.startCopies()
		statuses = make(map[raft.GroupID]copyStatus)
		if err := s.await(func(c *copier) bool {
			status := c.status()
			statuses[c.id] = status
			return status.hasState || status.removed
		}); err != nil {
			return 0, nil, err
		}
		cut, err = s.mark()
		if err != nil {
			return 0, nil, err
		}
		isCopyLost := false
		if err := s.await(func(c *copier) bool {
			status := c.status()
			isCopyLost = isCopyLost || status.attempt != statuses[c.id].attempt || status.removed
			if isCopyLost || status.ended {
				return true
			}
			return status.sealed && !status.leaving
		}); err != nil {
			return 0, nil, err
		}
		// A group that was created meanwhile may have received a shard before the cut.
		if err := s.refreshMap(); err != nil {
			return 0, nil, err
		}
		if !isCopyLost && !slices.ContainsFunc(s.m.Groups, s.lacksCopier) {
			return cut, statuses, nil
		}
	}
}

// refreshMap refreshes the shard map. As with any other group, a backup retries the config group for groupTimeout, and
// an archive retries it forever.
func (s *series) refreshMap() error {
	defer s.stalls.MarkResumed(s)
	for began := time.Now(); ; {
		m, err := s.cluster.Map(s.ctx)
		switch {
		case err == nil:
			s.m = m
			return nil
		case s.ctx.Err() != nil:
			return context.Cause(s.ctx)
		case !s.stalls.waitsForever() && time.Since(began) > groupTimeout:
			return err
		case time.Since(began) > StallReportAfter:
			s.stalls.MarkStalled(s, err)
		}
		if err := tick.Sleep(s.ctx, retryPause); err != nil {
			return context.Cause(s.ctx)
		}
	}
}

// lacksCopier reports whether g is a data group without a copier.
func (s *series) lacksCopier(g shardmap.Group) bool {
	return g.ID != raft.ConfigGroup && s.copiers[g.ID] == nil
}

// startCopies starts a copier for each group that has none. It drops the copiers of removed groups, whose shards have
// moved to other groups.
func (s *series) startCopies() {
	isFirstCall := len(s.copiers) == 0
	maps.DeleteFunc(s.copiers, func(_ raft.GroupID, c *copier) bool { return c.status().removed })
	for _, g := range s.m.Groups {
		if s.lacksCopier(g) {
			c := newCopier(s.cluster, s.clusterID, g.ID, s.repo)
			c.pace = s.pace
			c.isArchive = s.isArchive
			c.lock = s.lock
			c.shardMap = s.m
			c.markReplicas.shardMap = s.m
			c.stalls = s.stalls
			c.markReplicas.stalls = s.stalls
			c.pollPause = min(logPause*time.Duration(1+len(s.m.Groups)/groupsPerLogPause), logPauseMax)
			for _, r := range s.resumeFrom {
				if groupCopy, ok := r.group(uint64(g.ID)); ok {
					c.resumePoints = append(c.resumePoints, logEnd{groupCopy.Last, groupCopy.LastTerm})
				}
			}
			if s.isArchive && len(c.resumePoints) == 0 && (!isFirstCall || len(s.resumeFrom) > 0) {
				// A newly created group still has its whole log, so try to do without a state.
				c.resumePoints = append(c.resumePoints, logEnd{})
			}
			s.copiers[g.ID] = c
			s.copierTasks.Go(func() error { return c.run(s.ctx) })
		}
	}
}

// await waits until the function ready has returned true for each copier.
func (s *series) await(ready func(*copier) bool) error {
	began := time.Now()
	for _, c := range s.copiers {
		for !ready(c) {
			interval := min(max(statusPollEvery, time.Since(began)/statusPollDivisor), statusPollMax)
			if err := tick.Sleep(s.ctx, interval); err != nil {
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
	allHaveStates := true
	for id, c := range s.copiers {
		status := c.status()
		copied += status.bytes
		expected += status.bytes
		if !status.hasState {
			allHaveStates = false
			expected += max(0, s.options.Sizes[id]-status.bytes)
		}
	}
	if expected == copied {
		// The total is unknown, or the estimate has been exceeded.
		expected = 0
	}
	if !allHaveStates {
		s.options.Progress.report(copied, expected)
	}
}

// cutAhead is how far in the future a cut is placed. All groups then pass it at about the same time by their own
// clocks, regardless of when the mark reaches them.
const cutAhead = 200 * time.Millisecond

// mark chooses the cut, marks it in the log of each group, and tells each copier to seal its log after the mark.
func (s *series) mark() (cut int64, err error) {
	currentMoments, err := s.markAll(0)
	if err != nil {
		return 0, err
	}
	s.clocks = clockReading{takenAt: time.Now()}
	s.frozen = len(currentMoments) > 0
	for id, r := range currentMoments {
		s.frozen = s.frozen && (r.GetFrozen() || !s.hasShards(id))
		if name := r.GetFreeze(); name != "" && (s.freezeName == "" || protocol.MayRenameFreeze(s.freezeName, name)) {
			s.freezeName = name
		}
		if r.GetClock() != 0 {
			s.clocks.nodesTime = max(s.clocks.nodesTime, r.GetClock()+cutAhead.Milliseconds())
		}
		cut = max(cut, r.GetMoment(), s.clocks.nodesTime)
	}
	if err := tick.Sleep(s.ctx, cutAhead); err != nil {
		return 0, err
	}
	marked, err := s.markAll(cut)
	for id, c := range s.copiers {
		if r, ok := marked[id]; ok {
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

// markAll sends a mark to the leaders of all groups concurrently. If cut is 0, it only reads their current moments.
// Removed groups are missing from the result.
func (s *series) markAll(cut int64) (answers map[raft.GroupID]*flotillav1.MarkResponse, err error) {
	calls, ctx := errgroup.WithContext(s.ctx)
	calls.SetLimit(groupCallsAtOnce)
	answers = make(map[raft.GroupID]*flotillav1.MarkResponse)
	// mu guards the result.
	var mu sync.Mutex
	for id, c := range s.copiers {
		calls.Go(func() error {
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
	return answers, calls.Wait()
}

// mark asks the group's leader to mark a cut. If cut is 0, it only reads the group's current moment.
func (c *copier) mark(ctx context.Context, cut int64) (answer *flotillav1.MarkResponse, err error) {
	return c.markReplicas.mark(ctx, &flotillav1.MarkRequest{ClusterId: c.clusterID, Group: uint64(c.id), Cut: cut})
}

// ReportSaved tells all groups that a record is saved, for the metric that shows the age of the last backup.
func ReportSaved(ctx context.Context, cluster Cluster, r *Record) error {
	cluster = ShareMaps(ctx, cluster)
	m, err := cluster.Map(ctx)
	if err != nil {
		return err
	}
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(groupCallsAtOnce)
	for _, g := range r.Groups {
		calls.Go(func() error {
			group := replicas{cluster: cluster, id: raft.GroupID(g.ID), shardMap: m}
			_, err := group.mark(ctx, &flotillav1.MarkRequest{ClusterId: r.ClusterID, Group: g.ID, BackedUp: r.Time().UnixMilli()})
			if errors.Is(err, errGroupGone) {
				return nil
			}
			return err
		})
	}
	return calls.Wait()
}

func (r *replicas) mark(ctx context.Context, q *flotillav1.MarkRequest) (answer *flotillav1.MarkResponse, err error) {
	err = r.tryEach(ctx, func(leader flotillav1.BackupClient) error {
		ctx, cancel := context.WithTimeout(ctx, CallTimeout)
		defer cancel()
		answer, err = leader.Mark(ctx, q)
		if err == nil && answer.GetCode() != flotillav1.Code_OK {
			err = refusal(answer.GetCode(), answer.GetMessage())
		}
		return err
	})
	return answer, err
}

// ErrRefused means that a group has refused a request permanently.
var ErrRefused = errors.New("refused")

// refusal converts the code and message of a response to an error.
func refusal(code flotillav1.Code, message string) error {
	switch code {
	case flotillav1.Code_NOT_LEADER:
		return errors.New("it does not lead the group")
	case flotillav1.Code_INVALID:
		return fmt.Errorf("%w: %s", ErrRefused, message)
	}
	return fmt.Errorf("%v: %s", code, message)
}

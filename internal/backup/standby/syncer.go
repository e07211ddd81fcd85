package standby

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
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// A follower compares one slice after another. After each, it pauses for comparePauseFactor times as long as the
// comparison took, and at least for comparePause.
const (
	comparePause       = time.Second
	comparePauseFactor = 10
)

// unsentNamesMax is how many names of changed records a follower keeps while it cannot send them.
const unsentNamesMax = 1 << 20

// syncer keeps a standby (the Target) equal to the replayed cluster, a local copy of the primary that is built from its
// archive. It sends the changed keys, and compares checksums in the background. It works on slices: sets of shards on both
// sides that cover the same keys.
type syncer struct {
	*backup.Target
	replayed   *backup.ReplayedCluster
	feed       *feed
	sliceCount int

	// unsentNames holds the names of changed records that have not been sent, by shard of the replayed cluster.
	unsentNames map[shardmap.ShardID]map[string]struct{}
	// dirtySlices is the set of slices that may differ in unknown records, and must be compared in full.
	dirtySlices map[int]bool
	// replayedTime is the replayed cluster's time at the last call of Changes.
	replayedTime int64
	// clockReached is the latest time that the cluster's clock may have reached. It is set only after a take-over has
	// rolled the replayed cluster back, because the clock may then be ahead of the replayed cluster.
	clockReached int64

	// comparison is the comparison in progress, or nil.
	comparison *comparison
	// nextSlice is the next slice to compare, and nextAt is when that comparison is due.
	nextSlice int
	nextAt    time.Time

	// settled is true once the replayed cluster has resolved its transactions. It then accepts no more records.
	settled bool
	// versionsRaisedAt is when raiseVersions last succeeded.
	versionsRaisedAt time.Time
}

// comparison compares a slice in the background. Changes to that slice are held back meanwhile.
type comparison struct {
	slice int
	began time.Time
	stop  context.CancelFunc
	// done is closed when equal and err are set.
	done  chan struct{}
	equal bool
	err   error
}

// newSyncer returns a syncer in which all slices are dirty. sharding is that of t.
func newSyncer(t *backup.Target, sharding shardmap.Sharding, m *backup.ReplayedCluster) *syncer {
	source := newFeed(m, sharding)
	s := &syncer{Target: t, replayed: m, feed: source, sliceCount: min(sharding.Shards, source.shards), dirtySlices: make(map[int]bool)}
	s.unsentNames = make(map[shardmap.ShardID]map[string]struct{})
	for i := range s.sliceCount {
		s.dirtySlices[i] = true
	}
	return s
}

func (s *syncer) sliceOf(sourceShard shardmap.ShardID) int {
	return int(sourceShard) / (s.feed.shards / s.sliceCount)
}

func (s *syncer) sourceShards(i int) []shardmap.ShardID {
	return backup.ShardsOfSlice(i, s.feed.shards, s.ShardCount())
}
func (s *syncer) targetShards(i int) []shardmap.ShardID {
	return backup.ShardsOfSlice(i, s.ShardCount(), s.feed.shards)
}

// expiryCutoff returns the time up to which keys count as expired. A key that expires later must be copied, because a
// write may still renew it. The cluster's clock is held well before this time.
func (s *syncer) expiryCutoff() int64 {
	return max(s.replayedTime-backup.ClockMargin.Milliseconds()/2, s.clockReached)
}

// updateClockReached sets s.clockReached to the latest time that any group's clock may reach, and at least to
// clockLimit. Keys that expire by then are no longer copied, so the replayed cluster must be settled before it is sent.
func (s *syncer) updateClockReached(ctx context.Context, clockLimit int64) error {
	heldUntil, err := s.HeldUntil(ctx)
	s.clockReached = max(clockLimit, heldUntil)
	return err
}

// collectChanges moves the replayed cluster's changes into s.unsentNames and s.dirtySlices.
func (s *syncer) collectChanges(ctx context.Context) error {
	changes, err := s.feed.changes(ctx)
	if errors.Is(err, context.Canceled) {
		// The replayed cluster is intact, and a take-over without the archive needs it.
		return err
	}
	if err != nil {
		return backup.AsGap(err)
	}
	s.replayedTime = changes.Time
	for shard := range changes.Whole {
		s.dirtySlices[s.sliceOf(shard)] = true
	}
	s.addNames(changes.Names, unsentNamesMax)
	return nil
}

// addNames adds the names of changed records to s.unsentNames. If that already has more names than the limit, addNames
// first drops them, and marks their slices as dirty.
func (s *syncer) addNames(changed map[shardmap.ShardID]map[string]struct{}, limit int) {
	unsent := 0
	for _, names := range s.unsentNames {
		unsent += len(names)
	}
	if unsent > limit {
		for shard := range s.unsentNames {
			s.dirtySlices[s.sliceOf(shard)] = true
		}
		clear(s.unsentNames)
	}
	for shard, names := range changed {
		if s.unsentNames[shard] == nil {
			s.unsentNames[shard] = names
		} else {
			maps.Copy(s.unsentNames[shard], names)
		}
	}
}

// send makes the cluster equal to the replayed cluster, except for a slice that is being compared. It can be repeated.
func (s *syncer) send(ctx context.Context, progress backup.Progress) error {
	if len(s.dirtySlices) > 0 {
		s.endComparison()
		if err := s.reload(ctx, slices.Sorted(maps.Keys(s.dirtySlices)), progress); err != nil {
			return err
		}
		maps.DeleteFunc(s.unsentNames, func(shard shardmap.ShardID, _ map[string]struct{}) bool {
			return s.dirtySlices[s.sliceOf(shard)]
		})
		clear(s.dirtySlices)
	}
	shouldSend := func(shard shardmap.ShardID, _ map[string]struct{}) bool {
		return s.comparison == nil || s.comparison.slice != s.sliceOf(shard)
	}
	w := s.Writer(ctx)
	var err error
	for shard, names := range s.unsentNames {
		if err == nil && shouldSend(shard, names) {
			err = s.sendNames(w, shard, names)
		}
	}
	if err := closeWriter(w, err); err != nil {
		return err
	}
	maps.DeleteFunc(s.unsentNames, shouldSend)
	return nil
}

// closeWriter closes w. It prefers the writer's error to err, which may only be a consequence of it.
func closeWriter(w *backup.Writer, err error) error {
	if closeErr := w.Close(); closeErr != nil {
		return closeErr
	}
	return err
}

// sendNames sends the current values of the named records. So a key costs one write, however often it has changed.
func (s *syncer) sendNames(w *backup.Writer, shard shardmap.ShardID, names map[string]struct{}) error {
	view, err := s.feed.contents().View(shard)
	if err != nil {
		return backup.AsGap(err)
	}
	defer view.Close()
	for name := range names {
		r, found, err := view.Get([]byte(name))
		switch {
		case err != nil:
			return backup.AsGap(err)
		case found:
			err = w.Put(r)
		default:
			err = w.Delete([]byte(name))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// reload compares the given slices with the replayed cluster. It rewrites and verifies those that differ.
func (s *syncer) reload(ctx context.Context, sliceIDs []int, progress backup.Progress) error {
	sliceIDs, err := s.differingSlices(ctx, sliceIDs)
	if err != nil || len(sliceIDs) == 0 {
		return err
	}
	var shards []shardmap.ShardID
	for _, i := range sliceIDs {
		shards = append(shards, s.targetShards(i)...)
	}
	if err := s.ClearShards(ctx, shards); err != nil {
		return err
	}
	w := s.Writer(ctx)
	written := backup.NewMeter(progress, len(sliceIDs))
	err = s.eachSlice(ctx, sliceIDs, func(ctx context.Context, _ int, views []*rebuild.View) error {
		bytes := 0
		defer func() { written.AddPartSize(int64(bytes)) }()
		return eachRecord(ctx, views, s.expiryCutoff(), func(r rebuild.Record) error {
			bytes += len(r.Name) + len(r.Value)
			written.Add(len(r.Name) + len(r.Value))
			return w.Put(r)
		})
	})
	if err := closeWriter(w, err); err != nil {
		return err
	}
	if sliceIDs, err = s.differingSlices(ctx, sliceIDs); err == nil && len(sliceIDs) > 0 {
		err = fmt.Errorf("what was stored in shard %d differs from the archive", s.targetShards(sliceIDs[0])[0])
	}
	return err
}

// differingSlices returns the subset of the given slices whose digests differ between the cluster and the replayed
// cluster.
func (s *syncer) differingSlices(ctx context.Context, sliceIDs []int) (unequal []int, err error) {
	// mu guards unequal.
	var mu sync.Mutex
	err = s.eachSlice(ctx, sliceIDs, func(ctx context.Context, i int, views []*rebuild.View) error {
		equal, err := s.isEqual(ctx, s.targetShards(i), views, s.expiryCutoff())
		mu.Lock()
		defer mu.Unlock()
		if !equal {
			unequal = append(unequal, i)
		}
		return err
	})
	slices.Sort(unequal)
	return unequal, err
}

// eachSlice calls the function do concurrently for the given slices, with the replayed cluster's views of each.
func (s *syncer) eachSlice(ctx context.Context, sliceIDs []int,
	do func(context.Context, int, []*rebuild.View) error) error {
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.SetLimit(backup.SlicesAtOnce)
	for _, i := range sliceIDs {
		tasks.Go(func() error {
			views, err := s.views(i)
			if err != nil {
				return err
			}
			defer closeViews(views)
			return do(ctx, i, views)
		})
	}
	return tasks.Wait()
}

// views returns a view of each of the replayed cluster's shards in a slice.
func (s *syncer) views(i int) (views []*rebuild.View, err error) {
	for _, shard := range s.sourceShards(i) {
		v, err := s.feed.contents().View(shard)
		if err != nil {
			closeViews(views)
			return nil, backup.AsGap(err)
		}
		views = append(views, v)
	}
	return views, nil
}

func closeViews(views []*rebuild.View) {
	for _, v := range views {
		_ = v.Close()
	}
}

// eachRecord visits all pages and keys that have not expired by expiryCutoff.
func eachRecord(ctx context.Context, views []*rebuild.View, expiryCutoff int64, visit func(rebuild.Record) error) error {
	for _, v := range views {
		for _, pages := range [2]bool{true, false} {
			err := v.Records(expiryCutoff, pages, func(r rebuild.Record) error {
				if err := ctx.Err(); err != nil {
					return err
				}
				return visit(r)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// isEqual reports whether the cluster's shards match the views, ignoring keys that expire by the given time.
func (s *syncer) isEqual(ctx context.Context, shards []shardmap.ShardID, views []*rebuild.View,
	expiryCutoff int64) (bool, error) {
	want := make(map[shardmap.ShardID]rebuild.Sum)
	err := eachRecord(ctx, views, expiryCutoff, func(r rebuild.Record) error {
		shard := s.Sharding().Shard(r.Name)
		sum := want[shard]
		r.AddTo(&sum)
		want[shard] = sum
		return nil
	})
	for _, shard := range shards {
		var got rebuild.Sum
		if err == nil {
			got, err = s.Sum(ctx, shard, expiryCutoff)
		}
		if err != nil || got != want[shard] {
			return false, err
		}
	}
	return true, nil
}

// compare collects the result of the running comparison, or starts the next one if it is due. It must be called after a
// successful send. If a slice differs, compare returns its first shard, and the next send repairs it.
func (s *syncer) compare(ctx context.Context) (shard shardmap.ShardID, differs bool) {
	if c := s.comparison; c != nil {
		select {
		case <-c.done:
		default:
			return 0, false
		}
		s.endComparison()
		return s.targetShards(c.slice)[0], s.dirtySlices[c.slice]
	}
	if time.Now().Before(s.nextAt) {
		return 0, false
	}
	views, err := s.views(s.nextSlice)
	if err != nil {
		// The next send fails too, and reports the error.
		return 0, false
	}
	ctx, stop := context.WithCancel(ctx)
	c := &comparison{slice: s.nextSlice, began: time.Now(), stop: stop, done: make(chan struct{})}
	s.comparison = c
	s.nextSlice = (s.nextSlice + 1) % s.sliceCount
	shards := s.targetShards(c.slice)
	expiryCutoff := s.expiryCutoff()
	go func() {
		defer close(c.done)
		defer closeViews(views)
		c.equal, c.err = s.isEqual(ctx, shards, views, expiryCutoff)
	}()
	return 0, false
}

// endComparison stops any running comparison. If it has found a difference, its slice is marked as dirty.
func (s *syncer) endComparison() {
	if c := s.comparison; c != nil {
		c.stop()
		<-c.done
		// After an error, the slice is simply compared again in the next cycle.
		if c.err == nil && !c.equal {
			s.dirtySlices[c.slice] = true
		}
		s.comparison = nil
		s.nextAt = time.Now().Add(max(comparePause, comparePauseFactor*time.Since(c.began)))
	}
}

// raiseVersions raises the cluster's versions above any that clients may know from the primary. Because it writes to
// every shard, it also fences off earlier followers.
func (s *syncer) raiseVersions(ctx context.Context) error {
	loads, ctx := errgroup.WithContext(ctx)
	loads.SetLimit(backup.ChangesAtOnce)
	token := s.NextToken()
	for i := range s.sliceCount {
		highestVersion := uint64(0)
		for _, shard := range s.sourceShards(i) {
			highestVersion = max(highestVersion, s.feed.contents().Version(shard))
		}
		for _, shard := range s.targetShards(i) {
			q := &flotillav1.LoadRequest{Changes: true, Round: token, VersionsAfter: highestVersion + backup.VersionMargin}
			loads.Go(func() error { return s.Load(ctx, shard, q) })
		}
	}
	if err := loads.Wait(); err != nil {
		return err
	}
	s.versionsRaisedAt = time.Now()
	return nil
}

// settle resolves the transactions that were in progress at the replayed cluster's cut. The next send delivers the
// results. It is safe to repeat.
func (s *syncer) settle() error {
	s.endComparison()
	if s.settled {
		return nil
	}
	if err := s.replayed.SettleAtCut(); err != nil {
		return err
	}
	s.settled = true
	return nil
}

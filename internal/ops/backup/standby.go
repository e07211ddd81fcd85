package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// A follower compares one slice after another. After each it pauses for comparePause, or compareRest times as long as
// the comparison took.
const (
	comparePause = time.Second
	compareRest  = 10
)

// unsentNamesMax is how many names of changed records a follower keeps while it cannot send them.
const unsentNamesMax = 1 << 20

// standby keeps a Target equal to a Mirror. A slice is the shards of both that have the same keys.
type standby struct {
	*Target
	mirror *Mirror
	slices int

	names  map[shardmap.ShardID]map[string]struct{} // of the mirror, that have changed and are not sent yet
	unsure map[int]bool                             // slices that may differ in other records too
	time   int64                                    // of the mirror's last Changes
	passed int64                                    // the clock of the cluster may have reached this, although the mirror is earlier

	comparing *comparison // nil if none runs
	next      int         // slice to compare
	nextAt    time.Time

	// settled is true if the mirror has ended its transactions, and so takes no more records.
	settled bool
	// versionsRaised is when raiseVersions last succeeded.
	versionsRaised time.Time
}

// comparison compares a slice in the background. Its changes are held back meanwhile.
type comparison struct {
	slice int
	began time.Time
	stop  context.CancelFunc
	done  chan struct{} // closed when equal and err are set
	equal bool
	err   error
}

func newStandby(t *Target, m *Mirror) *standby {
	s := &standby{Target: t, mirror: m, slices: min(t.total, m.Last.Shards), unsure: make(map[int]bool)}
	s.names = make(map[shardmap.ShardID]map[string]struct{})
	for i := range s.slices {
		s.unsure[i] = true
	}
	return s
}

func (s *standby) sliceOf(from shardmap.ShardID) int {
	return int(from) / (s.mirror.Last.Shards / s.slices)
}

func (s *standby) fromShards(i int) []shardmap.ShardID { return part(i, s.mirror.Last.Shards, s.total) }
func (s *standby) toShards(i int) []shardmap.ShardID   { return part(i, s.total, s.mirror.Last.Shards) }

// expired is the time until which keys count as expired. No later one may be left out, because a write may renew it.
// The clock of the cluster is held well before that.
func (s *standby) expired() int64 { return max(s.time-ClockMargin.Milliseconds()/2, s.passed) }

// notePassed notes how far the clocks of the groups may go, which is at least until. Keys that expire until then are
// left out from now on, so the mirror must be settled before it is sent.
func (s *standby) notePassed(ctx context.Context, until int64) error {
	s.passed = until
	for _, g := range s.closed.Groups {
		if g.ID == raft.ConfigGroup {
			continue
		}
		a, err := s.step(ctx, g.ID, &flotillav1.CloseRequest{Step: flotillav1.CloseRequest_HOLD, LagMs: -1})
		if err != nil {
			return err
		}
		s.passed = max(s.passed, a.GetClosure().GetUntil())
	}
	return nil
}

// collect takes over what has changed in the mirror.
func (s *standby) collect() error {
	changes, err := s.mirror.Changes(s.mirror.Last.Shards)
	if err != nil {
		return broken(err)
	}
	s.time = changes.Time
	for shard := range changes.Whole {
		s.unsure[s.sliceOf(shard)] = true
	}
	s.addNames(changes.Names, unsentNamesMax)
	return nil
}

// addNames notes names that have changed. If more than limit are left from earlier, their slices become unsure instead.
func (s *standby) addNames(changed map[shardmap.ShardID]map[string]struct{}, limit int) {
	unsent := 0
	for _, names := range s.names {
		unsent += len(names)
	}
	if unsent > limit {
		for shard := range s.names {
			s.unsure[s.sliceOf(shard)] = true
		}
		clear(s.names)
	}
	for shard, names := range changed {
		if s.names[shard] == nil {
			s.names[shard] = names
		} else {
			maps.Copy(s.names[shard], names)
		}
	}
}

// send makes the cluster equal to the mirror, except for a slice that is being compared. It can be repeated.
func (s *standby) send(ctx context.Context, progress Progress) error {
	if len(s.unsure) > 0 {
		s.endComparison()
		if err := s.reload(ctx, slices.Sorted(maps.Keys(s.unsure)), progress); err != nil {
			return err
		}
		maps.DeleteFunc(s.names, func(shard shardmap.ShardID, _ map[string]struct{}) bool {
			return s.unsure[s.sliceOf(shard)]
		})
		clear(s.unsure)
	}
	isSent := func(shard shardmap.ShardID, _ map[string]struct{}) bool {
		return s.comparing == nil || s.comparing.slice != s.sliceOf(shard)
	}
	w := s.Writer(ctx)
	var err error
	for shard, names := range s.names {
		if err == nil && isSent(shard, names) {
			err = s.sendNames(w, shard, names)
		}
	}
	if err := closeWriter(w, err); err != nil {
		return err
	}
	maps.DeleteFunc(s.names, isSent)
	return nil
}

// closeWriter prefers the error of a request, because err may only follow from it.
func closeWriter(w *Writer, err error) error {
	if failed := w.Close(); failed != nil {
		return failed
	}
	return err
}

// sendNames sends what records have now. So a key costs one write, however often it has changed.
func (s *standby) sendNames(w *Writer, shard shardmap.ShardID, names map[string]struct{}) error {
	view, err := s.mirror.View(shard)
	if err != nil {
		return broken(err)
	}
	defer view.Close()
	for name := range names {
		r, there, err := view.Get([]byte(name))
		switch {
		case err != nil:
			return broken(err)
		case there:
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

// reload clears and writes those of some slices that differ from the mirror, and compares them again.
func (s *standby) reload(ctx context.Context, some []int, progress Progress) error {
	some, err := s.differing(ctx, some)
	if err != nil || len(some) == 0 {
		return err
	}
	var shards []shardmap.ShardID
	for _, i := range some {
		shards = append(shards, s.toShards(i)...)
	}
	if err := s.clear(ctx, shards); err != nil {
		return err
	}
	w, written := s.Writer(ctx), meter{progress: progress, parts: len(some)}
	err = s.eachSlice(ctx, some, func(ctx context.Context, _ int, views []*rebuild.View) error {
		bytes := 0
		defer func() { written.measure(int64(bytes)) }()
		return eachRecord(ctx, views, s.expired(), func(r rebuild.Record) error {
			bytes += len(r.Name) + len(r.Value)
			written.add(len(r.Name) + len(r.Value))
			return w.Put(r)
		})
	})
	if err := closeWriter(w, err); err != nil {
		return err
	}
	if some, err = s.differing(ctx, some); err == nil && len(some) > 0 {
		err = fmt.Errorf("what was stored in shard %d differs from the archive", s.toShards(some[0])[0])
	}
	return err
}

// differing returns those of some slices whose digests differ between the cluster and the mirror.
func (s *standby) differing(ctx context.Context, some []int) (differ []int, err error) {
	var mu sync.Mutex // guards differ
	err = s.eachSlice(ctx, some, func(ctx context.Context, i int, views []*rebuild.View) error {
		equal, err := s.isEqual(ctx, s.toShards(i), views, s.expired())
		mu.Lock()
		defer mu.Unlock()
		if !equal {
			differ = append(differ, i)
		}
		return err
	})
	slices.Sort(differ)
	return differ, err
}

// eachSlice calls do with views of some slices, for several at once.
func (s *standby) eachSlice(ctx context.Context, some []int,
	do func(context.Context, int, []*rebuild.View) error) error {
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(slicesAtOnce)
	for _, i := range some {
		all.Go(func() error {
			views, err := s.views(i)
			if err != nil {
				return err
			}
			defer closeViews(views)
			return do(ctx, i, views)
		})
	}
	return all.Wait()
}

// views returns the mirror's shards of a slice.
func (s *standby) views(i int) (views []*rebuild.View, err error) {
	for _, shard := range s.fromShards(i) {
		v, err := s.mirror.View(shard)
		if err != nil {
			closeViews(views)
			return nil, broken(err)
		}
		views = append(views, v)
	}
	return views, nil
}

func closeViews(views []*rebuild.View) {
	for _, v := range views {
		_ = v.Close() // it has only read
	}
}

// eachRecord visits all pages and keys that have not expired by a time.
func eachRecord(ctx context.Context, views []*rebuild.View, time int64, visit func(rebuild.Record) error) error {
	for _, v := range views {
		for _, pages := range [2]bool{true, false} {
			err := v.Records(time, pages, func(r rebuild.Record) error {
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

// isEqual reports whether shards of the cluster have what views have, without the keys that expire until a time.
func (t *Target) isEqual(ctx context.Context, shards []shardmap.ShardID, views []*rebuild.View,
	time int64) (bool, error) {
	want := make(map[shardmap.ShardID]rebuild.Sum)
	err := eachRecord(ctx, views, time, func(r rebuild.Record) error {
		to := shardmap.Shard(r.Name, t.total)
		sum := want[to]
		r.AddTo(&sum)
		want[to] = sum
		return nil
	})
	for _, shard := range shards {
		var has rebuild.Sum
		if err == nil {
			has, err = t.sum(ctx, shard, time)
		}
		if err != nil || has != want[shard] {
			return false, err
		}
	}
	return true, nil
}

// compare begins the next comparison if it is due, or takes the result of the last one. It must follow a send that has
// succeeded. It returns the first shard of a slice that differs; the next send corrects that.
func (s *standby) compare(ctx context.Context) (shard shardmap.ShardID, differs bool) {
	if c := s.comparing; c != nil {
		select {
		case <-c.done:
		default:
			return 0, false
		}
		s.endComparison()
		return s.toShards(c.slice)[0], s.unsure[c.slice]
	}
	if time.Now().Before(s.nextAt) {
		return 0, false
	}
	views, err := s.views(s.next)
	if err != nil {
		return 0, false // the next send fails too
	}
	ctx, stop := context.WithCancel(ctx)
	c := &comparison{slice: s.next, began: time.Now(), stop: stop, done: make(chan struct{})}
	s.comparing, s.next = c, (s.next+1)%s.slices
	shards, expired := s.toShards(c.slice), s.expired()
	go func() {
		defer close(c.done)
		defer closeViews(views)
		c.equal, c.err = s.isEqual(ctx, shards, views, expired)
	}()
	return 0, false
}

// endComparison stops the comparison, if one runs. If it has found a difference, its slice becomes unsure.
func (s *standby) endComparison() {
	if c := s.comparing; c != nil {
		c.stop()
		<-c.done
		if c.err == nil && !c.equal { // after an error the slice waits for its next turn
			s.unsure[c.slice] = true
		}
		s.comparing, s.nextAt = nil, time.Now().Add(max(comparePause, compareRest*time.Since(c.began)))
	}
}

// raiseVersions makes the cluster continue above all versions that clients may know from the primary. As it reaches all
// shards, it also makes all groups refuse an earlier follower.
func (s *standby) raiseVersions(ctx context.Context) error {
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(changesAtOnce)
	round := s.round.next()
	for i := range s.slices {
		last := uint64(0)
		for _, shard := range s.fromShards(i) {
			last = max(last, s.mirror.Version(shard))
		}
		for _, shard := range s.toShards(i) {
			q := &flotillav1.LoadRequest{Changes: true, Round: round, VersionsAfter: last + laterVersions}
			all.Go(func() error { return s.load(ctx, shard, q) })
		}
	}
	if err := all.Wait(); err != nil {
		return err
	}
	s.versionsRaised = time.Now()
	return nil
}

// settle ends the transactions that were under way at the mirror's cut. The next send has their results. It can be
// repeated.
func (s *standby) settle() error {
	s.endComparison()
	if s.settled {
		return nil
	}
	if err := s.mirror.Settle(s.mirror.Last.Shards); err != nil {
		s.mirror.torn = true
		return broken(fmt.Errorf("cannot end the transactions of record %s: %w", s.mirror.Last.Name, err))
	}
	s.settled = true
	return nil
}

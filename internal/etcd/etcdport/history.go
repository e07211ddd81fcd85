package etcdport

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
)

// Watchers that are behind their feed share reads of the history. Each stream submits one lookup for its lagging
// watchers. The feed reads one piece, which usually starts at the earliest requested revision, and covers the keys of
// several lookups; see gather. This completes each of them that starts within the piece. So watchers that resume at
// different revisions soon advance together, and the history is read a few times instead of once per watcher. A stream
// that is busy sending submits no lookup, so a slow client delays no other.

// lookup asks for the next piece (a range of revisions) of an etcd's stored history. Watchers need one if they are behind
// the feed, this node's cache of the latest events.
type lookup struct {
	// watchers may be accessed only by the stream that owns them.
	watchers []*watcher
	keys     []store.Bounds
	// from is the earliest revision that any of the watchers needs.
	from int64
	// isLive is true if the watchers already existed when the requested changes were made. wantsPrevious is true if
	// some watcher wants the previous state of each key.
	isLive, wantsPrevious bool

	wake   signal
	result atomic.Pointer[excerpt]
}

// excerpt is an immutable piece of the history. It covers at least the keys of the lookups that it completes.
type excerpt struct {
	// Events is nil if the read has failed.
	*store.Events
	from int64
	err  error
}

// covers reports whether the excerpt applies to a watcher with the given next revision.
func (e *excerpt) covers(nextRevision int64, isLive bool) bool {
	switch {
	case e.err != nil || nextRevision == e.from:
		return true
	case e.Compacted != 0:
		// A live watcher may still get compacted changes that have not been removed from the history yet.
		return !isLive && nextRevision < e.Compacted
	}
	if nextRevision < e.Next {
		return true
	}
	return nextRevision == e.Next && e.Skip != 0
}

// lookups holds the pending lookups of a feed.
type lookups struct {
	added signal

	mu sync.Mutex
	// waiting is in order of arrival, and is guarded by mu.
	waiting []*lookup
}

func (ls *lookups) add(l *lookup) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.waiting = append(ls.waiting, l)
	ls.added.raise()
}

func (ls *lookups) remove(shouldRemove func(*lookup) bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.waiting = slices.DeleteFunc(ls.waiting, shouldRemove)
}

// One in oldestEvery reads starts at the lookup that has waited longest, so that lookups of earlier revisions cannot
// starve it.
const oldestEvery = 4

// gather selects the lookups for the read with the given sequence number. The read starts at the revision of
// startLookup. The lookups stay in the queue until they have a result.
func (ls *lookups) gather(readNumber int) (startLookup *lookup, batch []*lookup) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if len(ls.waiting) == 0 {
		return nil, nil
	}
	startLookup = ls.waiting[0]
	if readNumber%oldestEvery != 0 {
		startLookup = slices.MinFunc(ls.waiting, func(a, b *lookup) int { return cmp.Compare(a.from, b.from) })
	}
	for _, l := range ls.waiting {
		if l.isLive == startLookup.isLive && l.from >= startLookup.from {
			batch = append(batch, l)
		}
	}
	return startLookup, batch
}

// readHistory serves lookups until ctx ends. A read never serves lookups that arrive after it has started, because they
// must observe any compaction that preceded them.
func (f *feed) readHistory(ctx context.Context) {
	for readNumber := 1; ctx.Err() == nil; readNumber++ {
		startLookup, batch := f.lookups.gather(readNumber)
		if startLookup == nil {
			select {
			case <-f.lookups.added:
			case <-ctx.Done():
			}
			continue
		}
		q := store.EventsQuery{From: startLookup.from, Through: f.currentState().revision, Live: startLookup.isLive}
		var keys []store.Bounds
		for _, l := range batch {
			keys = append(keys, l.keys...)
			q.Previous = q.Previous || l.wantsPrevious
		}
		q.SetRanges(keys)
		result := &excerpt{from: q.From}
		result.Events, result.err = f.etcd.WithRetries().Events(ctx, q)
		if ctx.Err() != nil {
			// The streams get the reason from the feed.
			return
		}
		for _, l := range batch {
			if result.covers(l.from, l.isLive) {
				l.result.Store(result)
				l.wake.raise()
			}
		}
		f.lookups.remove(func(l *lookup) bool { return l.result.Load() != nil })
	}
}

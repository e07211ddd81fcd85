package door

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
)

// Watchers that are behind their feed read the history together. A stream asks for all its watchers with one lookup.
// The feed reads one piece from the earliest revision that anybody waits for, with the keys of all lookups, and answers
// those that begin in it. So watchers that resume at different revisions soon move as one, and the history is read a
// few times instead of once for each. A stream that is busy sending has no lookup, so nobody waits for a slow client.

// lookup asks for the next piece of the history.
type lookup struct {
	watchers       []*watcher // only their stream uses them
	keys           []store.Bounds
	from           int64 // the first revision that one of them lacks
	live, previous bool  // see store.EventsQuery

	wake   signal
	answer atomic.Pointer[excerpt]
}

// excerpt is a piece of the history. It has at least the keys of the lookups that it answers, and never changes.
type excerpt struct {
	*store.Events // nil if the read has failed
	from          int64
	err           error
}

// covers reports whether the excerpt says what becomes of a watcher that lacks a revision.
func (e *excerpt) covers(next int64, live bool) bool {
	switch {
	case e.err != nil || next == e.from:
		return true
	case e.Compacted != 0: // a live watcher gets what is not swept yet
		return !live && next < e.Compacted
	}
	return next < e.Next || next == e.Next && e.Skip != 0
}

// lookups are those that wait for a feed.
type lookups struct {
	asked signal

	mu      sync.Mutex // guards waiting
	waiting []*lookup  // in the order of arrival
}

func (all *lookups) add(l *lookup) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.waiting = append(all.waiting, l)
	all.asked.raise()
}

func (all *lookups) remove(which func(*lookup) bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.waiting = slices.DeleteFunc(all.waiting, which)
}

// oldestEvery is how often a read begins at the lookup that has waited longest, so that earlier revisions starve none.
const oldestEvery = 4

// gather returns the lookups that a read is for, and where it begins. They stay until they are answered.
func (all *lookups) gather(read int) (first *lookup, together []*lookup) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if len(all.waiting) == 0 {
		return nil, nil
	}
	if first = all.waiting[0]; read%oldestEvery != 0 {
		first = slices.MinFunc(all.waiting, func(a, b *lookup) int { return cmp.Compare(a.from, b.from) })
	}
	for _, l := range all.waiting {
		if l.live == first.live && l.from >= first.from {
			together = append(together, l)
		}
	}
	return first, together
}

// readHistory answers lookups until ctx ends. A read that is under way answers no later ones: they must notice a
// compaction that came before them.
func (f *feed) readHistory(ctx context.Context) {
	for read := 1; ctx.Err() == nil; read++ {
		first, together := f.lookups.gather(read)
		if first == nil {
			select {
			case <-f.lookups.asked:
			case <-ctx.Done():
			}
			continue
		}
		q := store.EventsQuery{From: first.from, Through: f.now().revision, Live: first.live}
		var keys []store.Bounds
		for _, l := range together {
			keys, q.Previous = append(keys, l.keys...), q.Previous || l.previous
		}
		q.Cover(keys)
		e := &excerpt{from: q.From}
		if e.Events, e.err = f.etcd.Retrying().Events(ctx, q); ctx.Err() != nil {
			return // the streams learn why from the feed
		}
		for _, l := range together {
			if e.covers(l.from, l.live) {
				l.answer.Store(e)
				l.wake.raise()
			}
		}
		f.lookups.remove(func(l *lookup) bool { return l.answer.Load() != nil })
	}
}

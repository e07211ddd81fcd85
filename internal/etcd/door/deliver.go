package door

import (
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
)

// round sends each watcher its events from the feed or from the last lookup. It starts a new lookup if watchers are
// still behind.
func (w *watchStream) round() error {
	now := w.feed.now()
	switch {
	case errors.Is(now.err, virtual.ErrReplaced):
		return now.err
	case now.err != nil && w.wantsLeader && !errors.Is(now.err, virtual.ErrOverloaded):
		return rpctypes.ErrGRPCNoLeader
	case now.err != nil:
		if why := w.s.options.Refusal(); why != "" {
			// End the stream, because later events will happen at another cluster.
			return status.Error(codes.Unavailable, why)
		}
	}
	if err := w.catchUp(); err != nil {
		return err
	}
	allCurrent := true
	var behind *watcher
	for _, x := range w.watchers {
		if !x.isBehind(&now) {
			if err := w.advance(x, &now); err != nil {
				return err
			}
		} else if behind == nil || x.next < behind.next {
			behind = x
		}
		allCurrent = allCurrent && x.next == now.revision+1
	}
	if behind != nil && w.lookup == nil {
		w.lookUp(behind, &now)
	}
	if !allCurrent || w.progressAt == 0 || w.progressAt > now.revision {
		return nil
	}
	w.progressAt = 0
	return w.send(now.revision, &pb.WatchResponse{WatchId: allWatchers})
}

// isLive reports whether the watcher's next revision is newer than the watcher itself.
func (x *watcher) isLive() bool { return x.next > x.createdAt }

// isBehind reports whether the watcher must read from the history instead of the feed. Revisions from before the
// watcher was created always come from the history, so that it notices if they are compacted.
func (x *watcher) isBehind(now *feedState) bool {
	return x.next <= now.revision && (!x.isLive() || len(now.pieces) == 0 || x.next < now.pieces[0].from)
}

// advance sends a watcher its new events from the feed.
func (w *watchStream) advance(x *watcher, now *feedState) error {
	if x.next > now.revision {
		return nil
	}
	first := len(now.pieces) - 1
	for now.pieces[first].from > x.next {
		first--
	}
	for i := first; i < len(now.pieces); i++ {
		if err := w.sendEvents(x, now.pieces[i].events, now.pieces[i].through); err != nil {
			return err
		}
	}
	return nil
}

// lookUp requests history for first, which is the watcher furthest behind, and for all that can share the result.
func (w *watchStream) lookUp(first *watcher, now *feedState) {
	l := &lookup{from: first.next, live: first.isLive(), wake: w.wake}
	for _, x := range w.watchers {
		if x.isBehind(now) && x.isLive() == l.live {
			l.watchers = append(l.watchers, x)
			l.keys = append(l.keys, store.BoundsOf(x.Key, x.RangeEnd))
			l.previous = l.previous || x.PrevKv
		}
	}
	w.lookup = l
	w.feed.lookups.add(l)
}

// catchUp delivers the result of the pending lookup, if it has arrived.
func (w *watchStream) catchUp() error {
	l := w.lookup
	if l == nil || l.result.Load() == nil {
		return nil
	}
	w.lookup = nil
	e := l.result.Load()
	if err := w.checkRead(e.Events, e.err); err != nil {
		return err
	}
	for _, x := range l.watchers {
		if w.watchers[x.WatchId] != x || !e.covers(x.next, l.live) {
			continue
		}
		if err := w.sendExcerpt(x, e); err != nil {
			return err
		}
	}
	return nil
}

// checkRead returns an error if the result of a history read must not be used. The read may have waited for a long
// time, so the etcd's ID and the caller's rights are checked again.
func (w *watchStream) checkRead(a *store.Events, err error) error {
	switch {
	case store.IsMissing(err), err == nil && a.ID != w.feed.id:
		return virtual.ErrReplaced
	case err != nil:
		return err
	}
	return w.s.mayRead(w.call)
}

// sendExcerpt sends a watcher its events from an excerpt. If the excerpt ends inside a large revision, the watcher
// reads that revision separately. However, if none of that revision's events so far are for this watcher, it first
// tries one more shared lookup.
func (w *watchStream) sendExcerpt(x *watcher, e *excerpt) error {
	if e.Compacted != 0 {
		return w.cancel(x.WatchId, e.Compacted, "")
	}
	if err := w.sendEvents(x, e.List, e.Next-1); err != nil || e.Skip == 0 {
		return err
	}
	if x.stoppedAt != x.next && !slices.ContainsFunc(e.List, x.wants) {
		x.stoppedAt = x.next
		return nil
	}
	return w.sendLargeRevision(x)
}

// sendLargeRevision sends a watcher one revision of any size. Clients only reassemble consecutive fragments, so the
// stream sends nothing else meanwhile. If the watcher does not accept fragments, the whole revision must fit in memory.
func (w *watchStream) sendLargeRevision(x *watcher) (err error) {
	defer w.memory.release()
	var whole *response
	var compacted int64
	if x.Fragment {
		whole, compacted, err = w.readLarge(x, func(int) error { return nil })
	} else {
		err = w.memory.join(func() (err error) {
			whole, compacted, err = w.readLarge(x, w.memory.keep)
			return err
		})
	}
	switch {
	case errors.Is(err, errTooLarge):
		// Report a compaction, which makes clients read their keys again and continue.
		return w.cancel(x.WatchId, x.next+1, "a revision is too large for one response: watch with fragments")
	case err != nil:
		return err
	case compacted != 0:
		return w.cancel(x.WatchId, compacted, "")
	}
	return whole.end()
}

// readLarge reads a watcher's next revision, unless it is compacted. After each piece it calls keep with the size of
// the unsent events.
func (w *watchStream) readLarge(x *watcher, keep func(bytes int) error) (_ *response, compacted int64, _ error) {
	q := store.EventsQuery{Key: x.Key, End: x.RangeEnd, From: x.next, Through: x.next, Previous: x.PrevKv,
		Live: x.isLive()}
	r := &response{w: w, x: x, through: x.next}
	e := w.call.Retrying().Within(w.memory)
	for more := true; more; {
		a, err := virtual.Call(w.ctx, e, store.ReadEvents, &q)
		if err := w.checkRead(a, err); err != nil {
			return nil, 0, err
		}
		if a.Compacted != 0 {
			return nil, a.Compacted, nil
		}
		if err := r.add(a.List); err != nil {
			return nil, 0, err
		}
		if err := keep(r.bytes); err != nil {
			return nil, 0, err
		}
		q.Skip = a.Skip
		more = a.Skip != 0
	}
	return r, 0, nil
}

// sendEvents sends a watcher its matching events up to the given revision, and advances it past that revision. So
// events must include all of them.
func (w *watchStream) sendEvents(x *watcher, events []*mvccpb.Event, through int64) error {
	r := response{w: w, x: x, through: through}
	if err := r.add(events); err != nil {
		return err
	}
	return r.end()
}

// fragmentBytes is the size at which a response is split, for watchers that accept fragments.
const fragmentBytes = 1 << 20

// response collects a watcher's events up to the revision through. The header carries that revision instead of the
// current one, because some clients resume from the header's revision.
type response struct {
	w       *watchStream
	x       *watcher
	through int64
	// list holds the unsent events, and bytes is their size.
	list  []*mvccpb.Event
	bytes int
}

func (r *response) add(events []*mvccpb.Event) error {
	for _, e := range events {
		if !r.x.wants(e) || e.Kv.GetModRevision() > r.through {
			continue
		}
		if e.PrevKv != nil && !r.x.PrevKv {
			e = &mvccpb.Event{Type: e.Type, Kv: e.Kv}
		}
		size := virtual.SizeOf(e)
		if r.x.Fragment && r.bytes+size > fragmentBytes && len(r.list) > 0 {
			fragment := &pb.WatchResponse{WatchId: r.x.WatchId, Events: r.list, Fragment: true}
			if err := r.w.send(r.through, fragment); err != nil {
				return err
			}
			r.list, r.bytes = nil, 0
		}
		r.list = append(r.list, e)
		r.bytes += size
	}
	return nil
}

func (r *response) end() error {
	if last := r.last(); last != nil {
		return r.w.send(r.through, last)
	}
	return nil
}

// last moves the watcher past the response, and returns what is left to send, or nil.
func (r *response) last() *pb.WatchResponse {
	r.x.next = r.through + 1
	if len(r.list) == 0 {
		return nil
	}
	r.x.sentEvents = true
	return &pb.WatchResponse{WatchId: r.x.WatchId, Events: r.list}
}

func (x *watcher) wants(e *mvccpb.Event) bool {
	unwanted := pb.WatchCreateRequest_NOPUT
	if e.Type == mvccpb.Event_DELETE {
		unwanted = pb.WatchCreateRequest_NODELETE
	}
	return e.Kv.GetModRevision() >= x.next && store.InRange(x.Key, x.RangeEnd, e.Kv.GetKey()) &&
		!slices.Contains(x.Filters, unwanted)
}

// sendIdleProgress sends a progress notification to each watcher that wants them and has had no events since the last
// tick.
func (w *watchStream) sendIdleProgress() error {
	now := w.feed.now()
	for id, x := range w.watchers {
		if x.ProgressNotify && !x.sentEvents && x.next == now.revision+1 && now.err == nil {
			if err := w.send(now.revision, &pb.WatchResponse{WatchId: id}); err != nil {
				return err
			}
		}
		x.sentEvents = false
	}
	return nil
}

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

// round sends each watcher what the feed or the last lookup has for it, and asks for what is still lacking.
func (w *watchStream) round() error {
	now := w.feed.now()
	switch {
	case errors.Is(now.err, virtual.ErrReplaced):
		return now.err
	case now.err != nil && w.wantsLeader && !errors.Is(now.err, virtual.ErrOverloaded):
		return rpctypes.ErrGRPCNoLeader
	case now.err != nil:
		if why := w.s.options.Refusal(); why != "" { // Later events happen at another cluster.
			return status.Error(codes.Unavailable, why)
		}
	}
	if err := w.catchUp(); err != nil {
		return err
	}
	level, behind := true, (*watcher)(nil)
	for _, x := range w.watchers {
		if !x.isBehind(&now) {
			if err := w.advance(x, &now); err != nil {
				return err
			}
		} else if behind == nil || x.next < behind.next {
			behind = x
		}
		level = level && x.next == now.revision+1
	}
	if behind != nil && w.lookup == nil {
		w.lookUp(behind, &now)
	}
	if !level || w.progressAt == 0 || w.progressAt > now.revision {
		return nil
	}
	w.progressAt = 0
	return w.send(now.revision, &pb.WatchResponse{WatchId: allWatchers})
}

// isLive reports whether the watcher was there when the changes were made that it lacks.
func (x *watcher) isLive() bool { return x.next > x.begun }

// isBehind reports whether the watcher needs the history. It does for changes from before its time, so that a
// compaction counts.
func (x *watcher) isBehind(now *feedState) bool {
	return x.next <= now.revision && (!x.isLive() || len(now.pieces) == 0 || x.next < now.pieces[0].from)
}

// advance sends a watcher what the feed has.
func (w *watchStream) advance(x *watcher, now *feedState) error {
	if x.next > now.revision {
		return nil
	}
	first := len(now.pieces) - 1
	for now.pieces[first].from > x.next {
		first--
	}
	for i := first; i < len(now.pieces); i++ {
		if err := w.tell(x, now.pieces[i].events, now.pieces[i].through); err != nil {
			return err
		}
	}
	return nil
}

// lookUp asks for the history for the watcher that is furthest behind, and for those that can share the answer.
func (w *watchStream) lookUp(first *watcher, now *feedState) {
	l := &lookup{from: first.next, live: first.isLive(), wake: w.wake}
	for _, x := range w.watchers {
		if x.isBehind(now) && x.isLive() == l.live {
			l.watchers, l.keys = append(l.watchers, x), append(l.keys, store.BoundsOf(x.Key, x.RangeEnd))
			l.previous = l.previous || x.PrevKv
		}
	}
	w.lookup = l
	w.feed.lookups.add(l)
}

// catchUp sends what the last lookup has found, if it is answered.
func (w *watchStream) catchUp() error {
	l := w.lookup
	if l == nil || l.answer.Load() == nil {
		return nil
	}
	w.lookup = nil
	e := l.answer.Load()
	if err := w.checkRead(e.Events, e.err); err != nil {
		return err
	}
	for _, x := range l.watchers {
		if w.watchers[x.WatchId] != x || !e.covers(x.next, l.live) {
			continue
		}
		if err := w.tellExcerpt(x, e); err != nil {
			return err
		}
	}
	return nil
}

// checkRead says why a read of the history does not count. It may have waited long.
func (w *watchStream) checkRead(a *store.Events, err error) error {
	switch {
	case store.IsMissing(err), err == nil && a.ID != w.feed.id:
		return virtual.ErrReplaced
	case err != nil:
		return err
	}
	return w.s.mayRead(w.call)
}

// tellExcerpt sends a watcher its part of an excerpt. If that ends within a large revision, the watcher reads this one
// alone. But first it tries once more with the others, if it seems to be large only for them.
func (w *watchStream) tellExcerpt(x *watcher, e *excerpt) error {
	if e.Compacted != 0 {
		return w.cancel(x.WatchId, e.Compacted, "")
	}
	if err := w.tell(x, e.List, e.Next-1); err != nil || e.Skip == 0 {
		return err
	}
	if x.stoppedAt != x.next && !slices.ContainsFunc(e.List, x.wants) {
		x.stoppedAt = x.next
		return nil
	}
	return w.tellLarge(x)
}

// tellLarge sends a watcher one revision of any size, piece by piece. Clients join only fragments that follow each
// other, so the stream sends nothing else meanwhile. A watcher that accepts no fragments needs room for all of it.
func (w *watchStream) tellLarge(x *watcher) (err error) {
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
	case errors.Is(err, errTooLarge): // after a compaction clients read their keys again, and go on
		return w.cancel(x.WatchId, x.next+1, "a revision is too large for one response: watch with fragments")
	case err != nil:
		return err
	case compacted != 0:
		return w.cancel(x.WatchId, compacted, "")
	}
	return whole.end()
}

// readLarge reads a watcher's next revision, unless that is compacted. It tells keep the size of what it has not sent.
func (w *watchStream) readLarge(x *watcher, keep func(bytes int) error) (_ *response, compacted int64, _ error) {
	q := store.EventsQuery{Key: x.Key, End: x.RangeEnd, From: x.next, Through: x.next, Previous: x.PrevKv,
		Live: x.isLive()}
	r, e := &response{w: w, x: x, through: x.next}, w.call.Retrying().Within(w.memory)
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
		q.Skip, more = a.Skip, a.Skip != 0
	}
	return r, 0, nil
}

// tell sends a watcher those events up to a revision that are for it. They are all that there are.
func (w *watchStream) tell(x *watcher, events []*mvccpb.Event, through int64) error {
	r := response{w: w, x: x, through: through}
	if err := r.add(events); err != nil {
		return err
	}
	return r.end()
}

// fragmentBytes is the size of the parts of a response, for watchers that accept parts.
const fragmentBytes = 1 << 20

// response collects the events of a watcher up to a revision. That revision is in its header, and not the current one,
// because some clients resume from there.
type response struct {
	w       *watchStream
	x       *watcher
	through int64
	list    []*mvccpb.Event // that is not sent yet
	bytes   int             // of list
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
		r.list, r.bytes = append(r.list, e), r.bytes+size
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
	if r.x.next = r.through + 1; len(r.list) == 0 {
		return nil
	}
	r.x.told = true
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

// tellIdle tells progress to the watchers that have asked for that, and have had no events for a while.
func (w *watchStream) tellIdle() error {
	now := w.feed.now()
	for id, x := range w.watchers {
		if x.ProgressNotify && !x.told && x.next == now.revision+1 && now.err == nil {
			if err := w.send(now.revision, &pb.WatchResponse{WatchId: id}); err != nil {
				return err
			}
		}
		x.told = false
	}
	return nil
}

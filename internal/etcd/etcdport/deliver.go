package etcdport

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

// runRound sends each watcher of an etcd watch stream its new events. They come from the feed, this node's cache of the
// etcd's latest events, in batches called pieces. For watchers that are further behind, runRound starts a lookup: a
// background read of the stored history, whose result a later round delivers.
func (w *watchStream) runRound() error {
	state := w.feed.currentState()
	switch {
	case errors.Is(state.err, virtual.ErrReplaced), status.Code(state.err) == codes.DataLoss:
		// No later read of the feed can succeed, so the watchers would wait forever.
		return state.err
	case state.err != nil && w.wantsLeader && !errors.Is(state.err, virtual.ErrOverloaded):
		return rpctypes.ErrGRPCNoLeader
	case state.err != nil:
		if reason := w.s.options.Refusal(); reason != "" {
			// End the stream, because later events will happen at another cluster.
			return status.Error(codes.Unavailable, reason)
		}
	}
	if err := w.catchUp(); err != nil {
		return err
	}
	allCurrent := true
	var furthestBehind *watcher
	for _, x := range w.watchers {
		if !x.isBehind(&state) {
			if err := w.advance(x, &state); err != nil {
				return err
			}
		} else if furthestBehind == nil || x.nextRevision < furthestBehind.nextRevision {
			furthestBehind = x
		}
		allCurrent = allCurrent && x.nextRevision == state.revision+1
	}
	if furthestBehind != nil && w.lookup == nil {
		w.lookUp(furthestBehind, &state)
	}
	if !allCurrent || w.progressRevision == 0 || w.progressRevision > state.revision {
		return nil
	}
	w.progressRevision = 0
	return w.send(state.revision, &pb.WatchResponse{WatchId: allWatchers})
}

// isLive reports whether the watcher's next revision was written after the watcher was created.
func (x *watcher) isLive() bool { return x.nextRevision > x.creationRevision }

// isBehind reports whether the watcher must read from the history instead of the feed. Revisions from before the
// watcher was created always come from the history, so that it notices if they are compacted.
func (x *watcher) isBehind(state *feedState) bool {
	return x.nextRevision <= state.revision && (!x.isLive() || len(state.pieces) == 0 || x.nextRevision < state.pieces[0].from)
}

// advance sends a watcher its new events from the feed.
func (w *watchStream) advance(x *watcher, state *feedState) error {
	if x.nextRevision > state.revision {
		return nil
	}
	first := len(state.pieces) - 1
	for state.pieces[first].from > x.nextRevision {
		first--
	}
	for i := first; i < len(state.pieces); i++ {
		if err := w.sendEvents(x, state.pieces[i].events, state.pieces[i].through); err != nil {
			return err
		}
	}
	return nil
}

// lookUp requests history for the watcher that is furthest behind, and for all watchers that can share the result.
func (w *watchStream) lookUp(furthestBehind *watcher, state *feedState) {
	l := &lookup{from: furthestBehind.nextRevision, isLive: furthestBehind.isLive(), wake: w.wake}
	for _, x := range w.watchers {
		if x.isBehind(state) && x.isLive() == l.isLive {
			l.watchers = append(l.watchers, x)
			l.keys = append(l.keys, store.BoundsOf(x.Key, x.RangeEnd))
			l.wantsPrevious = l.wantsPrevious || x.PrevKv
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
	result := l.result.Load()
	if err := w.checkRead(result.Events, result.err); err != nil {
		return err
	}
	for _, x := range l.watchers {
		if w.watchers[x.WatchId] != x || !result.covers(x.nextRevision, l.isLive) {
			continue
		}
		if err := w.sendExcerpt(x, result); err != nil {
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

// sendExcerpt sends a watcher its events from an excerpt, which is the result of a shared read of the history. If the
// excerpt ends inside a large revision, the watcher reads that revision separately. There is one exception: if the
// excerpt has no event of that revision for this watcher, the watcher first tries one more shared lookup.
func (w *watchStream) sendExcerpt(x *watcher, result *excerpt) error {
	if result.Compacted != 0 {
		return w.cancel(x.WatchId, result.Compacted, "")
	}
	if err := w.sendEvents(x, result.List, result.Next-1); err != nil || result.Skip == 0 {
		return err
	}
	if x.oversizedRevision != x.nextRevision && !slices.ContainsFunc(result.List, x.wants) {
		x.oversizedRevision = x.nextRevision
		return nil
	}
	return w.sendLargeRevision(x)
}

// sendLargeRevision sends a watcher one revision of any size. Clients only reassemble consecutive fragments, so the
// stream sends nothing else meanwhile. If the watcher does not accept fragments, the whole revision must fit in memory.
func (w *watchStream) sendLargeRevision(x *watcher) (err error) {
	defer w.memory.release()
	var fullResponse *response
	var compacted int64
	if x.Fragment {
		fullResponse, compacted, err = w.readLarge(x, func(int) error { return nil })
	} else {
		err = w.memory.join(func() (err error) {
			fullResponse, compacted, err = w.readLarge(x, w.memory.keep)
			return err
		})
	}
	switch {
	case errors.Is(err, errTooLarge):
		// Report a compaction, which makes clients read their keys again and continue.
		return w.cancel(x.WatchId, x.nextRevision+1, "a revision is too large for one response: watch with fragments")
	case err != nil:
		return err
	case compacted != 0:
		return w.cancel(x.WatchId, compacted, "")
	}
	return fullResponse.end()
}

// readLarge reads a watcher's next revision, unless it is compacted. If the watcher accepts fragments, it sends them as
// they fill up. After each piece it calls holdMemory with the size of the unsent events, which are in the returned
// response.
func (w *watchStream) readLarge(x *watcher, holdMemory func(bytes int) error) (_ *response, compacted int64, _ error) {
	q := store.EventsQuery{Key: x.Key, End: x.RangeEnd, From: x.nextRevision, Through: x.nextRevision, Previous: x.PrevKv,
		Live: x.isLive()}
	r := &response{w: w, x: x, through: x.nextRevision}
	etcd := w.call.WithRetries().WithMemory(w.memory)
	for hasMore := true; hasMore; {
		a, err := virtual.Call(w.ctx, etcd, store.ReadEvents, &q)
		if err := w.checkRead(a, err); err != nil {
			return nil, 0, err
		}
		if a.Compacted != 0 {
			return nil, a.Compacted, nil
		}
		if err := r.add(a.List); err != nil {
			return nil, 0, err
		}
		if err := holdMemory(r.bytes); err != nil {
			return nil, 0, err
		}
		q.Skip = a.Skip
		hasMore = a.Skip != 0
	}
	return r, 0, nil
}

// sendEvents sends a watcher its matching events up to the revision through, and advances it past that revision. So
// events must include all events up to that revision that the watcher still needs.
func (w *watchStream) sendEvents(x *watcher, events []*mvccpb.Event, through int64) error {
	r := response{w: w, x: x, through: through}
	if err := r.add(events); err != nil {
		return err
	}
	return r.end()
}

// fragmentBytes is the size at which a response is split, for watchers that accept fragments.
const fragmentBytes = 1 << 20

// response collects a watcher's events up to the revision r.through. The header carries that revision instead of
// the current one, because some clients resume from the header's revision.
type response struct {
	w       *watchStream
	x       *watcher
	through int64
	// events holds the unsent events, and bytes is their size.
	events []*mvccpb.Event
	bytes  int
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
		if r.x.Fragment && r.bytes+size > fragmentBytes && len(r.events) > 0 {
			fragment := &pb.WatchResponse{WatchId: r.x.WatchId, Events: r.events, Fragment: true}
			if err := r.w.send(r.through, fragment); err != nil {
				return err
			}
			r.events, r.bytes = nil, 0
		}
		r.events = append(r.events, e)
		r.bytes += size
	}
	return nil
}

func (r *response) end() error {
	if lastResponse := r.finish(); lastResponse != nil {
		return r.w.send(r.through, lastResponse)
	}
	return nil
}

// finish moves the watcher past the response, and returns what is left to send, or nil.
func (r *response) finish() *pb.WatchResponse {
	r.x.nextRevision = r.through + 1
	if len(r.events) == 0 {
		return nil
	}
	r.x.sentEvents = true
	return &pb.WatchResponse{WatchId: r.x.WatchId, Events: r.events}
}

func (x *watcher) wants(e *mvccpb.Event) bool {
	excludingFilter := pb.WatchCreateRequest_NOPUT
	if e.Type == mvccpb.Event_DELETE {
		excludingFilter = pb.WatchCreateRequest_NODELETE
	}
	return e.Kv.GetModRevision() >= x.nextRevision && store.InRange(x.Key, x.RangeEnd, e.Kv.GetKey()) &&
		!slices.Contains(x.Filters, excludingFilter)
}

// sendIdleProgress sends a progress notification to each watcher that wants them and has had no events since the last
// tick.
func (w *watchStream) sendIdleProgress() error {
	state := w.feed.currentState()
	for id, x := range w.watchers {
		if x.ProgressNotify && !x.sentEvents && x.nextRevision == state.revision+1 && state.err == nil {
			if err := w.send(state.revision, &pb.WatchResponse{WatchId: id}); err != nil {
				return err
			}
		}
		x.sentEvents = false
	}
	return nil
}

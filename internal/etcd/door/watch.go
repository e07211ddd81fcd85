package door

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// One goroutine sends everything of a stream. It works in rounds: it takes the feed's revision, brings each watcher nearer to that, and
// then tells progress if all have reached it. So progress never overtakes an event, and no watcher waits for it.

// allWatchers is the ID in a response that is about no single watcher.
const allWatchers = -1

type watchService struct {
	pb.UnimplementedWatchServer
	s *Server
}

// watchStream is a call of Watch.
type watchStream struct {
	s      *Server
	call   *admitted
	ctx    context.Context
	stream pb.Watch_WatchServer
	memory *replyMemory
	feed   *feed
	wake   signal
	info   *store.Info   // as last read
	limit  *rate.Limiter // a stream that asks too often has to wait

	watchers    map[int64]*watcher
	nextID      int64
	lookup      *lookup // for the watchers that are behind; nil: none is under way
	progressAt  int64   // the client has asked for progress when this was the revision; 0: it has not
	wantsLeader bool    // the stream ends if the group has none
	beat        *time.Ticker
}

// watcher is a watch of a range of keys.
type watcher struct {
	*pb.WatchCreateRequest
	next  int64 // the first revision that it has not been sent
	begun int64 // the revision when it was created
	told  bool  // it has been sent events since the last beat

	stoppedAt int64 // the last revision that was too large to be read with other watchers
}

func (v *watchService) Watch(stream pb.Watch_WatchServer) error {
	ctx := stream.Context()
	w := &watchStream{s: v.s, ctx: ctx, stream: stream, wake: newSignal(), watchers: make(map[int64]*watcher)}
	w.wantsLeader = requiresLeader(ctx)
	w.memory = v.s.newReplyMemory(ctx)
	w.memory.take = takeForWatch
	err := w.serve()
	switch { // after these errors clients would give up their watches
	case errors.Is(err, rpctypes.ErrGRPCNoLeader) && !w.wantsLeader:
		return status.Error(codes.Unavailable, "the virtual etcd has no leader")
	case errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests):
		return status.Error(codes.Unavailable, "the virtual etcd has too many requests")
	}
	return err
}

func (w *watchStream) serve() error {
	d, err := w.s.admitAndDescribeAs(w.ctx, purpose{turns: w.s.turns, use: catalog.Read, need: needsEtcd})
	if err != nil {
		return err
	}
	w.call = d.admitted
	if w.feed, err = w.s.join(d.Etcd, d.Info, w.wake); err != nil {
		return err
	}
	defer w.s.feeds.leave(w.feed, w.wake)
	w.note(d.Info)
	defer func() {
		for _, x := range w.watchers {
			w.release(x)
		}
	}()
	w.beat = time.NewTicker(d.ProgressInterval)
	defer w.beat.Stop()
	requests, failed := make(chan *pb.WatchRequest), make(chan error, 1)
	go w.receive(requests, failed) // it ends with the call
	for err == nil {
		users := w.s.options.Users.Table()
		if err = w.s.permit(users, &w.call.caller, catalog.Read); err == nil {
			err = w.round()
		}
		if err != nil {
			break
		}
		select {
		case q := <-requests:
			err = w.handle(q)
		case <-w.beat.C:
			err = w.tellIdle()
		case <-w.wake:
		case <-users.Replaced():
		case err = <-failed:
		case <-w.s.stopping:
			err = errStopping
		case <-w.ctx.Done():
			err = status.FromContextError(w.ctx.Err()).Err()
		}
	}
	return err
}

// receive passes on the client's requests. A client that sends no more still gets events.
func (w *watchStream) receive(requests chan<- *pb.WatchRequest, failed chan<- error) {
	for {
		q, err := w.stream.Recv()
		if err != nil {
			if !errors.Is(err, io.EOF) {
				failed <- err
			}
			return
		}
		w.memory.owner.CountRequests(1)
		admitrpc.Keep(w.ctx)() // The stream may be waiting for memory, and must hold no promise then.
		select {
		case requests <- q:
		case <-w.ctx.Done():
			return
		}
	}
}

// watcherBytes is the size of keys and filters for which a watcher counts once more, so that the limit of watches bounds their memory.
const watcherBytes = 4 << 10

// emptyWatcherBytes is the memory of a watcher without its keys and filters.
const emptyWatcherBytes = 320

// weigh returns how often a watcher counts against the limit of its virtual etcd, and its memory.
func weigh(q *pb.WatchCreateRequest) (count int64, bytes int) {
	bytes = len(q.Key) + len(q.RangeEnd) + 4*len(q.Filters) + len(q.ProtoReflect().GetUnknown())
	return 1 + int64(bytes/watcherBytes), emptyWatcherBytes + bytes
}

// reserve counts a new watcher, or returns why there is no room for it.
func (w *watchStream) reserve(q *pb.WatchCreateRequest) (why string) {
	count, bytes := weigh(q)
	if err := w.memory.owner.Reserve(bytes); err != nil {
		return err.Error()
	}
	if !w.feed.addWatchers(count, w.info.MaxWatches) {
		w.memory.owner.Release(bytes)
		return "the virtual etcd has as many watches at this node as it may have"
	}
	w.s.watchers.Add(1)
	return ""
}

// release undoes reserve.
func (w *watchStream) release(x *watcher) {
	count, bytes := weigh(x.WatchCreateRequest)
	w.memory.owner.Release(bytes)
	w.feed.addWatchers(-count, w.info.MaxWatches)
	w.s.watchers.Add(-1)
}

// send waits for the memory of a response's events, and sends it.
func (w *watchStream) send(revision int64, r *pb.WatchResponse) error {
	bytes := 0
	for _, e := range r.Events {
		bytes += virtual.SizeOf(e)
	}
	if err := w.memory.ensure(bytes); err != nil {
		return err
	}
	w.memory.handOver()
	r.Header = store.Header(w.feed.id, revision)
	return w.stream.Send(r)
}

// takeForWatch waits for a promise. Unlike other calls, a watch has reserved its memory already.
func takeForWatch(ctx context.Context, bytes int) (*admit.Promise, error) {
	promise, err := admit.OwnerOf(ctx).Take(ctx, bytes)
	return promise, admitrpc.Refusal(err)
}

func (w *watchStream) handle(q *pb.WatchRequest) error {
	if cancel := q.GetCancelRequest(); cancel != nil {
		return w.cancel(cancel.WatchId, 0, "")
	}
	if q.GetRequestUnion() == nil {
		return nil
	}
	if err := w.limit.Wait(w.ctx); err != nil {
		return status.Error(codes.DeadlineExceeded, err.Error())
	}
	create := q.GetCreateRequest()
	known := max(w.info.Revision, w.feed.now().revision)
	// A watcher with a start revision does not need the current one. That saves reads when thousands resume at once.
	if create.GetStartRevision() > 0 && !w.resumesLostHistory(create, known) {
		return w.create(create, known)
	}
	if err := w.describe(); err != nil {
		return err
	}
	if create != nil {
		return w.create(create, w.info.Revision)
	}
	w.progressAt = cmp.Or(w.progressAt, w.info.Revision)
	return nil
}

// resumesLostHistory reports whether a watcher seems to have seen revisions that an import or a restore has undone.
// It would keep its outdated keys, and miss all events until the etcd reaches its revision again.
func (w *watchStream) resumesLostHistory(q *pb.WatchCreateRequest, revision int64) bool {
	return q.StartRevision > 0 && w.info.IsLostHistory(q.StartRevision-1, revision)
}

// describe reads the state of the virtual etcd, whose revision the feed will reach.
func (w *watchStream) describe() error {
	info, err := w.call.Retrying().Describe(w.ctx)
	switch {
	case err != nil:
		return err
	case info.ID != w.feed.id:
		return virtual.ErrReplaced
	}
	w.note(info)
	return nil
}

func (w *watchStream) note(info *store.Info) {
	w.info, w.limit = info, w.s.tenants.note(w.call.Name, info).calls
	if info.Revision > w.feed.now().revision {
		w.feed.changed.raise()
	}
}

// create answers the request for a watcher. revision is the latest one that is known.
func (w *watchStream) create(q *pb.WatchCreateRequest, revision int64) error {
	if len(q.Key) == 0 {
		q.Key = []byte{0}
	}
	why := ""
	switch end := string(q.RangeEnd); {
	case q.StartRevision < 0:
		why = rpctypes.ErrCompacted.Error()
	case end != "" && end != "\x00" && end <= string(q.Key):
		why = "mvcc: watcher range is empty"
	case q.WatchId != 0 && w.watchers[q.WatchId] != nil:
		why = "mvcc: duplicate watch ID provided on the WatchStream"
	default:
		why = w.reserve(q)
	}
	if why != "" {
		return w.send(revision, &pb.WatchResponse{WatchId: allWatchers, Created: true, Canceled: true, CancelReason: why})
	}
	if q.WatchId == 0 {
		for w.watchers[w.nextID] != nil {
			w.nextID++
		}
		q.WatchId = w.nextID
		w.nextID++
	}
	x := &watcher{WatchCreateRequest: q, next: q.StartRevision, begun: revision}
	if x.next == 0 {
		x.next = revision + 1
	}
	w.watchers[q.WatchId] = x
	err := w.send(revision, &pb.WatchResponse{WatchId: q.WatchId, Created: true})
	if err == nil && w.resumesLostHistory(q, revision) { // after a compaction clients read their keys again
		return w.cancel(q.WatchId, revision, "the virtual etcd was imported or restored at an earlier revision")
	}
	return err
}

// cancel ends a watcher. compacted is the first revision that could be watched, if that is the reason.
func (w *watchStream) cancel(id, compacted int64, why string) error {
	if w.watchers[id] == nil {
		return nil
	}
	w.release(w.watchers[id])
	delete(w.watchers, id)
	r := &pb.WatchResponse{WatchId: id, Canceled: true, CompactRevision: compacted, CancelReason: why}
	if compacted != 0 { // as in etcd, the header has no revision from which a client could resume
		return w.send(0, r)
	}
	return w.send(w.feed.now().revision, r)
}

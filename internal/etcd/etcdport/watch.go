package etcdport

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// This file implements etcd's Watch call. Its events come from a feed: this node's cache of an etcd's latest events. A
// single goroutine sends all responses of a stream. It works in rounds: it reads the feed's revision, advances each watcher
// towards it, and responds to a pending progress request if all watchers have reached it. So a progress notification never
// overtakes an event, and never delays a watcher.

// allWatchers is the watch ID of a response that does not belong to a particular watcher.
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
	// info is the most recently read state of the etcd.
	info *store.Info
	// tenant has the rate of the etcd. The goroutine that receives reads it too.
	tenant atomic.Pointer[tenant]

	watchers map[int64]*watcher
	nextID   int64
	// lookup is the pending history lookup for lagging watchers, or nil.
	lookup *lookup
	// progressRevision is the revision at the time of the pending progress request, or 0 if there is none.
	progressRevision int64
	// wantsLeader is true if the stream must end when the group has no leader.
	wantsLeader    bool
	progressTicker *time.Ticker
}

// watcher is a watch of a range of keys.
type watcher struct {
	*pb.WatchCreateRequest
	// nextRevision is the first revision that has not been sent.
	nextRevision int64
	// creationRevision is the etcd's revision when the watcher was created.
	creationRevision int64
	// sentEvents is true if events were sent since the last progress tick.
	sentEvents bool

	// oversizedRevision is the last revision that was too large for a shared lookup.
	oversizedRevision int64
}

func (v *watchService) Watch(stream pb.Watch_WatchServer) error {
	ctx := stream.Context()
	w := &watchStream{s: v.s, ctx: ctx, stream: stream, wake: newSignal(), watchers: make(map[int64]*watcher)}
	w.wantsLeader = requiresLeader(ctx)
	w.memory = v.s.newReplyMemory(ctx)
	w.memory.take = takeForWatch
	err := w.serve()
	if errors.Is(err, rpctypes.ErrGRPCNoLeader) && !w.wantsLeader {
		// After that error, clients would give up their watches instead of retrying.
		return status.Error(codes.Unavailable, "the virtual etcd has no leader")
	}
	return err
}

func (w *watchStream) serve() error {
	described, err := w.s.admitAndDescribeAs(w.ctx, purpose{scheduler: w.s.scheduler, use: catalog.Read, need: needsEtcd})
	if err != nil {
		return err
	}
	w.call = described.admitted
	if w.feed, err = w.s.join(described.Etcd, described.Info, w.wake); err != nil {
		return err
	}
	defer w.s.feeds.leave(w.feed, w.wake)
	w.setInfo(described.Info)
	defer func() {
		for _, x := range w.watchers {
			w.release(x)
		}
	}()
	w.progressTicker = time.NewTicker(described.ProgressInterval)
	defer w.progressTicker.Stop()
	requests := make(chan *pb.WatchRequest)
	receiveErrors := make(chan error, 1)
	// The goroutine exits when the call ends.
	go w.receive(requests, receiveErrors)
	for err == nil {
		users := w.s.options.Users.Table()
		if err = w.s.checkPermission(users, &w.call.caller, catalog.Read); err == nil {
			err = w.runRound()
		}
		if err != nil {
			break
		}
		select {
		case q := <-requests:
			err = w.handle(q)
		case <-w.progressTicker.C:
			err = w.sendIdleProgress()
		case <-w.wake:
		case <-users.Replaced():
		case err = <-receiveErrors:
		case <-w.s.stopping.Done():
			err = errStopping
		case <-w.ctx.Done():
			err = status.FromContextError(w.ctx.Err()).Err()
		}
	}
	return err
}

// receive forwards the client's requests. A client that has closed its sending side still gets events.
func (w *watchStream) receive(requests chan<- *pb.WatchRequest, receiveErrors chan<- error) {
	for {
		q, err := w.stream.Recv()
		if err != nil {
			if !errors.Is(err, io.EOF) {
				receiveErrors <- err
			}
			return
		}
		w.memory.owner.CountRequests(1)
		// Release the memory that was reserved for the request. The stream may be waiting for memory, and must not hold
		// a reservation meanwhile.
		admitrpc.KeepRequestMemory(w.ctx)()
		if err := w.takeTurns(q); err != nil {
			receiveErrors <- err
			return
		}
		select {
		case requests <- q:
		case <-w.ctx.Done():
			return
		}
	}
}

// takeTurns charges a request on the stream to the rates of its user and its etcd. It waits for as long as that takes,
// because a refusal would end all watches of the stream, and the client would create them all again.
func (w *watchStream) takeTurns(q *pb.WatchRequest) error {
	seats := []*userlimit.Seat{admitrpc.SeatOf(w.ctx)}
	seats[0].Count(1)
	if q.GetCreateRequest() != nil || q.GetProgressRequest() != nil {
		seats = append(seats, admitrpc.SeatAt(w.ctx, w.tenant.Load().rate))
	}
	for _, seat := range seats {
		if seat.TryTake(1) {
			continue
		}
		if err := seat.Wait(w.ctx, userlimit.Request{Commands: 1}); err != nil {
			return admitrpc.Refusal(err)
		}
	}
	return nil
}

// A watcher counts as one more watch for every watcherBytes of keys and filters, so that MaxWatches also bounds memory.
const watcherBytes = 4 << 10

// emptyWatcherBytes is the memory of a watcher without its keys and filters.
const emptyWatcherBytes = 320

// weigh returns how many watches a watcher counts as, and how much memory it needs.
func weigh(q *pb.WatchCreateRequest) (count int64, bytes int) {
	bytes = len(q.Key) + len(q.RangeEnd) + 4*len(q.Filters) + len(q.ProtoReflect().GetUnknown())
	return 1 + int64(bytes/watcherBytes), emptyWatcherBytes + bytes
}

// reserve accounts for a new watcher. If a limit is reached, it returns the reason for the refusal.
func (w *watchStream) reserve(q *pb.WatchCreateRequest) (reason string) {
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

// takeForWatch waits for a reservation for a response. Unlike replaceRequestReservation, it has no reservation of a
// request to release first, because the memory of a watch is reserved separately.
func takeForWatch(ctx context.Context, bytes int) (*admit.Reservation, error) {
	reservation, err := admit.OwnerOf(ctx).Take(ctx, bytes)
	return reservation, admitrpc.Refusal(err)
}

func (w *watchStream) handle(q *pb.WatchRequest) error {
	if cancel := q.GetCancelRequest(); cancel != nil {
		return w.cancel(cancel.WatchId, 0 /* compactedRevision */, "" /* reason */)
	}
	if q.GetRequestUnion() == nil {
		return nil
	}
	create := q.GetCreateRequest()
	knownRevision := max(w.info.Revision, w.feed.currentState().revision)
	// A watcher with a start revision does not need the current one. That saves reads when thousands resume at once.
	if create.GetStartRevision() > 0 && !w.resumesLostHistory(create, knownRevision) {
		return w.create(create, knownRevision)
	}
	if err := w.describe(); err != nil {
		return err
	}
	if create != nil {
		return w.create(create, w.info.Revision)
	}
	w.progressRevision = cmp.Or(w.progressRevision, w.info.Revision)
	return nil
}

// resumesLostHistory reports whether a watcher has probably seen revisions that an import or a restore has undone.
// Such a watcher would keep its outdated keys, and miss all events until the etcd reaches its revision again.
func (w *watchStream) resumesLostHistory(q *pb.WatchCreateRequest, revision int64) bool {
	return q.StartRevision > 0 && w.info.IsLostHistory(q.StartRevision-1, revision)
}

// describe refreshes w.info, and wakes the feed if it is behind.
func (w *watchStream) describe() error {
	info, err := w.call.WithRetries().Describe(w.ctx)
	switch {
	case err != nil:
		return err
	case info.ID != w.feed.id:
		return virtual.ErrReplaced
	}
	w.setInfo(info)
	return nil
}

func (w *watchStream) setInfo(info *store.Info) {
	w.info = info
	w.tenant.Store(w.s.tenants.record(w.call.Name, info))
	if info.Revision > w.feed.currentState().revision {
		w.feed.changed.raise()
	}
}

// create handles a request to create a watcher. revision is the latest known revision.
func (w *watchStream) create(q *pb.WatchCreateRequest, revision int64) error {
	if len(q.Key) == 0 {
		q.Key = []byte{0}
	}
	reason := ""
	switch end := string(q.RangeEnd); {
	case q.StartRevision < 0:
		reason = rpctypes.ErrCompacted.Error()
	case end != "" && end != "\x00" && end <= string(q.Key):
		reason = "mvcc: watcher range is empty"
	case q.WatchId != 0 && w.watchers[q.WatchId] != nil:
		reason = "mvcc: duplicate watch ID provided on the WatchStream"
	default:
		reason = w.reserve(q)
	}
	if reason != "" {
		return w.send(revision, &pb.WatchResponse{WatchId: allWatchers, Created: true, Canceled: true, CancelReason: reason})
	}
	if q.WatchId == 0 {
		for w.watchers[w.nextID] != nil {
			w.nextID++
		}
		q.WatchId = w.nextID
		w.nextID++
	}
	x := &watcher{WatchCreateRequest: q, nextRevision: q.StartRevision, creationRevision: revision}
	if x.nextRevision == 0 {
		x.nextRevision = revision + 1
	}
	w.watchers[q.WatchId] = x
	err := w.send(revision, &pb.WatchResponse{WatchId: q.WatchId, Created: true})
	if err == nil && w.resumesLostHistory(q, revision) {
		// Report a compaction, which makes clients read their keys again.
		return w.cancel(q.WatchId, revision, "the virtual etcd was imported or restored at an earlier revision")
	}
	return err
}

// cancel ends a watcher. If the reason is a compaction, compactedRevision is the oldest revision that can be watched.
func (w *watchStream) cancel(id, compactedRevision int64, reason string) error {
	if w.watchers[id] == nil {
		return nil
	}
	w.release(w.watchers[id])
	delete(w.watchers, id)
	r := &pb.WatchResponse{WatchId: id, Canceled: true, CompactRevision: compactedRevision, CancelReason: reason}
	if compactedRevision != 0 {
		// As in etcd, the header has no revision, so that a client cannot resume from it.
		return w.send(0, r)
	}
	return w.send(w.feed.currentState().revision, r)
}

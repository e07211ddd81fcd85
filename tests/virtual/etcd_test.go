package virtual

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// leaseTTL is the minimum TTL of a lease, in seconds.
const leaseTTL = 2

// TestEtcdWatchesAndLeases has a client write to a virtual etcd while watchers at all nodes follow it. If a stream
// breaks, its watcher resumes at the next node. Each watcher must get every revision exactly once and in order. One
// lease is kept alive and must never expire. The others must expire on time (docs/reference/etcd.md, What is
// different).
func TestEtcdWatchesAndLeases(t *testing.T) {
	forEachFault(t, "etcd:{default}", func(s *scenario) {
		e := &etcd{scenario: s, puts: make(map[int64]string)}
		for i := range nodes {
			e.conns[i] = s.ConnWithTLS(s.Etcd(i), nil)
		}
		e.survivorConn = e.conns[s.survivors()[0]]
		if s.victim != s.follower {
			e.survivorConn = e.conns[s.follower]
		}
		firstRevision := e.put("first", 0 /* lease */)
		var watchers [nodes]*watcher
		for i := range watchers {
			watchers[i] = e.watch(i, firstRevision)
		}

		// The first lease expires before the fault, and the second just after it. The third is granted just before it.
		s.scheduleFault(2500*time.Millisecond + 10*s.delay)
		leases := make(chan lease, 3)
		for n, leadTime := range []time.Duration{2500*time.Millisecond + 10*s.delay, 1900 * time.Millisecond, callInterval + 10*s.delay} {
			s.atOffset(-leadTime, func() { leases <- e.grant(fmt.Sprint("lease", n)) })
		}
		s.atOffset(-time.Second, func() {
			keptLease := e.grant("kept")
			s.every(leaseTTL*time.Second/3, func() { e.keepAlive(keptLease) })
		})
		s.atOffset(-callInterval, func() {
			n := 0
			s.every(2*callInterval, func() { n++; e.put(fmt.Sprint("key", n), 0 /* lease */) })
		})

		s.beginFault()
		e.put("struck", 0 /* lease */)
		resumedAt := time.Now() // the new leader or group has now served its first command
		survivingWatcher := watchers[s.survivors()[0]]
		if s.victim < 0 {
			survivingWatcher = watchers[s.leader]
		}
		// Keep the fault in place until the leases have expired, because a returning leader would extend them.
		for range cap(leases) {
			l := <-leases
			wait.For(s.t, "a lease ends", func() bool { return !survivingWatcher.deletionTime(l.key).IsZero() })
			e.checkExpiryTime(l, survivingWatcher.deletionTime(l.key), resumedAt)
		}
		s.endFault()
		lastRevision := e.put("last", 0 /* lease */)
		for _, w := range watchers {
			wait.WithinPromise(s.t, failoverMax, func() error { return w.checkReached(lastRevision) })
		}
		s.finish()
		for _, w := range watchers {
			e.checkEvents(w, firstRevision, lastRevision)
		}
	})
}

// etcd is a client of the virtual etcd "default". Its calls go to a node that survives the fault, and must not fail.
type etcd struct {
	*scenario
	conns        [nodes]*grpc.ClientConn
	survivorConn *grpc.ClientConn

	// mu guards puts.
	mu sync.Mutex
	// puts maps each revision to the key that it wrote.
	puts map[int64]string
}

// reportIfFailed fails the test if err is not nil, and reports whether it did.
func (e *etcd) reportIfFailed(call string, err error) bool {
	if err != nil {
		e.t.Errorf("%s has failed, %s: %v", call, e.formatFaultOffset(time.Now()), err)
	}
	return err != nil
}

// put writes a key and returns the new revision.
func (e *etcd) put(key string, lease int64) int64 {
	r, err := pb.NewKVClient(e.survivorConn).Put(e.t.Context(), &pb.PutRequest{Key: []byte(key), Lease: lease})
	if e.reportIfFailed("Put", err) {
		return 0
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if other, isTaken := e.puts[r.Header.Revision]; isTaken {
		e.t.Errorf("%s and %s both got revision %d", other, key, r.Header.Revision)
	}
	e.puts[r.Header.Revision] = key
	return r.Header.Revision
}

// lease is an etcd lease with one attached key.
type lease struct {
	id                     int64
	key                    string
	requestedAt, grantedAt time.Time
}

func (e *etcd) grant(key string) lease {
	l := lease{key: key, requestedAt: time.Now()}
	r, err := pb.NewLeaseClient(e.survivorConn).LeaseGrant(e.t.Context(), &pb.LeaseGrantRequest{TTL: leaseTTL})
	if !e.reportIfFailed("LeaseGrant", err) {
		l.id, l.grantedAt = r.ID, time.Now()
		e.put(key, l.id)
	}
	return l
}

func (e *etcd) keepAlive(l lease) {
	ctx, cancel := context.WithCancel(e.t.Context())
	defer cancel()
	stream, err := pb.NewLeaseClient(e.survivorConn).LeaseKeepAlive(ctx)
	if e.reportIfFailed("LeaseKeepAlive", err) {
		return
	}
	stream.Send(&pb.LeaseKeepAliveRequest{ID: l.id}) // Recv reports any error
	if r, err := stream.Recv(); !e.reportIfFailed("LeaseKeepAlive", err) && r.TTL != leaseTTL {
		e.t.Errorf("the lease that is kept alive has ended, %s", e.formatFaultOffset(time.Now()))
	}
}

// checkExpiryTime checks the time at which a watcher saw a lease expire. resumedAt is when the cluster first served a
// command after the fault began.
func (e *etcd) checkExpiryTime(l lease, expiredAt, resumedAt time.Time) {
	const ttl = leaseTTL * time.Second
	earliest, latest := l.requestedAt.Add(ttl), l.grantedAt.Add(ttl)
	if earliest.After(e.faultAt) {
		if e.causesElection { // an election restarts the TTL of every lease
			earliest = e.faultAt.Add(ttl)
		}
		if e.causesElection || e.name == movedShard.name {
			latest = resumedAt.Add(ttl)
		}
	}
	// The docs give no figure for the time from the expiry to the event. Expired leases are removed in the same way as
	// expired hash fields, and then the watcher's node has to read the event.
	latest = latest.Add(sweepMax + 8*e.delay)
	e.t.Logf("%s has ended %v after the earliest and %v before the latest time", l.key, expiredAt.Sub(earliest), latest.Sub(expiredAt))
	if expiredAt.Before(earliest) || expiredAt.After(latest) {
		e.t.Errorf("%s has ended %s, want from %s to %s", l.key, e.formatFaultOffset(expiredAt), e.formatFaultOffset(earliest), e.formatFaultOffset(latest))
	}
}

// watcher watches all keys.
type watcher struct {
	// node is the node that the watcher connects to first.
	node int

	// mu guards the fields below.
	mu        sync.Mutex
	events    []*mvccpb.Event
	deletedAt map[string]time.Time
}

func (e *etcd) watch(node int, nextRevision int64) *watcher {
	w := &watcher{node: node, deletedAt: make(map[string]time.Time)}
	e.clients.Go(func() {
		for current := node; ; current = (current + 1) % nodes {
			err := w.follow(e.ctx, e.conns[current], &nextRevision)
			if e.ctx.Err() != nil {
				return
			}
			if current != e.victim && e.reportIfFailed("Watch", err) {
				return
			}
		}
	})
	return w
}

// follow reads one stream until it fails.
func (w *watcher) follow(ctx context.Context, conn *grpc.ClientConn, nextRevision *int64) error {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return err
	}
	allKeys := &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: *nextRevision}
	stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: allKeys}}) // Recv reports any error
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		w.mu.Lock()
		for _, event := range r.Events {
			w.events = append(w.events, event)
			*nextRevision = event.Kv.ModRevision + 1
			if event.Type == mvccpb.Event_DELETE {
				w.deletedAt[string(event.Kv.Key)] = time.Now()
			}
		}
		w.mu.Unlock()
	}
}

// deletionTime returns when the watcher saw the deletion of key, or the zero time if it has not.
func (w *watcher) deletionTime(key string) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.deletedAt[key]
}

func (w *watcher) checkReached(revision int64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if n := len(w.events); n == 0 || w.events[n-1].Kv.ModRevision < revision {
		return fmt.Errorf("the watcher of n%d has %d events, and lacks revision %d", w.node+1, n, revision)
	}
	return nil
}

// checkEvents checks a watcher's events. It assumes that each revision has one event: an acknowledged put, or the
// expiry of a lease.
func (e *etcd) checkEvents(w *watcher, firstRevision, lastRevision int64) {
	for i, event := range w.events {
		revision, key := firstRevision+int64(i), string(event.Kv.Key)
		putKey, isPut := e.puts[revision]
		hasOtherKey := isPut && key != putKey
		deletesKeptKey := key == "kept" && !isPut
		if event.Kv.ModRevision != revision || isPut != (event.Type == mvccpb.Event_PUT) || hasOtherKey || deletesKeptKey {
			e.t.Fatalf("the watcher of n%d got %v in place of revision %d of %d, which put %q", w.node+1, event, revision, lastRevision, putKey)
		}
	}
}

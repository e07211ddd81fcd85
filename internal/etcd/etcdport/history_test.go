package etcdport

import (
	"encoding/json"
	"fmt"
	"math"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// fakeHistory is the history of a virtual etcd in a fakeCluster. Each read takes a millisecond.
type fakeHistory struct {
	// revisions holds the events of each revision, starting at 0.
	revisions [][]*mvccpb.Event
	// perRead is the number of changes that one read examines.
	perRead int
	reads   int
	// bytes is the total size of the events that were read.
	bytes int
}

// withHistory makes the cluster serve "describe" and "events" from the given history.
func (c *fakeCluster) withHistory(history *fakeHistory) {
	c.intercept = func(op string, request []byte) (reply.Reply, bool) {
		if op != "describe" && op != "events" {
			return reply.Reply{}, false
		}
		time.Sleep(time.Millisecond)
		c.mu.Lock()
		defer c.mu.Unlock()
		args, _ := encode(&store.Info{ID: 1, Revision: int64(len(history.revisions) - 1), Settings: store.Defaults})
		if q := new(store.EventsQuery); op == "events" && json.Unmarshal(request, q) == nil {
			args, _ = encode(history.read(q))
		}
		return reply.Bulk(args[3]), true
	}
}

// read answers a query for events. It ignores the query's Only field.
func (h *fakeHistory) read(q *store.EventsQuery) *store.Events {
	a := &store.Events{ID: 1, Revision: int64(len(h.revisions) - 1), Next: q.From, Skip: q.Skip}
	h.reads++
	for n := 0; n < h.perRead && a.Next <= min(q.Through, a.Revision); n++ {
		if e := h.revisions[a.Next][a.Skip]; store.InRange(q.Key, q.End, e.Kv.Key) {
			if !q.Previous {
				e = &mvccpb.Event{Type: e.Type, Kv: e.Kv}
			}
			a.List = append(a.List, e)
			h.bytes += proto.Size(e)
		}
		a.Skip++
		if int(a.Skip) == len(h.revisions[a.Next]) {
			a.Next = a.Next + 1
			a.Skip = 0
		}
	}
	return a
}

// add adds a revision that changes the keys. oldSize is the size of their previous values.
func (h *fakeHistory) add(oldSize int, keys ...string) {
	var events []*mvccpb.Event
	oldValue := &mvccpb.KeyValue{Value: make([]byte, oldSize)}
	for _, key := range keys {
		events = append(events, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(key),
			ModRevision: int64(len(h.revisions))}, PrevKv: oldValue})
	}
	h.revisions = append(h.revisions, events)
}

type fakeWatchStream = stream[pb.WatchRequest, pb.WatchResponse]

// watchAll opens one stream that creates all the given watchers.
func (c *fakeCluster) watchAll(watchers ...*pb.WatchCreateRequest) *fakeWatchStream {
	s := &fakeWatchStream{ctx: c.callContext(idleGroup, "a"), requests: make(chan *pb.WatchRequest, len(watchers)),
		responses: make(chan *pb.WatchResponse, 5000)}
	for _, q := range watchers {
		s.requests <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}}
	}
	c.start(func() error { return (&watchService{s: c.server}).Watch(s) })
	return s
}

// TestWatchersResumeTogether checks that watchers that catch up share their reads of the history. Each
// watches its own key and starts at a different revision.
func TestWatchersResumeTogether(t *testing.T) {
	const watchers, revisions, perRead = 100, 2000, 50
	for _, perStream := range []int{1, watchers} {
		withPort(t, func(c *fakeCluster) {
			history := &fakeHistory{perRead: perRead}
			for i := range revisions {
				history.add(0 /* oldSize */, fmt.Sprint(i%watchers))
			}
			c.withHistory(history)
			// Watcher i has the key that revisions i, i+watchers and so on change. The factor 37 shuffles the
			// start revisions.
			var streams []*fakeWatchStream
			var batch []*pb.WatchCreateRequest
			for i := range watchers {
				q := &pb.WatchCreateRequest{Key: fmt.Append(nil, i), WatchId: int64(i + 1),
					StartRevision: int64(1 + i*37%watchers*5)}
				batch = append(batch, q)
				if len(batch) == perStream {
					streams = append(streams, c.watchAll(batch...))
					batch = nil
					time.Sleep(100 * time.Microsecond)
				}
			}
			time.Sleep(time.Minute)
			wantNext := make(map[int64]int64)
			for _, s := range streams {
				for len(s.responses) > 0 {
					r := <-s.responses
					i := r.WatchId - 1
					if r.Created {
						for wantNext[i] = i; wantNext[i] < 1+i*37%watchers*5; {
							wantNext[i] += watchers
						}
						continue
					}
					for _, e := range r.Events {
						if e.Kv.ModRevision != wantNext[i] {
							c.Fatalf("watcher %d gets revision %d, want %d", i, e.Kv.ModRevision, wantNext[i])
						}
						wantNext[i] += watchers
					}
					if r.Header.Revision < wantNext[i]-watchers || r.Header.Revision >= wantNext[i] {
						c.Fatalf("watcher %d expects revision %d next, but the header of its response has revision %d", i, wantNext[i], r.Header.Revision)
					}
				}
			}
			for i := range int64(watchers) {
				if wantNext[i] != revisions+i {
					c.Errorf("watcher %d lacks revision %d", i, wantNext[i])
				}
			}
			c.locked(func() {}) // Synchronize with the goroutines that have updated history.
			if history.reads > 4*revisions/perRead {
				c.Errorf("with %d watchers per stream: got %d reads for a history of %d pieces", perStream, history.reads,
					revisions/perRead)
			}
		})
	}
}

// TestEarlierLookupsStarveNone checks that a lookup is served although lookups for earlier revisions keep
// arriving.
func TestEarlierLookupsStarveNone(t *testing.T) {
	queue, lateLookup := &lookups{added: newSignal()}, &lookup{from: 1000}
	queue.add(lateLookup)
	for readNumber := 1; readNumber <= oldestEvery; readNumber++ {
		queue.add(&lookup{from: 1})
		first, _ := queue.gather(readNumber)
		if first == lateLookup {
			return
		}
		queue.remove(func(l *lookup) bool { return l == first })
	}
	t.Error("the lookup still waits")
}

// TestALargeRevisionIsReadOnlyForItsWatchers uses a revision that changes 40 keys, whose old values total 20
// MiB. The values must only be read for watchers that need them.
func TestALargeRevisionIsReadOnlyForItsWatchers(t *testing.T) {
	const keys, size = 40, 512 << 10
	const withPrevious, withoutPrevious, withFragments, withoutFragments = true, false, true, false
	watchAllKeys := func(wantsPrevious, acceptsFragments bool) *pb.WatchCreateRequest {
		return &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: wantsPrevious, Fragment: acceptsFragments}
	}
	watchOneKey := func(key string) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: []byte(key), PrevKv: true} }
	for name, test := range map[string]struct {
		watchers []*pb.WatchCreateRequest
		// limit is the maximum size of a response.
		limit int
		// want counts the events that arrive, and the responses with events that are not a fragment ("whole"). It also
		// has the revision that is reported as compacted, or 0.
		want string
		// readBytesMax limits the total size of the events that are read from the history.
		readBytesMax int
	}{
		"another key": {[]*pb.WatchCreateRequest{watchOneKey("z")}, size, "1 events, 1 whole, compacted 0",
			keys * size / 3},
		"keys on both sides": {[]*pb.WatchCreateRequest{watchOneKey("a"), watchOneKey("z")}, size,
			"1 events, 1 whole, compacted 0", keys * size},
		"no old values": {[]*pb.WatchCreateRequest{watchAllKeys(withoutPrevious, withoutFragments)}, size,
			"40 events, 1 whole, compacted 0", keys * size / 3},
		"fragments": {[]*pb.WatchCreateRequest{watchAllKeys(withPrevious, withFragments)}, size,
			"40 events, 1 whole, compacted 0", math.MaxInt},
		"one response": {[]*pb.WatchCreateRequest{watchAllKeys(withPrevious, withoutFragments)}, 2 * keys * size,
			"40 events, 1 whole, compacted 0", math.MaxInt},
		"too large": {[]*pb.WatchCreateRequest{watchAllKeys(withPrevious, withoutFragments)}, size,
			"0 events, 0 whole, compacted 3", keys * size},
	} {
		withPort(t, func(c *fakeCluster) {
			history := &fakeHistory{perRead: 2}
			history.add(0 /* oldSize */, "-")
			history.add(0 /* oldSize */, "-")
			c.withHistory(history)
			c.server.replyLimit.Store(int64(test.limit))
			s := c.watchAll(test.watchers...)
			time.Sleep(time.Second)
			c.locked(func() {
				var names []string
				for i := range keys {
					names = append(names, fmt.Sprint("k", i))
				}
				history.add(size, names...)
				history.add(0 /* oldSize */, "z")
			})
			c.server.feeds.wake(client.Event{Kind: client.EventReset, Shard: 1})
			time.Sleep(time.Minute)
			events, completeResponses, compacted := 0, 0, int64(0)
			for len(s.responses) > 0 {
				r := <-s.responses
				events = events + len(r.Events)
				compacted = compacted + r.CompactRevision
				if len(r.Events) > 0 && !r.Fragment {
					completeResponses++
				}
			}
			c.locked(func() {}) // Synchronize with the goroutines that have updated history.
			got := fmt.Sprintf("%d events, %d whole, compacted %d", events, completeResponses, compacted)
			if got != test.want || history.bytes > test.readBytesMax {
				c.Errorf("%s: %s, and %d bytes were read; want %s", name, got, history.bytes, test.want)
			}
		})
	}
}

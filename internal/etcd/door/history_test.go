package door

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

// past is the history of an etcd in a stuckCluster. A read takes a millisecond.
type past struct {
	revisions [][]*mvccpb.Event // from revision 0 on
	perRead   int               // changes
	reads     int
	bytes     int // of all events that were read
}

// withPast makes a history the answer to "describe" and "events".
func (c *stuckCluster) withPast(p *past) {
	c.others = func(op string, request []byte) (reply.Reply, bool) {
		if op != "describe" && op != "events" {
			return reply.Reply{}, false
		}
		time.Sleep(time.Millisecond)
		c.mu.Lock()
		defer c.mu.Unlock()
		args, _ := encode(&store.Info{ID: 1, Revision: int64(len(p.revisions) - 1), Settings: store.Defaults})
		if q := new(store.EventsQuery); op == "events" && json.Unmarshal(request, q) == nil {
			args, _ = encode(p.read(q))
		}
		return reply.Bulk(args[3]), true
	}
}

// read ignores Only, as 0.3.0 does.
func (p *past) read(q *store.EventsQuery) *store.Events {
	a := &store.Events{ID: 1, Revision: int64(len(p.revisions) - 1), Next: q.From, Skip: q.Skip}
	p.reads++
	for n := 0; n < p.perRead && a.Next <= min(q.Through, a.Revision); n++ {
		if e := p.revisions[a.Next][a.Skip]; store.InRange(q.Key, q.End, e.Kv.Key) {
			if !q.Previous {
				e = &mvccpb.Event{Type: e.Type, Kv: e.Kv}
			}
			a.List, p.bytes = append(a.List, e), p.bytes+proto.Size(e)
		}
		if a.Skip++; int(a.Skip) == len(p.revisions[a.Next]) {
			a.Next, a.Skip = a.Next+1, 0
		}
	}
	return a
}

// add adds a revision that changes keys, whose values were of a size.
func (p *past) add(before int, keys ...string) {
	var events []*mvccpb.Event
	old := &mvccpb.KeyValue{Value: make([]byte, before)}
	for _, key := range keys {
		events = append(events, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte(key),
			ModRevision: int64(len(p.revisions))}, PrevKv: old})
	}
	p.revisions = append(p.revisions, events)
}

type watchEnd = stream[pb.WatchRequest, pb.WatchResponse]

// watchAll opens a stream with watchers.
func (c *stuckCluster) watchAll(watchers ...*pb.WatchCreateRequest) *watchEnd {
	s := &watchEnd{ctx: c.caller(idleGroup, "a"), requests: make(chan *pb.WatchRequest, len(watchers)),
		responses: make(chan *pb.WatchResponse, 5000)}
	for _, q := range watchers {
		s.requests <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: q}}
	}
	c.start(func() error { return (&watchService{s: c.server}).Watch(s) })
	return s
}

// TestWatchersResumeTogether: each has a key of its own and begins at another revision, one after the other.
func TestWatchersResumeTogether(t *testing.T) {
	const watchers, revisions, perRead = 100, 2000, 50
	for _, perStream := range []int{1, watchers} {
		withPort(t, func(c *stuckCluster) {
			p := &past{perRead: perRead}
			for i := range revisions {
				p.add(0, fmt.Sprint(i%watchers))
			}
			c.withPast(p)
			var streams []*watchEnd
			var next []*pb.WatchCreateRequest
			for i := range watchers {
				q := &pb.WatchCreateRequest{Key: fmt.Append(nil, i), WatchId: int64(i + 1),
					StartRevision: int64(1 + i*37%watchers*5)}
				if next = append(next, q); len(next) == perStream {
					streams, next = append(streams, c.watchAll(next...)), nil
					time.Sleep(100 * time.Microsecond)
				}
			}
			time.Sleep(time.Minute)
			told := make(map[int64]int64)
			for _, s := range streams {
				for len(s.responses) > 0 {
					r := <-s.responses
					i := r.WatchId - 1
					if r.Created {
						for told[i] = i; told[i] < 1+i*37%watchers*5; {
							told[i] += watchers
						}
						continue
					}
					for _, e := range r.Events {
						if e.Kv.ModRevision != told[i] {
							c.Fatalf("watcher %d gets revision %d, want %d", i, e.Kv.ModRevision, told[i])
						}
						told[i] += watchers
					}
					if r.Header.Revision < told[i]-watchers || r.Header.Revision >= told[i] {
						c.Fatalf("watcher %d lacks revision %d, and its header has %d", i, told[i], r.Header.Revision)
					}
				}
			}
			for i := range int64(watchers) {
				if told[i] != revisions+i {
					c.Errorf("watcher %d lacks revision %d", i, told[i])
				}
			}
			if c.change(func() {}); p.reads > 4*revisions/perRead {
				c.Errorf("%d watchers a stream: %d reads of a history of %d pieces", perStream, p.reads,
					revisions/perRead)
			}
		})
	}
}

// TestEarlierLookupsStarveNone: there is always one for an earlier revision.
func TestEarlierLookupsStarveNone(t *testing.T) {
	all, late := &lookups{asked: newSignal()}, &lookup{from: 1000}
	all.add(late)
	for read := 1; read <= oldestEvery; read++ {
		all.add(&lookup{from: 1})
		first, _ := all.gather(read)
		if first == late {
			return
		}
		all.remove(func(l *lookup) bool { return l == first })
	}
	t.Error("the lookup still waits")
}

// TestALargeRevisionIsReadOnlyForItsWatchers: it deletes 40 keys, whose values have 20 MiB together.
func TestALargeRevisionIsReadOnlyForItsWatchers(t *testing.T) {
	const keys, size = 40, 512 << 10
	all := func(previous, fragments bool) *pb.WatchCreateRequest {
		return &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: previous, Fragment: fragments}
	}
	other := func(key string) *pb.WatchCreateRequest { return &pb.WatchCreateRequest{Key: []byte(key), PrevKv: true} }
	for name, test := range map[string]struct {
		watchers []*pb.WatchCreateRequest
		limit    int // of a response
		want     string
		readMax  int
	}{
		"another key": {[]*pb.WatchCreateRequest{other("z")}, size, "1 events, 1 whole, compacted 0",
			keys * size / 3},
		"keys on both sides": {[]*pb.WatchCreateRequest{other("a"), other("z")}, size,
			"1 events, 1 whole, compacted 0", keys * size},
		"no old values": {[]*pb.WatchCreateRequest{all(false, false)}, size, "40 events, 1 whole, compacted 0",
			keys * size / 3},
		"fragments": {[]*pb.WatchCreateRequest{all(true, true)}, size, "40 events, 1 whole, compacted 0",
			math.MaxInt},
		"one response": {[]*pb.WatchCreateRequest{all(true, false)}, 2 * keys * size,
			"40 events, 1 whole, compacted 0", math.MaxInt},
		"too large": {[]*pb.WatchCreateRequest{all(true, false)}, size, "0 events, 0 whole, compacted 3",
			keys * size},
	} {
		withPort(t, func(c *stuckCluster) {
			p := &past{perRead: 2}
			p.add(0, "-")
			p.add(0, "-")
			c.withPast(p)
			c.server.replyLimit = test.limit
			s := c.watchAll(test.watchers...)
			time.Sleep(time.Second)
			c.change(func() {
				var names []string
				for i := range keys {
					names = append(names, fmt.Sprint("k", i))
				}
				p.add(size, names...)
				p.add(0, "z")
			})
			c.server.feeds.wake(client.Event{Kind: client.EventReset, Shard: 1})
			time.Sleep(time.Minute)
			events, whole, compacted := 0, 0, int64(0)
			for len(s.responses) > 0 {
				r := <-s.responses
				events, compacted = events+len(r.Events), compacted+r.CompactRevision
				if len(r.Events) > 0 && !r.Fragment {
					whole++
				}
			}
			c.change(func() {})
			got := fmt.Sprintf("%d events, %d whole, compacted %d", events, whole, compacted)
			if got != test.want || p.bytes > test.readMax {
				c.Errorf("%s: %s, and %d bytes were read; want %s", name, got, p.bytes, test.want)
			}
		})
	}
}

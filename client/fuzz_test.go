package client

import (
	"context"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FuzzAnswers converts arbitrary server responses, with any number of results of any status. The client must return
// either a result or ErrInternal.
func FuzzAnswers(f *testing.F) {
	for _, p := range []*flotillav1.Response{
		{Compared: true, Results: []*flotillav1.Result{{Version: 1, Value: []byte("v"), Existed: true}}},
		{Results: []*flotillav1.Result{{Status: flotillav1.Result_ABSENT}, {Status: flotillav1.Result_CONDITION_FAILED, Version: 2}}},
		{Results: []*flotillav1.Result{{Pairs: []*flotillav1.KeyValue{{Key: []byte("k")}}, Next: []byte("l")}}},
		{Results: []*flotillav1.Result{{Status: 99}}, Outcome: 7},
		{},
	} {
		b, err := proto.Marshal(p)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	ops := []Op{GetOp("a"), PutOp("b", nil), DeleteOp("c"), IncrOp("d", 1)}
	f.Fuzz(func(t *testing.T, b []byte) {
		p := new(flotillav1.Response)
		if proto.Unmarshal(b, p) != nil {
			return
		}
		if r, err := singleResult(answer{response: p}); err == nil {
			_ = statusError("key", r)
			itemOf("key", r)
			if p := pageOf(r, &flotillav1.Scan{Start: []byte("k")}); p.err == nil && p.nextStart != nil && string(p.nextStart) <= "k" {
				t.Fatalf("a scan that began at \"k\" continues at %q, want a greater key", p.nextStart)
			}
		} else if !errors.Is(err, ErrInternal) {
			t.Fatal(err)
		}
		for n := range len(ops) + 1 {
			results, err := opResults(ops[:n], p.GetResults())
			hasWrongCount := err == nil && len(results) != n
			if (err == nil) != (len(p.GetResults()) == n) || hasWrongCount {
				t.Fatalf("%d results of %d operations: %v", len(results), n, err)
			}
		}
	})
}

// FuzzMap decodes arbitrary maps from a server. Each map is either refused or usable for routing.
func FuzzMap(f *testing.F) {
	for _, m := range []*flotillav1.ShardMap{
		{ClusterId: "c", Revision: 1, Shards: make([]*flotillav1.Assignment, 4), Groups: []*flotillav1.Group{{Id: 2, Members: []*flotillav1.GroupMember{{ReplicaId: 1, NodeId: 1}}}}, Nodes: []*flotillav1.Node{{Id: 1, Addr: "a:1", State: "up"}}},
		{Shards: make([]*flotillav1.Assignment, 3)},
		{},
	} {
		for i := range m.Shards {
			m.Shards[i] = &flotillav1.Assignment{Group: 2, Generation: 1}
		}
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		w := new(flotillav1.ShardMap)
		if proto.Unmarshal(b, w) != nil {
			return
		}
		m, err := mapcodec.Decode(w)
		if err != nil {
			return
		}
		if err := shardmap.CheckShards(len(m.Shards)); err != nil {
			t.Fatal(err)
		}
		m.Owner([]byte("key"))
		for i := 1; i < len(m.Groups); i++ {
			if m.Groups[i-1].ID > m.Groups[i].ID {
				t.Fatalf("group %d comes before group %d", m.Groups[i-1].ID, m.Groups[i].ID)
			}
		}
	})
}

// FuzzWatchAnswers feeds arbitrary responses to a watch of two shards. The user must get the events of each shard
// once and in the order of their versions, a shard's current keys only after a reset, and nothing else. Otherwise
// the stream must end with ErrInternal.
func FuzzWatchAnswers(f *testing.F) {
	// The arguments of watchPart are the kind, the shard, After, Version, and the versions of the events.
	for _, p := range []*flotillav1.WatchResponse{
		{Parts: []*flotillav1.WatchPart{watchPart(partBegin, 0, 0, 5), watchPart(partChanges, 0, 5, 7, 6, 7), watchPart(partMoved, 0, 0, 7)}},
		{Parts: []*flotillav1.WatchPart{watchPart(partBegin, 1, 0, 9), watchPart(partState, 1, 0, 9, 3), watchPart(partStateEnd, 1, 0, 9), watchPart(partChanges, 1, 9, 10, 10)}},
		{Parts: []*flotillav1.WatchPart{watchPart(partBegin, 1, 0, 9), watchPart(partChanges, 1, 9, 10, 10), watchPart(partCompacted, 1, 0, 4)}},
		{Parts: []*flotillav1.WatchPart{watchPart(partChanges, 0, 0, 1<<63, 1), watchPart(99, 7, 1, 1)}},
	} {
		b, err := proto.Marshal(p)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	c, err := New(Options{Dialer: &stuckDialer{}, Maps: fixedMap{}})
	if err != nil {
		f.Fatal(err)
	}
	defer c.Close()
	f.Fuzz(func(t *testing.T, b []byte) {
		p := new(flotillav1.WatchResponse)
		if proto.Unmarshal(b, p) != nil || len(p.Parts) > 100 {
			return
		}
		w := &Watcher{client: c, items: make(chan watchItem, 4), returnedShards: make(chan shardReturn, 2), ready: make(chan struct{}), unreadyShards: 2, watchPosition: watchPosition{positions: make(map[shardmap.ShardID]shardPosition)}}
		w.ctx, w.stop = context.WithCancel(t.Context())
		defer w.stop()
		s := &watchStream{watcher: w, group: 2, ctx: w.ctx, stop: w.stop, shards: map[shardmap.ShardID]*watchShard{
			0: {id: 0},
			1: {id: 1, start: flotillav1.WatchFrom_STATE},
		}}
		eventsByShard := make(map[int]shardEvents)
		for _, part := range p.GetParts() {
			if err := s.handlePart(Target{}, part); err != nil {
				if !errors.Is(err, ErrInternal) {
					t.Fatalf("%v: %v", part, err)
				}
				return
			}
			for len(w.items) > 0 {
				for _, e := range (<-w.items).events {
					if e.Shard != int(part.GetShard()) {
						t.Fatalf("%v produced an event for shard %d", part, e.Shard)
					}
					eventsByShard[e.Shard] = eventsByShard[e.Shard].record(t, &e)
				}
			}
		}
	})
}

// shardEvents tracks the events that the user of a watch has received for one shard.
type shardEvents struct {
	version uint64
	// inReset is true between a reset and its EventComplete, while the current keys are delivered.
	inReset bool
}

func (h shardEvents) record(t *testing.T, e *Event) shardEvents {
	switch {
	case e.Kind == EventReset && !h.inReset:
		// The version may go back here, because the group may have been recovered.
		return shardEvents{version: e.Version, inReset: true}
	case e.Kind == EventComplete && h.inReset && e.Version == h.version:
		return shardEvents{version: h.version}
	case h.inReset && e.Kind != EventReset && e.Kind != EventComplete:
		return h
	case !h.inReset && e.Version > h.version:
		return shardEvents{version: e.Version}
	}
	t.Fatalf("got %v of version %d after version %d (during a reset: %t)", e.Kind, e.Version, h.version, h.inReset)
	return h
}

// FuzzReplies converts arbitrary replies to a command. Each conversion must return a value or an error.
func FuzzReplies(f *testing.F) {
	entry := reply.Array(reply.Text("1-0"), reply.Bulks([][]byte{[]byte("field"), nil, []byte("odd")}))
	for _, r := range []reply.Reply{
		reply.Int(7), reply.Double(0.5), reply.Null(), reply.NullArray(), reply.Error("ERR"), reply.Bulks([][]byte{nil, {}}),
		reply.Array(entry, reply.Array()), reply.PairMap(reply.Text("key"), reply.Array(entry)), reply.Array(reply.Text("0-0"), reply.Array(entry)),
		reply.Pairs(reply.Text("ann"), reply.Double(3), reply.Text("bob")),
	} {
		f.Add(r.Append(nil))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := replyOf(&flotillav1.Result{Value: b})
		if err != nil {
			var commandErr *CommandError
			if !errors.Is(err, ErrInternal) && !errors.As(err, &commandErr) {
				t.Fatal(err)
			}
			return
		}
		_, listErr := r.List()
		_, err = r.Bytes()
		isNull := errors.Is(err, ErrNotFound) && errors.Is(listErr, ErrNotFound)
		isAmbiguous := !isNull && (err == nil) == (listErr == nil)
		if r.IsNull() != isNull || isAmbiguous {
			t.Fatalf("Bytes returned the error %v and List %v; want ErrNotFound from both for null, and otherwise exactly one error", err, listErr)
		}
		_, _ = r.Int()
		_, _ = r.Float()
		_, _ = r.Strings()
		_, _ = fieldsOf(r)
		_, _ = poppedElement(r)
		_, _ = scoredMembers(r)
		_, _ = entriesOf(r)
		_, _ = firstStreamEntries(r)
		_, _ = claimResultOf(r)
	})
}

package watches

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// newSource returns a replica with one shard, and a function that commits a value of some size.
func newSource(t *testing.T) (source Source, put func(bytes int)) {
	const group raft.GroupID = 7
	replica := statestore.OpenModel(statestore.NewModel(), nil).Replica(raft.ReplicaKey{Group: group, Replica: 1})
	m := machine.New(group)
	if _, err := m.Reload(replica); err != nil {
		t.Fatal(err)
	}
	var index raft.Index
	commit := func(c machine.Command) {
		t.Helper()
		index++
		b := replica.NewBatch()
		if err := m.Apply(b, machine.Entry{Index: index, Term: 1, Stamp: 1, Commands: [][]byte{machine.EncodeCommand(c)}}, make([]any, 1)); err != nil {
			t.Fatal(err)
		}
		m.Finish(b)
		b.SetApplied(index, 1, raft.Membership{})
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
		m.Committed(index)
	}
	commit(&machine.Birth{Generation: 1, Shards: []shardmap.ShardID{0}})
	source = Source{Group: group, Replica: replica, History: &m.History, Moment: new(atomic.Int64), Clock: time.Now, Counts: new(Counts)}
	source.Intents = func(raft.Index) []*machine.Intent { return nil }
	return source, func(bytes int) {
		commit(&machine.Write{Ops: []machine.Op{{Kind: machine.OpPut, Key: []byte("k"), Value: make([]byte, bytes)}}})
	}
}

// TestAGapInTheHistoryIsReported checks that a missing change is reported as an error.
func TestAGapInTheHistoryIsReported(t *testing.T) {
	source, put := newSource(t)
	var lastResponse *flotillav1.WatchResponse
	q := &flotillav1.WatchRequest{Shards: []*flotillav1.WatchFrom{{Start: flotillav1.WatchFrom_NOW}}}
	w, refusal := New(q, shardmap.Sharding{Shards: 1}, source, func(r *flotillav1.WatchResponse) error { lastResponse = r; return nil })
	if refusal != nil {
		t.Fatal(refusal)
	}
	put(0)
	if _, hasEnded, err := w.Report(t.Context()); hasEnded || err != nil || lastResponse.GetCode() != flotillav1.Code_OK {
		t.Fatalf("the watch sent %v (ended: %v, error: %v), want OK and an open watch", lastResponse, hasEnded, err)
	}
	put(0)
	w.cursors[0].version-- // Pretend that the history has lost a change.
	if _, hasEnded, err := w.Report(t.Context()); !hasEnded || err != nil || lastResponse.GetCode() != flotillav1.Code_INTERNAL {
		t.Errorf("after a gap the watch sent %v (ended: %v, error: %v), want it to end with INTERNAL", lastResponse, hasEnded, err)
	}
}

func TestANewWatchSkipsTheHistory(t *testing.T) {
	source, put := newSource(t)
	put(PieceBytes)
	put(PieceBytes)
	for _, start := range []flotillav1.WatchFrom_Start{flotillav1.WatchFrom_NOW, flotillav1.WatchFrom_STATE, flotillav1.WatchFrom_AFTER} {
		q := &flotillav1.WatchRequest{Shards: []*flotillav1.WatchFrom{{Start: start}}}
		w, _ := New(q, shardmap.Sharding{Shards: 1}, source, func(*flotillav1.WatchResponse) error { return nil })
		if hasMore, _, err := w.Report(t.Context()); err != nil || hasMore != (start == flotillav1.WatchFrom_AFTER) {
			t.Errorf("for a watch from %v, Report returned hasMore = %v and the error %v; want more only if it resumes after a version", start, hasMore, err)
		}
	}
	if NewWaker(source.History).Wake() {
		t.Error("a new waker reads old events")
	}
}

// TestTheLagOfAWatchThatStaysBehind writes and reports one event per second, three events behind. The reported lag must
// stay at three seconds.
func TestTheLagOfAWatchThatStaysBehind(t *testing.T) {
	const eventsBehind = 3
	source, put := newSource(t)
	now := time.Now()
	source.Clock = func() time.Time { return now }
	var lags []uint32
	w, _ := New(&flotillav1.WatchRequest{Shards: []*flotillav1.WatchFrom{{Start: flotillav1.WatchFrom_AFTER}}}, shardmap.Sharding{Shards: 1}, source,
		func(r *flotillav1.WatchResponse) error {
			if !r.Unfinished {
				lags = append(lags, r.LagMs)
			}
			return nil
		})
	for i := range 20 {
		now = now.Add(time.Second)
		put(PieceBytes)
		if i < eventsBehind {
			continue
		}
		if hasMore, _, err := w.Report(t.Context()); !hasMore || err != nil {
			t.Fatalf("Report returned hasMore = %v and the error %v, want true and nil", hasMore, err)
		}
	}
	if want := slices.Repeat([]uint32{eventsBehind * 1000}, 4); !slices.Equal(lags, want) {
		t.Errorf("the lags are %v ms, want %v", lags, want)
	}
}

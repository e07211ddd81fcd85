package watches

import (
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestAGapOfTheHistoryIsTold checks that a missing change is reported as an error.
func TestAGapOfTheHistoryIsTold(t *testing.T) {
	const group raft.GroupID = 7
	replica := statestore.OpenModel(statestore.NewModel(), nil).Replica(raft.ReplicaKey{Group: group, Replica: 1})
	m := machine.New(group)
	if _, err := m.Restored(replica); err != nil {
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
	put := &machine.Write{Ops: []machine.Op{{Kind: machine.OpPut, Key: []byte("k")}}}
	commit(&machine.Birth{Generation: 1, Shards: []shardmap.ShardID{0}})
	source := Source{Group: group, Replica: replica, History: &m.History, Moment: new(atomic.Int64), Clock: time.Now, Counts: new(Counts)}
	source.Intents = func(raft.Index) []*machine.Intent { return nil }
	var last *flotillav1.WatchResponse
	q := &flotillav1.WatchRequest{Shards: []*flotillav1.WatchFrom{{Start: flotillav1.WatchFrom_NOW}}}
	w, refused := New(q, 1, source, func(r *flotillav1.WatchResponse) error { last = r; return nil })
	if refused != nil {
		t.Fatal(refused)
	}
	commit(put)
	if _, ended, err := w.Report(t.Context()); ended || err != nil || last.GetCode() != flotillav1.Code_OK {
		t.Fatalf("the watch says %v, ended %v: %v", last, ended, err)
	}
	commit(put)
	w.cursors[0].version-- // as if the history had lost a change
	if _, ended, err := w.Report(t.Context()); !ended || err != nil || last.GetCode() != flotillav1.Code_INTERNAL {
		t.Errorf("the watch says %v, ended %v: %v", last, ended, err)
	}
}

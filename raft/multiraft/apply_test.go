package multiraft

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// When a snapshot replaces the state, the queue must drop the entries that the snapshot covers, including its last one,
// and keep the entries after it.
func TestASnapshotDropsTheQueuedEntriesThatItCovers(t *testing.T) {
	var q applyQueue
	q.init(1 /* applied */)
	q.push([]raft.Entry{{Index: 2}, {Index: 3}, {Index: 4}})
	if !q.start() {
		t.Fatal("start returned false after a push")
	}
	q.pause()
	q.skipTo(3)
	if i := q.appliedIndex(); i != 3 {
		t.Errorf("after a snapshot at 3 the applied index is %d, want 3", i)
	}
	if batch := q.nextBatch(1 << 20); batch != nil {
		t.Errorf("a paused queue returned %+v", batch)
	}
	if !q.resume() {
		t.Fatal("resume returned false although an entry is left")
	}
	if batch := q.nextBatch(1 << 20); len(batch) != 1 || batch[0].Index != 4 {
		t.Errorf("after a snapshot at 3 the queue returned %+v, want entry 4", batch)
	}
}

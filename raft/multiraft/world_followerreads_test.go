package multiraft

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// TestAPromptReadDoesNotWaitForAReplicaThatIsBehind checks that a lagging replica refuses a Prompt read, while an
// ordinary follower read waits.
func TestAPromptReadDoesNotWaitForAReplicaThatIsBehind(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	follower := 1 + w.leader(2)%3
	prompt := ReadOptions{Follower: true, Prompt: true}
	if _, err := w.read(follower, 2, prompt); err != nil {
		t.Fatalf("a replica that is up to date refused a Prompt read: %v", err)
	}
	r, _ := w.nodes[follower].host.find(2)
	r.apply.pause()
	for i := range promptLag + 2 {
		w.mustPropose(2, fmt.Sprint(i))
	}
	if _, err := w.read(follower, 2, prompt); !errors.Is(err, ErrNotLeader) {
		t.Errorf("a lagging replica returned %v, want ErrNotLeader", err)
	}
	answered := false
	w.nodes[follower].host.ReadIndex(2, ReadOptions{Follower: true}, func(raft.Index, error) { answered = true })
	w.run(50 * time.Millisecond)
	if answered {
		t.Error("a read that may wait was answered by a replica that is behind")
	}
	if r.apply.resume() {
		w.nodes[follower].host.appliers.schedule(r)
	}
	w.until("the other read is answered", func() bool { return answered })
}

// TestReadsOfAFollowerShareAReadIndexRequest checks that reads that arrive while a read index request is in flight
// share the next request. If a request is lost, they wait only briefly.
func TestReadsOfAFollowerShareAReadIndexRequest(t *testing.T) {
	w := newWorld(t, 3, nil)
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "a")
	follower := 1 + w.leader(2)%3
	host := w.nodes[follower].host
	r, _ := host.find(2)
	answered := 0
	startRead := func() {
		host.ReadIndex(2, ReadOptions{Follower: true}, func(_ raft.Index, err error) {
			if err == nil {
				answered++
			}
		})
		host.RunOnce()
	}
	before := r.indexRequests.nextID
	for range 10 {
		startRead()
	}
	w.until("all are answered", func() bool { return answered == 10 })
	if requests := r.indexRequests.nextID - before; requests != 2 {
		t.Errorf("ten reads needed %d requests, want 2", requests)
	}
	w.step()
	startRead()
	w.inFlight = nil // Drop the request.
	startRead()
	start := w.now
	w.until("the read that followed the lost request is answered", func() bool { return answered > 10 })
	if took := w.now.Sub(start); took > 5*indexRequestWait {
		t.Errorf("the read after a lost request took %v", took)
	}
}

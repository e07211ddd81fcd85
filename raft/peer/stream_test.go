package peer

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// These are the positions of the two followers among the peers. The first has
// the whole log, and the second needs a snapshot.
const (
	upToDatePeer = 1
	laggingPeer  = 2
)

// newLeaderWithLaggard returns the leader of three peers, just after it has sent a snapshot to the lagging follower.
func newLeaderWithLaggard(t *testing.T) *replica {
	t.Helper()
	rp, err := openReplica(3 /* peers */, 0 /* me */, func(int) int { return 0 }, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	for rp.core.Role() != raft.Leader {
		rp.tick()
		for _, r := range runAndCollectRequests(rp) {
			if v := r.RequestVote; v != nil {
				deliverReply(rp, upToDatePeer, Answer{Term: r.Term, RequestVote: &RequestVoteReply{PreVote: v.PreVote, Granted: true}})
			}
		}
	}
	for _, command := range []string{"a", "b", "c"} {
		if _, ok := rp.start([]byte(command)); !ok {
			t.Fatal("the leader refused a command")
		}
	}
	runAndCollectRequests(rp)
	deliverReply(rp, upToDatePeer, Answer{Term: 1, AppendEntries: &AppendEntriesReply{Success: true, MatchIndex: 4}})
	runAndCollectRequests(rp)
	if !rp.compact(3, []byte("abc")) {
		t.Fatal("the snapshot was refused")
	}
	runAndCollectRequests(rp)
	if n := ticksUntilSnapshot(rp, 10*heartbeatTicks); n < 0 {
		t.Fatalf("no snapshot was sent to a follower without a log: %+v", rp.core.Status())
	}
	return rp
}

// deliverReply delivers a follower's reply to the leader.
func deliverReply(rp *replica, from int, a Answer) {
	rp.handleResult(from, &DeliverArgs{}, &DeliverReply{Answers: []Answer{a}}, true /* ok */)
}

// runAndCollectRequests runs all turns and collects the requests to the lagging follower and
// the vote requests to the other follower.
func runAndCollectRequests(rp *replica) (list []Request) {
	for rp.hasWork() {
		t := rp.turn()
		for _, o := range t.requests {
			if o.to == laggingPeer || o.request.RequestVote != nil {
				list = append(list, o.request)
			}
		}
		if t.save {
			rp.reportSaved(&t)
		}
		for _, d := range t.deliveries {
			rp.core.Applied(d.through)
		}
	}
	return list
}

// ticksUntilSnapshot ticks the leader until it sends a snapshot, and returns
// the number of ticks. Meanwhile the lagging follower replies to every
// heartbeat as a peer with an empty log would. The result is -1 if no snapshot
// is sent within the limit.
func ticksUntilSnapshot(rp *replica, limit int) int {
	for n := range limit {
		rp.tick()
		for _, r := range runAndCollectRequests(rp) {
			if r.InstallSnapshot != nil {
				return n
			}
			if a := r.AppendEntries; a != nil {
				deliverReply(rp, laggingPeer, Answer{Term: r.Term, AppendEntries: &AppendEntriesReply{Success: a.PrevLogIndex == 0, RejectedPrev: a.PrevLogIndex, ConflictIndex: 1}})
			}
		}
	}
	return -1
}

// A snapshot whose call hangs is sent again after a second. The interval then doubles up to eight seconds, because the
// network may just be slow.
func TestSnapshotThatHangsIsSentAgain(t *testing.T) {
	rp := newLeaderWithLaggard(t)
	for _, factor := range []int{1, 2, 4, 8, 8} {
		n := ticksUntilSnapshot(rp, 10*snapshotTicks)
		if want := factor * snapshotTicks; n < want-1 || n > want+heartbeatTicks {
			t.Fatalf("the snapshot was sent again after %d ticks, want %d", n, want)
		}
	}
}

// A snapshot whose call failed is sent again when the next heartbeat gets a reply,
// and not before.
func TestSnapshotThatIsLostIsSentAgain(t *testing.T) {
	rp := newLeaderWithLaggard(t)
	lostCall := &DeliverArgs{To: laggingPeer, Requests: []Request{{InstallSnapshot: &InstallSnapshot{LastIncludedIndex: 4}}}}
	rp.handleResult(laggingPeer, lostCall, &DeliverReply{}, false /* ok */)
	for range heartbeatTicks {
		rp.tick()
		for _, r := range runAndCollectRequests(rp) {
			if r.InstallSnapshot != nil {
				t.Fatal("the snapshot was sent again to a silent follower")
			}
		}
	}
	if n := ticksUntilSnapshot(rp, snapshotTicks/2); n < 0 {
		t.Fatal("the snapshot was not sent again although the follower answers")
	}
}

// An installed snapshot is not sent again. Entries follow it.
func TestAnInstalledSnapshotIsNotSentAgain(t *testing.T) {
	rp := newLeaderWithLaggard(t)
	installedCall := &DeliverArgs{To: laggingPeer, Requests: []Request{{InstallSnapshot: &InstallSnapshot{LastIncludedIndex: 4}}}}
	rp.handleResult(laggingPeer, installedCall, &DeliverReply{Installed: true}, true /* ok */)
	for _, r := range runAndCollectRequests(rp) {
		if r.InstallSnapshot != nil {
			t.Error("an installed snapshot was sent again")
		}
	}
	if _, ok := rp.start([]byte("d")); !ok {
		t.Fatal("the leader refused a command")
	}
	requests := runAndCollectRequests(rp)
	if len(requests) != 1 || requests[0].AppendEntries == nil || requests[0].AppendEntries.PrevLogIndex != 4 || len(requests[0].AppendEntries.Entries) != 1 {
		t.Errorf("after a snapshot at 4 the follower gets %+v, want only the entry after it", requests)
	}
}

// If the reader of applyCh has stopped, snapshots do not make the queue grow.
func TestSnapshotsDoNotGrowAnUnreadApplyQueue(t *testing.T) {
	a := newApplier(make(chan ApplyMsg), make(chan struct{}), func(raft.Index) {})
	for n := 1; n <= 10; n++ {
		a.push(delivery{entries: make([]raft.Entry, 5), through: raft.Index(10 * n)})
		a.push(delivery{snapshot: &snapshot{index: raft.Index(10*n + 1)}, through: raft.Index(10*n + 1)})
	}
	if d, ok := a.pop(); !ok || d.snapshot == nil || d.through != 101 {
		t.Errorf("the first delivery is %+v, want the last snapshot", d)
	}
	if d, ok := a.pop(); ok {
		t.Errorf("the delivery after the last snapshot is %+v, want none", d)
	}
}

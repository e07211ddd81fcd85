package routing

import (
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/localread"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// localBench has a router that runs on node 2, and knows that node 1 leads group 2.
func localBench(t *testing.T) *bench {
	b := newBench(t)
	b.submit(get(0))
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectSuccess()
	b.r.options.Self = func() raft.NodeID { return 2 }
	return b
}

// largeRead returns a read that does not fit a frame.
func largeRead(shard shardmap.ShardID) *flotillav1.Request {
	return &flotillav1.Request{Ops: slices.Repeat(get(shard).Ops, frame.OpsMax+1)}
}

// startManyReads starts so many reads that the next one goes to the local replica, whatever its size.
func (b *bench) startManyReads() {
	b.t.Helper()
	for range localReadsDefault - 1 {
		b.submit(largeRead(0))
		if b.takeRequest(1).Nearby {
			b.t.Fatal("a read at the leader is marked Nearby")
		}
	}
}

func TestReadsThatWaitTogetherGoToTheLocalReplica(t *testing.T) {
	b := localBench(t)
	b.startManyReads()
	b.submit(largeRead(0))
	localRead := b.takeRequest(2)
	if !localRead.Nearby {
		t.Fatal("the read at the local replica is not marked Nearby")
	}
	b.answer(localRead, flotillav1.Code_OK)
	b.expectSuccess()
	b.submit(put(0))
	write := b.takeRequest(1)
	b.submit(get(0))
	// Reads go to the leader while a write to the group is in flight.
	b.takeRequest(1)
	b.answer(write, flotillav1.Code_OK)
	b.expectSuccess()
	// Shard 1 is in a group without other reads, whose preferred leader is node 2.
	b.submit(get(1))
	b.takeRequest(2)
	q := get(0)
	q.Consistency = flotillav1.Consistency_LEASE
	b.submit(q)
	b.takeRequest(1)
}

func TestASmallReadIsLocalAtOnceButWaitsOnlyBriefly(t *testing.T) {
	b := localBench(t)
	m := testMap(11)
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.submit(get(0))
	if !b.takeRequest(2).Nearby {
		t.Fatal("the read at the local replica is not marked Nearby")
	}
	began := b.now
	b.advanceTime()
	b.takeRequest(1)
	if waited := b.now.Sub(began); waited != localread.ShortTimeout {
		t.Errorf("the read went to the leader after %v, want %v", waited, localread.ShortTimeout)
	}
}

// TestALocalReadDoesNotConfirmTheLeader runs the router on the leader's node. The response to a local read must not
// count as proof that this node still leads, because its replica also responds if it has lost the leadership.
func TestALocalReadDoesNotConfirmTheLeader(t *testing.T) {
	b := localBench(t)
	b.r.options.Self = func() raft.NodeID { return 1 }
	b.startManyReads()
	b.submit(get(0))
	read := b.takeRequest(1)
	b.now = b.now.Add(1)
	b.answer(read, flotillav1.Code_OK)
	b.expectSuccess()
	if confirmed := b.r.routes.group(2).answeredAt.Equal(b.now); !read.Nearby || confirmed {
		t.Errorf("the read has Nearby %t, want true; its answer counts as the leader's: %t, want false", read.Nearby, confirmed)
	}
}

// TestAFailedLocalReadGoesToTheLeader checks that a read goes to the leader at once if the local replica fails it.
// Later reads go to the leader too, for a while.
func TestAFailedLocalReadGoesToTheLeader(t *testing.T) {
	for name, injectFailure := range map[string]func(*bench, *flotillav1.Request){
		"it names the leader":    func(b *bench, q *flotillav1.Request) { b.answer(q, flotillav1.Code_NOT_LEADER, leaderIs(1)) },
		"it knows no leader":     func(b *bench, q *flotillav1.Request) { b.answer(q, flotillav1.Code_NOT_LEADER) },
		"it is gone":             func(b *bench, q *flotillav1.Request) { b.answer(q, flotillav1.Code_UNAVAILABLE) },
		"it has too much to do":  func(b *bench, q *flotillav1.Request) { b.answer(q, flotillav1.Code_BUSY) },
		"it says nothing":        func(b *bench, _ *flotillav1.Request) { b.advanceTime() },
		"the connection is lost": func(b *bench, _ *flotillav1.Request) { b.do(func() { b.r.LinkDown(b.now, addrOf(2), nil, nil) }) },
	} {
		t.Run(name, func(t *testing.T) {
			b := localBench(t)
			b.startManyReads()
			b.submit(get(0))
			began := b.now
			injectFailure(b, b.takeRequest(2))
			if waited := b.now.Sub(began); waited > localread.Timeout {
				t.Errorf("the read went to the leader only after %v", waited)
			}
			if retry := b.takeRequest(1); retry.Nearby {
				t.Error("the read at the leader is marked Nearby")
			}
			b.submit(get(0))
			b.takeRequest(1)
			b.now = b.now.Add(localread.PauseMin)
			b.submit(get(0))
			b.takeRequest(2)
		})
	}
}

// TestALocalReadWaitsForTheWriteBeforeIt checks that a lane also orders local reads.
func TestALocalReadWaitsForTheWriteBeforeIt(t *testing.T) {
	b := localBench(t)
	b.startManyReads()
	lane := new(Lane)
	b.submitIn(lane, put(0))
	write := b.takeRequest(1)
	b.submitIn(lane, get(0))
	b.expectQuiet()
	b.answer(write, flotillav1.Code_OK)
	b.expectSuccess()
	b.takeRequest(2)
}

// TestCommandsThatAFollowerCannotRun checks that commands go to the leader if a follower refuses them because they use
// keys of other groups.
func TestCommandsThatAFollowerCannotRun(t *testing.T) {
	b := newBench(t)
	run := &flotillav1.Run{Args: [][]byte{[]byte("eval_ro"), []byte("return 1"), []byte("1"), keyIn(0)}, Keys: []uint32{3}, Reads: true}
	q := &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: run}}}, Follower: true}
	b.submit(q)
	b.answer(b.takeRequest(2), flotillav1.Code_NOT_LEADER, leaderIs(1))
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectSuccess()
}

package routing

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// command returns a Redis command with one key in each shard.
func command(isReadOnly bool, shards ...shardmap.ShardID) *flotillav1.Request {
	run := &flotillav1.Run{Args: [][]byte{[]byte("del")}, Reads: isReadOnly}
	for i, s := range shards {
		run.Args, run.Keys = append(run.Args, keyIn(s)), append(run.Keys, uint32(1+i))
	}
	return &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Run{Run: run}}}}
}

// TestCommandsOnTheSameKeysHaveOneHome checks that the router remembers when a group redirects a command to a group
// with a higher ID. For a while, writes with the same first key go there directly, if they use several groups anyway.
func TestCommandsOnTheSameKeysHaveOneHome(t *testing.T) {
	b := wideBench(t)
	expectShard := func(q *flotillav1.Request, want shardmap.ShardID) *flotillav1.Request {
		t.Helper()
		b.submit(q)
		request := b.takeRequest(1)
		if request.Shard != uint64(want) {
			t.Fatalf("the command went to shard %d, want %d", request.Shard, want)
		}
		return request
	}
	complete := func(q *flotillav1.Request) { b.answer(q, flotillav1.Code_OK); b.expectSuccess() }
	b.answer(expectShard(command(false /* isReadOnly */, 0, 1), 1), flotillav1.Code_ELSEWHERE, func(p *flotillav1.Response) { p.Parts = []*flotillav1.TxnAnswer{{Shard: 3}} })
	retry := b.takeRequest(1)
	if retry.Shard != 3 {
		t.Fatalf("the command was sent again to shard %d, want 3", retry.Shard)
	}
	complete(retry)
	complete(expectShard(command(false /* isReadOnly */, 0, 2), 3))
	// This command has another first key.
	complete(expectShard(command(false /* isReadOnly */, 1, 0), 1))
	complete(expectShard(command(false /* isReadOnly */, 0), 0))
	complete(expectShard(command(true /* isReadOnly */, 0, 1), 1))
	b.now = b.now.Add(time.Minute)
	complete(expectShard(command(false /* isReadOnly */, 0, 1), 1))
}

func TestRivalsShareTheHighestHome(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	send := func(what string, want uint64, shards ...shardmap.ShardID) *flotillav1.Request {
		t.Helper()
		b.submit(command(false /* isReadOnly */, shards...))
		q := b.takeRequest(1)
		if q.Shard != want {
			t.Fatalf("%s went to shard %d, want %d", what, q.Shard, want)
		}
		return q
	}
	complete := func(q *flotillav1.Request) { b.answer(q, flotillav1.Code_OK); b.expectSuccess() }
	first := send("the first command", 3, 3, 0)
	complete(send("a command on other keys", 2, 1, 2))
	rival := send("a rival", 3, 1, 0)
	complete(first)
	complete(send("the rival of a rival", 3, 2, 1))
	b.r.routes.group(b.r.routes.owner(3)).forgetLeader()
	complete(send("a rival whose home has no leader", 2, 2, 0))
	complete(rival)
	complete(send("a command without a rival", 1, 1, 0))
	if len(b.r.homes.rivals) != 0 {
		t.Errorf("%d keys are left after all calls", len(b.r.homes.rivals))
	}

	b.answer(send("a command that will be refused", 2, 2, 0), flotillav1.Code_BUSY)
	send("a rival of a refused command", 1, 1, 0)
}

package node

import (
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestExpiredFieldsAreSwept: nobody reads the hashes, and their fields go, also if their shard moves or its leader stops first.
func TestExpiredFieldsAreSwept(t *testing.T) {
	t.Parallel()
	const shard = 5
	nodes, ctx := levelled(t), t.Context()
	owner := func() raft.GroupID { return nodes[0].ctrl.Maps().Current().Shards[shard].Group }
	eventually(t, "the group has the level", func() bool {
		return !slices.ContainsFunc(nodes, func(n *Node) bool { return n.kv.GroupLevel(owner()) < protocol.Level3 })
	})
	c := clientOf(t, nodes[0])
	whole, part := "{"+keyIn(shard, 16)+"}whole", "{"+keyIn(shard, 16)+"}part"
	do := func(db int, name string, args ...any) {
		t.Helper()
		if _, err := c.Database(db).Do(ctx, name, args...); err != nil {
			t.Fatal(err)
		}
	}
	// stored reads the record of a key, which is not a read of its fields.
	stored := func(key string) *flotillav1.Result {
		answer := make(chan *flotillav1.Response, 1)
		get := &flotillav1.Op{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key), NoValue: true}}}
		c.Submit(&flotillav1.Request{Shard: shard, Ops: []*flotillav1.Op{get}, TimeoutMs: 5000}, func(r *flotillav1.Response, _ error) { answer <- r })
		if results := (<-answer).GetResults(); len(results) == 1 {
			return results[0]
		}
		return nil
	}
	expireDuring := func(what string, ms int, happen func()) {
		t.Helper()
		do(0, "hset", part, "stays", 1)
		do(0, "hsetex", part, "px", ms, "fields", 1, "goes", 1)
		do(0, "hsetex", whole, "px", ms, "fields", 2, "a", 1, "b", 1)
		do(3, "hsetex", whole, "px", ms, "fields", 1, "a", 1)
		happen()
		eventually(t, "fields are swept "+what, func() bool {
			const largeHash = 0x41 // without the flag for fields that expire
			return stored(part).GetType() == largeHash && stored(whole).GetStatus() == flotillav1.Result_ABSENT &&
				stored(string(keyname.In(3, []byte(whole)))).GetStatus() == flotillav1.Result_ABSENT
		})
		if got, err := c.Hash(part).Len(ctx); got != 1 || err != nil {
			t.Fatalf("%s the hash has %d fields: %v", what, got, err)
		}
	}
	expireDuring("in an idle group", 100, func() {})
	expireDuring("after a move", 1000, func() {
		order, err := nodes[1].ctrl.MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: shard, ToGroup: uint64(owner())%4 + 2})
		if err != nil {
			t.Fatal(err)
		}
		if m := waitMove(t, nodes[1], order.MoveId); m.Phase != "done" {
			t.Fatalf("the move ended as %+v", m)
		}
	})
	expireDuring("after the leader has stopped", 500, func() {
		leader := -1
		eventually(t, "the group has a leader", func() bool {
			leader = slices.IndexFunc(nodes, func(n *Node) bool {
				l, _, ok := n.host.Load().Leader(owner())
				self, _ := n.ctrl.Identity()
				return ok && l.Node == self.Node
			})
			return leader >= 0
		})
		c = clientOf(t, nodes[(leader+1)%len(nodes)])
		stop(t, nodes[leader])
	})
}

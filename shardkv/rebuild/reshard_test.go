package rebuild

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// An update is cancelled. The next one reports its changes, whether the source has named them or not.
func TestAReshardedCopyFollowsItsSource(t *testing.T) {
	for _, isNamed := range []bool{true, false} {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		to, h := shardmap.Sharding{Shards: 8, Hash: shardmap.Slots}, newGroupLog(0)
		h.add(&machine.RaiseLevel{Level: protocol.Level4})
		write := func(ops ...machine.Op) { h.add(&machine.Write{Ops: ops}) }
		want := make(map[string]string)
		for i := range 20 {
			write(put(fmt.Sprint(i, "-key"), "old"))
			want[fmt.Sprint(i, "-key")] = "old"
		}
		c := New(statestore.OpenModel(statestore.NewModel(), nil), 0, shardkv.Limits{})
		mark, next := emptySnapshot(t)
		must(c.Install(2, mark, next))
		advance := func() Changes {
			c.Advance(h.now)
			_, err := c.Apply(2, h.entries)
			must(err)
			changes, err := c.Changes(1)
			must(err)
			return changes
		}
		advance()
		r, err := c.Reshard(t.Context(), to)
		must(err)

		write(put("1-key", "new"), put("added", "new"), machine.Op{Kind: machine.OpDelete, Key: []byte("2-key")})
		want["1-key"], want["added"] = "new", "new"
		delete(want, "2-key")
		changes := advance()
		if !isNamed {
			changes = Changes{Whole: map[shardmap.ShardID]bool{0: true}}
		}
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := r.Update(cancelled, changes); !errors.Is(err, context.Canceled) {
			t.Fatalf("a cancelled update returned %v", err)
		}
		changes, err = r.Update(t.Context(), advance())
		must(err)
		for _, key := range []string{"1-key", "2-key", "added"} {
			shard := to.Shard([]byte(key))
			if _, isListed := changes.Names[shard][key]; !isListed && !changes.Whole[shard] {
				t.Errorf("the changes %v lack %s in shard %d", changes, key, shard)
			}
		}
		got := make(map[string]string)
		for shard := range shardmap.ShardID(to.Shards) {
			must(r.Contents().Records(shard, 0 /* timeMs */, false /* visitPages */, func(record Record) error {
				if to.Shard(record.Name) == shard {
					got[string(record.Name)] = string(record.Value)
				}
				return nil
			}))
		}
		if !maps.Equal(got, want) {
			t.Errorf("the copy has %v, want %v", got, want)
		}
	}
}

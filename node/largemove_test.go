//go:build long

package node

import (
	"bytes"
	"fmt"
	"testing"
)

// TestLongALargeShardMoves moves a shard to another group and back. The shard has so many
// pages that its verification takes several commits.
func TestLongALargeShardMoves(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		const shard, values = 5, 80
		value := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 256<<10) }
		key := func(i int) string { return fmt.Sprintf("{%s}%d", keyIn(shard, 16), i) }
		c, ctx := nodes[0].client(), t.Context()
		for i := range values {
			if _, err := c.Put(ctx, key(i), value(i)); err != nil {
				t.Fatal(err)
			}
		}
		_, firstGroup := cl.Locate(key(0))
		// The groups are numbered from 2 to 5, so the first target is another group.
		for _, group := range []uint64{firstGroup%4 + 2, firstGroup} {
			if m := cl.MoveShard(shard, group); m.BytesTotal < values*256<<10 {
				t.Fatalf("the move ended as %+v, want it to have copied all values", m)
			}
			for i := range values {
				if got, err := c.Get(ctx, key(i)); err != nil || !bytes.Equal(got.Value, value(i)) {
					t.Fatalf("value %d has %d bytes (%v), want the written value", i, len(got.Value), err)
				}
			}
		}
	})
}

//go:build long

package virtual

import (
	"encoding/hex"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// The pause is longer than a copy may make no progress.
func TestLongHeldCopiesDoNotStall(t *testing.T) { testPause(t, 80*time.Second) }

// The source of a held move records the name of each changed key, so long names soon fill its backlog.
func TestLongAHeldMoveIsGivenUpAndOrderedAgain(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newSlowCopies(t, nodes)
		to := c.Map().Shards[1].Group
		c.give(moveShard(0, to))
		wait.For(t, "the move has begun", func() bool { return len(c.copied()) > 0 })
		c.give(pauseMoves(0))
		time.Sleep(2 * time.Second)
		first := c.Status().Moves[0].Id
		isHeld := func() bool {
			return slices.ContainsFunc(c.Status().Moves, func(m *v1.Move) bool { return m.Id == first })
		}
		kv, random, name := c.Client(0), rand.NewChaCha8([32]byte{1}), make([]byte, 16<<10)
		sharding := cluster.ShardingOf(c.Map())
		for written := 0; isHeld(); time.Sleep(5 * time.Second) {
			if written > 128<<20 {
				t.Fatalf("the move is still held after changes of %d bytes", written)
			}
			for end := written + 8<<20; written < end; {
				random.Read(name)
				if key := hex.EncodeToString(name); sharding.Shard([]byte(key)) == 0 {
					if _, err := kv.Put(t.Context(), key, nil); err != nil {
						t.Fatal(err)
					}
					written += len(key)
				}
			}
		}
		c.SetSetting("copy-rate", "default")
		c.give(resumeMoves())
		wait.For(t, "the shard has moved", func() bool { return c.Map().Shards[0].Group == to })
		c.Settle()
	})
}

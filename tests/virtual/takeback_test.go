package virtual

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// Three nodes join, and are drained as soon as a shard has moved. Only the shards that have left move again.
func TestAGrowthThatIsTakenBackMovesOnlyWhatHasMoved(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		e := newElasticCluster(t, c, 64 /* shards */, 400 /* keys */, 20_000 /* valueBytes */)
		c.SetSetting("copy-rate", "256KiB")
		before := c.Map()
		// countMoves returns the number of finished moves, and how many of them led into a new group.
		countMoves := func() (moves, outward int) {
			response, err := c.ClusterClient(0).ListMoves(t.Context(), &v1.ListMovesRequest{Brief: true})
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range response.Moves {
				if m.Verified {
					moves++
				}
				if m.Verified && m.To > before.Groups[len(before.Groups)-1].Id {
					outward++
				}
			}
			return moves, outward
		}
		e.growTo(6)
		wait.For(t, "a shard has moved", func() bool {
			moves, _ := countMoves()
			return moves > 0
		})
		e.drainTo(3)
		wait.Within(t, 10*time.Minute, func() error {
			time.Sleep(time.Second)
			if groups := len(c.Map().Groups); groups != len(before.Groups) {
				return fmt.Errorf("there are %d groups, want %d", groups, len(before.Groups))
			}
			return c.CheckSettled()
		})
		moves, outward := countMoves()
		t.Logf("%d shards had left, and there were %d moves in all", outward, moves)
		// The growth plans about 21 moves, and those that run when the nodes are drained may still end.
		if moves > 2*outward || outward > 16 {
			t.Error("want at most 16 shards that leave, and two moves for each")
		}
		e.checkValues()
	})
}

// The setting replicas goes from 3 to 5 and back. The copies end long before they would be complete, and replace nobody.
func TestFewerReplicasEndNeedlessCopies(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := slowCopies{nodes, t}
		c.Bootstrap(5, cluster.Shape{Shards: 2, Groups: 2})
		c.SetSetting("copy-rate", fmt.Sprint(slowRate))
		kv, random := c.Client(0), rand.NewChaCha8([32]byte{})
		for i := range 256 {
			value := make([]byte, 32<<10)
			random.Read(value)
			if _, err := kv.Put(t.Context(), fmt.Sprint("key", i), value); err != nil {
				t.Fatal(err)
			}
		}
		replicas := func() map[uint64]string {
			byGroup := make(map[uint64]string)
			for _, g := range c.Map().Groups[1:] {
				for _, m := range g.Members {
					byGroup[g.Id] += fmt.Sprintf("%d@%d ", m.ReplicaId, m.NodeId)
				}
			}
			return byGroup
		}
		before := replicas()
		c.SetSetting("replicas", "5")
		wait.For(t, "four copies run", func() bool {
			return len(c.copied()) > 0 && !slices.ContainsFunc(c.Map().Groups, func(g *v1.Group) bool { return len(g.Members) < 5 })
		})
		c.SetSetting("replicas", "3")
		// Each copy would take a minute.
		wait.Within(t, 10*time.Second, func() error {
			if now := replicas(); !maps.Equal(now, before) {
				return fmt.Errorf("the replicas are %v, want %v", now, before)
			}
			return nil
		})
	})
}

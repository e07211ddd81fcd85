package virtual

import (
	"fmt"
	"strings"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// heldMove is a cluster in which a pause holds the move of a shard. That shard has more keys in database 0 than a move
// can record in one clear, and one key in database 1.
type heldMove struct {
	slowCopies
	redis     *conn
	shard, to uint64
}

// holdMove holds a move during its first copy.
func holdMove(t *testing.T, nodes *nodetest.Cluster) heldMove {
	c := heldMove{slowCopies: slowCopies{nodes, t}, redis: connTo(nodes, 0)}
	t.Cleanup(c.redis.close)
	c.SetSetting("balancing", "off")
	c.SetSetting("copy-rate", fmt.Sprint(slowRate))
	c.do("SELECT", 1)
	c.do("SET", "{a}other", "v")
	c.do("SELECT", 0)
	c.fill()
	shard, from := c.Locate("{a}")
	c.shard = shard
	// The groups are 2 and 3, so this is the other one.
	c.to = 2 + 3 - from
	c.give(moveShard(c.shard, c.to))
	c.waitForPhase("importing")
	c.give(pauseMoves(0))
	time.Sleep(2 * time.Second)
	return c
}

func (c heldMove) fill() {
	for batch := range 12 {
		args := []any{"MSET"}
		for i := range 1000 {
			args = append(args, fmt.Sprint("{a}", batch, "/", i), strings.Repeat("v", 50))
		}
		c.do(args...)
	}
}

func (c heldMove) waitForPhase(phase string) {
	wait.For(c.t, "the move is "+phase, func() bool { return strings.Contains(fmt.Sprint(c.copied()), phase) })
}

func (c heldMove) do(args ...any) string {
	c.t.Helper()
	reply, err := c.redis.do(args...)
	if err != nil {
		c.t.Fatalf("%v: %v", args[0], err)
	}
	return fmt.Sprint(reply)
}

// finish ends the pause, and checks that the order is carried out.
func (c heldMove) finish() {
	c.SetSetting("copy-rate", "default")
	c.give(resumeMoves())
	wait.For(c.t, "the shard has moved", func() bool { return c.Map().Shards[c.shard].Group == c.to })
	c.Settle()
}

func TestAClearEndsAHeldMoveAndKeepsItsOrder(t *testing.T) {
	for name, clearKeys := range map[string]func(heldMove){
		"FLUSHDB": func(c heldMove) { c.do("FLUSHDB") },
		"prefix": func(c heldMove) {
			_, err := c.Client().Clear(c.t.Context(), client.Prefix("{a}"))
			mustSucceed(c.t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
				nodes.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 2})
				c := holdMove(t, nodes)
				clearKeys(c)
				wait.For(t, "the target has dropped its copy", func() bool { return len(c.copied()) == 0 })
				c.finish()
				cleared := c.do("DBSIZE")
				c.do("SELECT", 1)
				if other := c.do("DBSIZE"); cleared != "0" || other != "1" {
					t.Errorf("the databases have %s and %s keys, want 0 and 1", cleared, other)
				}
			})
		})
	}
}

// A restore, a standby and an import need groups without keys.
func TestAHeldMoveKeepsNoKeysOfAnEmptiedCluster(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		nodes.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 2})
		c := holdMove(t, nodes)
		c.do("FLUSHALL")
		loader, m, err := backup.NewCloser(t.Context(), "backup", backupNodes{nodes})
		mustSucceed(t, err)
		wait.WithinPromise(t, 10*time.Second, func() error {
			_, err := loader.StepAll(t.Context(), m, v1.CloseRequest_CHECK)
			return err
		})
		c.finish()
	})
}

package virtual

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const copiedValueBytes = 32 << 10

// fillTag writes values that do not compress to the shard of a tag.
func fillTag(t *testing.T, c *nodetest.Cluster, tag string, size int) {
	kv := c.Client(0)
	for i := range size / copiedValueBytes {
		mustSucceed(t, errorOnly(kv.Put(t.Context(), fmt.Sprintf("%s%04d", tag, i), incompressible(copiedValueBytes))))
	}
}

// tagsOfOneGroup returns tags of different shards of group 2.
func tagsOfOneGroup(c *nodetest.Cluster, count int) []string {
	m, tags := c.Map(), make(map[uint64]string)
	for i := 0; len(tags) < count; i++ {
		tag := fmt.Sprintf("{%d}", i)
		if shard := cluster.ShardingOf(m).Shard([]byte(tag)); m.Shards[shard].Group == 2 {
			tags[uint64(shard)] = tag
		}
	}
	return slices.Sorted(maps.Values(tags))
}

// beginMoveOf orders a shard from one of the groups 2 and 3 to the other.
func beginMoveOf(t *testing.T, c *nodetest.Cluster, key string) (id uint64) {
	shard, group := c.Locate(key)
	r, err := c.ClusterClient(0).MoveShard(t.Context(), &v1.MoveShardRequest{Shard: shard, ToGroup: 2 + 3 - group})
	mustSucceed(t, err)
	return r.MoveId
}

func phaseOfMove(t *testing.T, c *nodetest.Cluster, id uint64) string {
	r, err := c.ClusterClient(0).ListMoves(t.Context(), new(v1.ListMovesRequest))
	mustSucceed(t, err)
	return r.Moves[slices.IndexFunc(r.Moves, func(m *v1.Move) bool { return m.Id == id })].Phase
}

func drainOrder(node uint64) order {
	return changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_DrainNode{DrainNode: node}})
}

// startFastWrites sends 7 MB a second. The function command returns the n-th command without its value.
func startFastWrites(t *testing.T, c *nodetest.Cluster, command func(n int) []any) (stop func()) {
	conn := redis.NewClient(&redis.Options{Addr: c.RESP(0), Dialer: c.Dial, ReadTimeout: time.Minute,
		MaintNotificationsConfig: goredis.NoMaintenanceNotifications()})
	// Pages of zeros would not be stored.
	value, n := bytes.Repeat([]byte("v"), 350_000), 0
	stopCallers := startCallers(t, 1, func(int) error {
		defer sleepUntil(time.Now().Add(time.Second / 20))
		n++
		return conn.Do(t.Context(), append(command(n), value)...).Err()
	})
	return func() {
		stopCallers()
		conn.Close()
	}
}

// TestAFirstCopyEndsWhateverClientsWrite moves a small shard at the lowest rate, while a larger one uses that rate up.
// Between two pages of the larger one, clients add more than one page can skip.
func TestAFirstCopyEndsWhateverClientsWrite(t *testing.T) {
	for name, command := range map[string]func(tag string, n int) []any{
		"appended keys":   func(tag string, n int) []any { return []any{"SET", fmt.Sprintf("%slog%06d", tag, n)} },
		"scattered keys":  func(tag string, n int) []any { return []any{"SET", fmt.Sprintf("%s%04d-%d", tag, rand.N(12), n)} },
		"overwrites":      func(tag string, n int) []any { return []any{"SET", fmt.Sprintf("%s%04d", tag, n%100)} },
		"a growing list":  func(tag string, _ int) []any { return []any{"RPUSH", tag + "list"} },
		"growing strings": func(tag string, n int) []any { return []any{"APPEND", fmt.Sprint(tag, "string", n/100)} },
	} {
		t.Run(name, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
				c.SetSetting("balancing", "off")
				c.SetSetting("copy-rate", "64KiB")
				tags := tagsOfOneGroup(c, 2)
				fillTag(t, c, tags[0], 12*copiedValueBytes)
				fillTag(t, c, tags[1], 4<<20)
				large := beginMoveOf(t, c, tags[1])
				wait.For(t, "the large shard has its first page", func() bool { return len(slowCopies{c, t}.copied()) == 1 })
				small := beginMoveOf(t, c, tags[0])
				wait.For(t, "the small shard has its first page", func() bool { return len(slowCopies{c, t}.copied()) == 2 })
				if phase := phaseOfMove(t, c, small); phase != "importing" {
					t.Fatalf("the small shard is %s before the first write", phase)
				}
				defer startFastWrites(t, c, func(n int) []any { return command(tags[0], n) })()
				// The small shard has two pages, and each waits for one of the large shard at most.
				for began := time.Now(); phaseOfMove(t, c, small) != "done"; time.Sleep(time.Second / 4) {
					if time.Since(began) > 20*time.Second {
						t.Fatalf("the move is still %s", phaseOfMove(t, c, small))
					}
				}
				if phase := phaseOfMove(t, c, large); phase != "importing" {
					t.Errorf("the large shard is %s, so it has exceeded the rate", phase)
				}
			})
		})
	}
}

func TestANewReplicaIsCompletedWhileClientsAppend(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(2, cluster.Shape{Shards: 1, Groups: 1, Replicas: 1})
		c.SetSetting("balancing", "off")
		c.SetSetting("copy-rate", "64KiB")
		fillTag(t, c, "{tag}", 3<<19)
		members := func() []*v1.GroupMember { return c.Map().Groups[1].Members }
		drained := members()[0].NodeId
		slowCopies{c, t}.give(drainOrder(drained))
		wait.For(t, "the snapshot has begun", func() bool { return len(slowCopies{c, t}.copied()) > 0 })
		defer startFastWrites(t, c, func(n int) []any { return []any{"SET", fmt.Sprintf("log%06d", n)} })()
		for began := time.Now(); len(members()) > 1 || members()[0].NodeId == drained; time.Sleep(time.Second / 4) {
			if time.Since(began) > 40*time.Second {
				t.Fatalf("the group still has the members %v", members())
			}
		}
	})
}

// withBusyShard runs a test on four nodes that have clients, and a shard of 8 MiB.
func withBusyShard(t *testing.T, test func(c slowCopies, tag string)) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const tag = "{tag}"
		c.Bootstrap(4, cluster.Shape{Shards: 2, Groups: 2})
		c.SetSetting("balancing", "off")
		fillTag(t, c, tag, 8<<20)
		kv := c.Client(0)
		defer startCallers(t, 1, func(int) error {
			time.Sleep(time.Second / 4)
			return errorOnly(kv.Put(t.Context(), tag, nil))
		})()
		test(slowCopies{c, t}, tag)
	})
}

// setEverywhere changes a setting, and lets the new shard map reach all nodes.
func (c slowCopies) setEverywhere(name, value string) {
	c.SetSetting(name, value)
	time.Sleep(2 * time.Second)
}

// drainReplicaOf drains a node that has a replica of a key's group.
func (c slowCopies) drainReplicaOf(key string) {
	_, group := c.Locate(key)
	c.give(drainOrder(c.Map().Groups[group-1].Members[0].NodeId))
}

// At 256 MiB a second, no step of these copies has a reason to pause.
func TestCopyMinRateHurriesOnlyCopies(t *testing.T) {
	withBusyShard(t, func(c slowCopies, tag string) {
		move := func() { c.MoveShardOf(tag) }
		for _, step := range []struct {
			minRate  string
			isSlowed bool
		}{{"1MiB", true}, {"256MiB", false}, {"off", true}} {
			c.setEverywhere("copy-min-rate", step.minRate)
			if seconds := pausesDuring(c.Cluster, move); (seconds > 0) != step.isSlowed {
				c.t.Errorf("with copy-min-rate %s, a move pauses for %v s", step.minRate, seconds)
			}
		}
		c.setEverywhere("copy-min-rate", "256MiB")
		repo, err := repository.Create(c.t.Context(), c.t.TempDir(), repository.Options{})
		mustSucceed(c.t, err)
		defer repo.Close()
		if pausesDuring(c.Cluster, func() {
			mustSucceed(c.t, errorOnly(backup.Create(c.t.Context(), backupNodes{c.Cluster}, repo, backup.Options{})))
		}) == 0 {
			c.t.Error("a backup no longer pauses for clients")
		}
		if seconds := pausesDuring(c.Cluster, func() {
			c.drainReplicaOf(tag)
			c.Settle()
		}); seconds > 0 {
			c.t.Errorf("a new replica pauses for %v s", seconds)
		}
	})
}

func TestCopyMinRateAppliesToRunningCopiesWithinTheirLimits(t *testing.T) {
	withBusyShard(t, func(c slowCopies, tag string) {
		c.setEverywhere("copy-rate", fmt.Sprint(slowRate))
		beginMoveOf(c.t, c.Cluster, tag)
		wait.For(c.t, "the move has begun", func() bool { return len(c.copied()) == 1 })
		c.drainReplicaOf(tag)
		wait.For(c.t, "the snapshot has begun", func() bool { return len(c.copied()) == 2 })
		c.setEverywhere("copy-min-rate", "256MiB")
		c.give(pauseMoves(time.Hour))
		time.Sleep(2 * time.Second)
		held := c.copied()
		if len(held) != 2 || slices.Max(slices.Collect(maps.Values(held))) > 3<<20 {
			c.t.Fatalf("the copies have %v, which is more than copy-rate allows", held)
		}
		c.setEverywhere("copy-rate", "default")
		held = c.copied() // A piece that has waited for the old rate may have arrived.
		time.Sleep(2 * time.Second)
		if got := c.copied(); len(got) != 2 || !maps.Equal(got, held) {
			c.t.Fatalf("during a pause, the copies have gone from %v to %v", held, got)
		}
		if seconds := pausesDuring(c.Cluster, func() {
			c.give(resumeMoves())
			c.Settle()
		}); seconds > 0 {
			c.t.Errorf("the rest of the copies pauses for %v s", seconds)
		}
	})
}

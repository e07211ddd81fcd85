//go:build process && long

package process

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/verify"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// logsCutAfter is how long after a write the nodes have flushed it and cut their logs. A new replica then needs a snapshot.
const logsCutAfter = 20 * time.Second

// coldCluster has two groups with one shard each. Its rows are small, so about 50 of them share a block.
type coldCluster struct {
	*processes.Cluster
	t    *testing.T
	rows rows
	// spots are the numbers of three rows of the same group. They are in different blocks.
	spots []int
	group uint64
}

// newColdCluster returns three nodes that have all rows in their tables, and none in their caches.
func newColdCluster(t *testing.T) *coldCluster {
	c := &coldCluster{Cluster: processes.Found(t, 3, cluster.Shape{Shards: 2, Groups: 2}), t: t, rows: rows{count: 4000, seed: 1}}
	c.Set("verify-every", "off")
	c.Set("balancing", "off")
	c.rows.load(t, c.RESP(0))
	for _, row := range []int{1000, 2000, 3000} {
		for shardmap.Shard([]byte(rowKey(row)), 2) != 0 {
			row++
		}
		c.spots = append(c.spots, row)
	}
	_, c.group = c.Locate(rowKey(c.spots[0]))
	sameReplicas(t, c.Cluster) // All nodes have applied the rows.
	for i := range c.Nodes {
		c.Stop(i)
		c.Start(i)
		c.Settle()
	}
	return c
}

// flip damages another row on each of the nodes.
func (c *coldCluster) flip(nodes ...int) {
	for _, i := range nodes {
		bitrot.Flip(c.t, c.Nodes[i].DataDir, []byte(c.rows.value(c.spots[i])))
	}
}

// read reads the spots through each Redis port, and from followers. No read may fail.
func (c *coldCluster) read() {
	c.t.Helper()
	kv := c.Client(c.Running()...)
	defer kv.Close()
	for _, i := range c.Running() {
		port := c.Redis(i)
		for _, row := range c.spots {
			if value, err := port.Get(c.t.Context(), rowKey(row)).Result(); value != c.rows.value(row) {
				c.t.Fatalf("GET %s at %s: %.20q, %v", rowKey(row), c.Nodes[i].Name, value, err)
			}
			if item, err := kv.Get(c.t.Context(), rowKey(row), client.Follower()); string(item.Value) != c.rows.value(row) {
				c.t.Fatalf("a follower read of %s: %.20q, %v", rowKey(row), item.Value, err)
			}
		}
	}
}

// modify changes a row and changes it back. Each replica has to read the row to apply that.
func (c *coldCluster) modify(kv *client.Client, row int) {
	if size, err := kv.Append(c.t.Context(), rowKey(row), []byte("+")); size != rowBytes+1 {
		c.t.Errorf("after an append, %s has %d bytes: %v", rowKey(row), size, err)
		return
	}
	if _, err := kv.Put(c.t.Context(), rowKey(row), []byte(c.rows.value(row))); err != nil {
		c.t.Errorf("put %s: %v", rowKey(row), err)
	}
}

// waitRepaired repeats meet until each of the nodes has found damage and repaired it.
func (c *coldCluster) waitRepaired(meet func(), nodes ...int) {
	c.t.Helper()
	began := time.Now()
	for _, i := range nodes {
		wait.For(c.t, "a repair on "+c.Nodes[i].Name, func() bool {
			meet()
			return c.Process(i).Printed("damaged replica has been repaired")
		})
	}
	c.t.Logf("repaired after %v", time.Since(began).Round(time.Millisecond))
}

// checkWhole requires that no damage is left, and that all rows have their values.
func (c *coldCluster) checkWhole() {
	c.t.Helper()
	c.Settle()
	c.Must("verify")
	c.rows.check(c.t, c.RESP(c.Running()[0]))
}

// whileCounting increments counters of all groups through some nodes while do runs. Each increment must succeed and
// take effect once.
func whileCounting(t *testing.T, c *processes.Cluster, nodes []int, do func()) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	for _, i := range nodes {
		port, keys := c.Redis(i), keyInEachGroup(c, fmt.Sprint("counter-", i))
		finish := load(ctx, port, keys)
		defer func() {
			stop()
			longest, total := judge(t, port, finish())
			t.Logf("%s: %d increments, longest gap %v", c.Nodes[i].Name, total, longest.Round(time.Millisecond))
		}()
		waitCounter(t, port, keys[0], 10)
	}
	defer stop()
	do()
}

func keyInEachGroup(c *processes.Cluster, prefix string) (keys []string) {
	shards, seen := c.Map().Shards, make(map[uint64]bool)
	for _, key := range numbered(prefix, 100) {
		if group := shards[shardmap.Shard([]byte(key), len(shards))].Group; !seen[group] {
			seen[group] = true
			keys = append(keys, key)
		}
	}
	return keys
}

// TestRepairOfDataThatNobodyReads leaves it to the background check, or to flotilla verify, to find a flipped bit.
func TestRepairOfDataThatNobodyReads(t *testing.T) {
	c := newColdCluster(t)
	leader := c.Leader(c.group)
	first, second := (leader+1)%3, (leader+2)%3
	whileCounting(t, c.Cluster, c.Running(), func() {
		c.flip(first)
		c.verifyFindsDamage()
		c.waitRepaired(func() {}, first)
		c.flip(second)
		c.Set("verify-every", "5s")
		c.waitRepaired(func() {}, second)
	})
	c.checkWhole()
}

func (c *coldCluster) verifyFindsDamage() {
	c.t.Helper()
	stdout, stderr, code := c.Run("verify")
	c.t.Log(stdout, stderr)
	if code != 1 {
		c.t.Errorf("flotilla verify exits with %d, want 1", code)
	}
}

// TestRepairOfDataThatClientsUse flips a bit on one, two or all nodes, each in another row. No request may fail.
func TestRepairOfDataThatClientsUse(t *testing.T) {
	for _, damaged := range []struct {
		name        string
		afterLeader []int
	}{{"follower", []int{1}}, {"leader", []int{0}}, {"two", []int{0, 1}}, {"all", []int{0, 1, 2}}} {
		for _, use := range []string{"read", "modify"} {
			if damaged.name == "all" && use == "modify" {
				continue // See TestRepairWhenWritesMeetDamageEverywhere.
			}
			t.Run(damaged.name+"-"+use, func(t *testing.T) {
				c := newColdCluster(t)
				leader := c.Leader(c.group)
				var victims []int
				for _, after := range damaged.afterLeader {
					victims = append(victims, (leader+after)%3)
				}
				whileCounting(t, c.Cluster, c.Running(), func() {
					c.flip(victims...)
					if use == "modify" {
						kv := c.Client()
						for _, row := range c.spots {
							c.modify(kv, row)
						}
					}
					c.waitRepaired(c.read, victims...)
				})
				c.checkWhole()
			})
		}
	}
}

// TestRepairWhenWritesMeetDamageEverywhere appends to a damaged row of each replica, before any check has found the
// damage. If the replicas halt at different entries, they cannot repair each other. Then flotilla verify must name the
// loss, and the other group must keep serving.
func TestRepairWhenWritesMeetDamageEverywhere(t *testing.T) {
	for name, writes := range map[string]int{"one-write": 1, "three-writes": 3} {
		t.Run(name, func(t *testing.T) {
			c := newColdCluster(t)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			port, keys := c.Redis(0), keyInEachGroup(c.Cluster, "counter")
			finish := load(ctx, port, keys)
			waitCounter(t, port, keys[0], 10)
			c.flip(0, 1, 2)
			for _, row := range c.spots[:writes] {
				t.Log(port.Append(t.Context(), rowKey(row), ""))
			}
			stop()
			for _, w := range finish() {
				t.Logf("%s: %d increments, %d failures", w.key, w.acked, w.failed)
			}
			var result verify.Result
			stdout, stderr, _ := c.Run("verify", "--wait", "1m", "-o", "json")
			if err := json.Unmarshal([]byte(stdout), &result); err != nil {
				t.Fatal(err, stderr)
			}
			t.Logf("%s; lost: %+v", result.Summary(), result.Lost)
			if result.Whole {
				c.checkWhole()
				return
			}
			if writes == 1 || len(result.Lost) != 1 || !strings.Contains(result.Lost[0].Reason, "have stopped") {
				t.Errorf("flotilla verify prints %s", stdout)
			}
			for _, key := range keyInEachGroup(c.Cluster, "other") {
				if _, group := c.Locate(key); group == c.group {
					continue
				}
				for i := range c.Nodes {
					if err := c.Redis(i).Incr(t.Context(), key).Err(); err != nil {
						t.Errorf("the undamaged group at %s: %v", c.Nodes[i].Name, err)
					}
				}
			}
		})
	}
}

// TestRepairWhileANodeIsReplaced flips a bit on each node, and loses one node. Two rows then have one good copy each.
func TestRepairWhileANodeIsReplaced(t *testing.T) {
	c := newColdCluster(t)
	c.flip(0, 1, 2)
	c.Kill(2)
	c.Settle()
	whileCounting(t, c.Cluster, c.Running(), func() {
		c.Must("node", "remove", "n3")
		c.Start(c.Add())
		c.WaitReady(3)
		waitReplaced(t, c.Cluster, 2, func() {})
		c.waitRepaired(c.read, 0, 1)
	})
	c.checkWhole()
}

// TestRepairOfAWrongValue gives the leader a wrong value with right checksums. It must not spread.
func TestRepairOfAWrongValue(t *testing.T) {
	for name, meet := range map[string]func(*coldCluster){
		"verify": (*coldCluster).verifyFindsDamage,
		"move":   func(c *coldCluster) { c.MoveShardOf(rowKey(c.spots[0])) },
	} {
		t.Run(name, func(t *testing.T) {
			c := newColdCluster(t)
			c.Stop(0)
			bitrot.Edit(t, c.Nodes[0].DataDir, c.group, bitrot.Replacing(c.rows.value(c.spots[0]), "wrong"))
			c.Start(0)
			c.Settle()
			c.Must("group", "transfer-leader", fmt.Sprint(c.group), "n1")
			wait.For(t, "n1 leads", func() bool { return c.Leader(c.group) == 0 })
			whileCounting(t, c.Cluster, c.Running(), func() {
				meet(c)
				c.waitRepaired(func() {}, 0)
			})
			c.checkWhole()
		})
	}
}

// TestRepairAfterASecondDeath loses two of five nodes, one after the other. The first one is never removed.
func TestRepairAfterASecondDeath(t *testing.T) {
	c := processes.Found(t, 5, cluster.Shape{Shards: 8, Groups: 4})
	c.Set("replace-after", "5s")
	r := rows{count: 1000, seed: 1}
	r.load(t, c.RESP(0))
	whileCounting(t, c, []int{0}, func() {
		for _, victim := range []int{4, 3} {
			c.Kill(victim)
			waitReplaced(t, c, victim, func() {})
		}
	})
	r.check(t, c.RESP(1))
}

// TestRepairLeavesNodesReady loses or drains one of four nodes, while copies are slow.
func TestRepairLeavesNodesReady(t *testing.T) {
	for name, leave := range map[string]func(*processes.Cluster){
		"lost":    func(c *processes.Cluster) { c.Stop(3) },
		"drained": func(c *processes.Cluster) { c.Must("node", "drain", "n4") },
	} {
		t.Run(name, func(t *testing.T) {
			c := processes.Found(t, 4, cluster.Shape{Shards: 8, Groups: 4})
			r := rows{count: 16_000, seed: 1}
			r.load(t, c.RESP(0))
			c.Set("replace-after", "5s")
			c.Set("copy-rate", "64KiB")
			pause(t.Context(), logsCutAfter)
			c.Settle()
			const looks = 50
			copying := 0
			whileCounting(t, c, []int{0}, func() {
				leave(c)
				waitReplaced(t, c, 3, func() {
					if !slices.ContainsFunc(dataMembers(c.Map()), (*flotillav1.GroupMember).GetLearner) {
						return
					}
					if copying++; copying == looks {
						c.Set("copy-rate", "default")
					}
					for i := range 3 {
						if status, body := c.Get(i, "/readyz"); status != http.StatusOK {
							t.Fatalf("/readyz of %s answers %d: %s", c.Nodes[i].Name, status, body)
						}
					}
				})
			})
			if copying < looks {
				t.Errorf("the copies were over after %d looks at /readyz, want %d", copying, looks)
			}
			r.check(t, c.RESP(1))
		})
	}
}

// waitReplaced repeats meanwhile until each data group has three voters, of which none is on the given node.
func waitReplaced(t *testing.T, c *processes.Cluster, node int, meanwhile func()) {
	t.Helper()
	wait.For(t, "the replacement of "+c.Nodes[node].Name, func() bool {
		meanwhile()
		m := c.Map()
		members := dataMembers(m)
		return len(members) == 3*(len(m.Groups)-1) && !slices.ContainsFunc(members, func(member *flotillav1.GroupMember) bool {
			return member.Learner || slices.ContainsFunc(m.Nodes, func(n *flotillav1.Node) bool {
				return n.Id == member.NodeId && n.Name == c.Nodes[node].Name
			})
		})
	})
}

// dataMembers lists the replicas of all groups but the config group.
func dataMembers(m *flotillav1.ShardMap) (members []*flotillav1.GroupMember) {
	for _, g := range m.Groups[1:] {
		members = append(members, g.Members...)
	}
	return members
}

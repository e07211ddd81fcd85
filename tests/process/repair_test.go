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

// logTruncationDelay is the time after a write by which the nodes have flushed it and truncated their logs. A new replica
// then needs a snapshot.
const logTruncationDelay = 20 * time.Second

// coldCluster has two groups with one shard each. Its rows are small, so about 50 of them share a table block.
type coldCluster struct {
	*processes.Cluster
	t    *testing.T
	rows rows
	// targets holds the numbers of three rows to damage. They are in the same group, but in different blocks.
	targets []int
	group   uint64
}

// newColdCluster returns three nodes that have all rows in their tables, and none in their caches.
func newColdCluster(t *testing.T) *coldCluster {
	c := &coldCluster{Cluster: processes.Bootstrap(t, 3, cluster.Shape{Shards: 2, Groups: 2}), t: t, rows: rows{count: 4000, seed: 1}}
	c.SetSetting("verify-every", "off")
	c.SetSetting("balancing", "off")
	c.rows.load(t, c.RESP(0))
	for _, row := range []int{1000, 2000, 3000} {
		for shardmap.Shard([]byte(rowKey(row)), 2) != 0 {
			row++
		}
		c.targets = append(c.targets, row)
	}
	_, c.group = c.Locate(rowKey(c.targets[0]))
	checkReplicasEqual(t, c.Cluster) // waits until all nodes have applied the rows
	for i := range c.Nodes {
		c.Stop(i)
		c.Start(i)
		c.Settle()
	}
	return c
}

// flipBits flips a bit in a different row on each of the given nodes.
func (c *coldCluster) flipBits(nodes ...int) {
	for _, i := range nodes {
		bitrot.Flip(c.t, c.Nodes[i].DataDir, []byte(c.rows.value(c.targets[i])))
	}
}

// readTargets reads the target rows through each Redis port, and from followers. No read may fail.
func (c *coldCluster) readTargets() {
	c.t.Helper()
	kv := c.Client(c.RunningNodes()...)
	defer kv.Close()
	for _, i := range c.RunningNodes() {
		rdb := c.Redis(i)
		for _, row := range c.targets {
			if value, err := rdb.Get(c.t.Context(), rowKey(row)).Result(); value != c.rows.value(row) {
				c.t.Fatalf("GET %s at %s: %.20q, %v", rowKey(row), c.Nodes[i].Name, value, err)
			}
			if item, err := kv.Get(c.t.Context(), rowKey(row), client.Follower()); string(item.Value) != c.rows.value(row) {
				c.t.Fatalf("a follower read of %s: %.20q, %v", rowKey(row), item.Value, err)
			}
		}
	}
}

// modify appends to a row and then restores it. Each replica must read the row to apply the append.
func (c *coldCluster) modify(kv *client.Client, row int) {
	if size, err := kv.Append(c.t.Context(), rowKey(row), []byte("+")); size != rowBytes+1 {
		c.t.Errorf("after an append, %s has %d bytes: %v", rowKey(row), size, err)
		return
	}
	if _, err := kv.Put(c.t.Context(), rowKey(row), []byte(c.rows.value(row))); err != nil {
		c.t.Errorf("put %s: %v", rowKey(row), err)
	}
}

// waitRepaired calls the function trigger repeatedly until each of the nodes has found and repaired its damage.
func (c *coldCluster) waitRepaired(trigger func(), nodes ...int) {
	c.t.Helper()
	began := time.Now()
	for _, i := range nodes {
		wait.For(c.t, "a repair on "+c.Nodes[i].Name, func() bool {
			trigger()
			return c.Process(i).HasPrinted("damaged replica has been repaired")
		})
	}
	c.t.Logf("repaired after %v", time.Since(began).Round(time.Millisecond))
}

// checkIntact checks that no damage is left, and that all rows have the right values.
func (c *coldCluster) checkIntact() {
	c.t.Helper()
	c.Settle()
	c.MustRun("verify")
	c.rows.check(c.t, c.RESP(c.RunningNodes()[0]))
}

// whileCounting runs action while a client of each given node increments a counter in every group. Each increment must
// succeed and take effect exactly once.
func whileCounting(t *testing.T, c *processes.Cluster, nodes []int, action func()) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	for _, i := range nodes {
		rdb, keys := c.Redis(i), keyInEachGroup(c, fmt.Sprint("counter-", i))
		waitWriters := startCounterLoad(ctx, rdb, keys)
		defer func() {
			stop()
			longestGap, total := checkWriters(t, rdb, waitWriters())
			t.Logf("%s: %d increments, longest gap %v", c.Nodes[i].Name, total, longestGap.Round(time.Millisecond))
		}()
		waitCounter(t, rdb, keys[0], 10)
	}
	defer stop()
	action()
}

func keyInEachGroup(c *processes.Cluster, prefix string) (keys []string) {
	shards, seen := c.Map().Shards, make(map[uint64]bool)
	for _, key := range numberedKeys(prefix, 100) {
		if group := shards[shardmap.Shard([]byte(key), len(shards))].Group; !seen[group] {
			seen[group] = true
			keys = append(keys, key)
		}
	}
	return keys
}

// TestRepairOfDataThatNobodyReads checks that flotilla verify and the background check each find a flipped bit that no
// client reads.
func TestRepairOfDataThatNobodyReads(t *testing.T) {
	c := newColdCluster(t)
	leader := c.Leader(c.group)
	firstFollower, secondFollower := (leader+1)%3, (leader+2)%3
	whileCounting(t, c.Cluster, c.RunningNodes(), func() {
		c.flipBits(firstFollower)
		c.verifyFindsDamage()
		c.waitRepaired(func() {}, firstFollower)
		c.flipBits(secondFollower)
		c.SetSetting("verify-every", "5s")
		c.waitRepaired(func() {}, secondFollower)
	})
	c.checkIntact()
}

func (c *coldCluster) verifyFindsDamage() {
	c.t.Helper()
	stdout, stderr, code := c.Run("verify")
	c.t.Log(stdout, stderr)
	if code != 1 {
		c.t.Errorf("flotilla verify exits with %d, want 1", code)
	}
}

// TestRepairOfDataThatClientsUse flips a bit on one, two or all nodes, in a different row on each. No request may
// fail.
func TestRepairOfDataThatClientsUse(t *testing.T) {
	for _, damage := range []struct {
		name              string
		offsetsFromLeader []int
	}{
		{name: "follower", offsetsFromLeader: []int{1}},
		{name: "leader", offsetsFromLeader: []int{0}},
		{name: "two", offsetsFromLeader: []int{0, 1}},
		{name: "all", offsetsFromLeader: []int{0, 1, 2}},
	} {
		for _, access := range []string{"read", "modify"} {
			if damage.name == "all" && access == "modify" {
				continue // See TestRepairWhenWritesMeetDamageEverywhere.
			}
			t.Run(damage.name+"-"+access, func(t *testing.T) {
				c := newColdCluster(t)
				leader := c.Leader(c.group)
				var victims []int
				for _, offset := range damage.offsetsFromLeader {
					victims = append(victims, (leader+offset)%3)
				}
				whileCounting(t, c.Cluster, c.RunningNodes(), func() {
					c.flipBits(victims...)
					if access == "modify" {
						kv := c.Client()
						for _, row := range c.targets {
							c.modify(kv, row)
						}
					}
					c.waitRepaired(c.readTargets, victims...)
				})
				c.checkIntact()
			})
		}
	}
}

// TestRepairWhenWritesMeetDamageEverywhere damages a different row on each replica, and appends to those rows before
// any check has found the damage. If the replicas halt at different entries, they cannot repair each other. Then
// flotilla verify must report the loss, and the other group must keep serving.
func TestRepairWhenWritesMeetDamageEverywhere(t *testing.T) {
	for name, writes := range map[string]int{"one-write": 1, "three-writes": 3} {
		t.Run(name, func(t *testing.T) {
			c := newColdCluster(t)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			rdb, keys := c.Redis(0), keyInEachGroup(c.Cluster, "counter")
			waitWriters := startCounterLoad(ctx, rdb, keys)
			waitCounter(t, rdb, keys[0], 10)
			c.flipBits(0, 1, 2)
			for _, row := range c.targets[:writes] {
				t.Log(rdb.Append(t.Context(), rowKey(row), ""))
			}
			stop()
			for _, w := range waitWriters() {
				t.Logf("%s: %d increments, %d failures", w.key, w.lastAcked, w.failures)
			}
			var result verify.Result
			stdout, stderr, _ := c.Run("verify", "--wait", "1m", "-o", "json")
			if err := json.Unmarshal([]byte(stdout), &result); err != nil {
				t.Fatal(err, stderr)
			}
			t.Logf("%s; lost: %+v", result.Summary(), result.Lost)
			if result.IsIntact {
				c.checkIntact()
				return
			}
			if writes == 1 || len(result.Lost) != 1 || !strings.Contains(result.Lost[0].Reason, "have stopped") {
				t.Errorf("want no loss after one write, and otherwise one group whose replicas have stopped; flotilla verify prints %s", stdout)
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

// TestRepairWhileANodeIsReplaced flips a bit on each node and then loses one node. That leaves two rows with only one
// good copy each.
func TestRepairWhileANodeIsReplaced(t *testing.T) {
	c := newColdCluster(t)
	c.flipBits(0, 1, 2)
	c.Kill(2)
	c.Settle()
	whileCounting(t, c.Cluster, c.RunningNodes(), func() {
		c.MustRun("node", "remove", "n3")
		c.Start(c.AddNode())
		c.WaitReady(3)
		waitReplaced(t, c.Cluster, 2, func() {})
		c.waitRepaired(c.readTargets, 0, 1)
	})
	c.checkIntact()
}

// TestRepairOfAWrongValue gives the leader a wrong value that has valid checksums. The value must not spread to other
// replicas.
func TestRepairOfAWrongValue(t *testing.T) {
	for name, trigger := range map[string]func(*coldCluster){
		"verify": (*coldCluster).verifyFindsDamage,
		"move":   func(c *coldCluster) { c.MoveShardOf(rowKey(c.targets[0])) },
	} {
		t.Run(name, func(t *testing.T) {
			c := newColdCluster(t)
			c.Stop(0)
			bitrot.Edit(t, c.Nodes[0].DataDir, c.group, bitrot.Replacing(c.rows.value(c.targets[0]), "wrong"))
			c.Start(0)
			c.Settle()
			c.MustRun("group", "transfer-leader", fmt.Sprint(c.group), "n1")
			wait.For(t, "n1 leads", func() bool { return c.Leader(c.group) == 0 })
			whileCounting(t, c.Cluster, c.RunningNodes(), func() {
				trigger(c)
				c.waitRepaired(func() {}, 0)
			})
			c.checkIntact()
		})
	}
}

// TestRepairAfterASecondDeath kills two of five nodes, one after the other. Their replicas must be replaced although
// no operator removes the nodes.
func TestRepairAfterASecondDeath(t *testing.T) {
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 8, Groups: 4})
	c.SetSetting("replace-after", "5s")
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

// TestRepairLeavesNodesReady stops or drains one of four nodes, and throttles the copies. The other nodes must report
// that they are ready throughout, except during the elections in which that node's groups get new leaders.
func TestRepairLeavesNodesReady(t *testing.T) {
	for name, takeNodeOut := range map[string]func(*processes.Cluster){
		"lost":    func(c *processes.Cluster) { c.Stop(3) },
		"drained": func(c *processes.Cluster) { c.MustRun("node", "drain", "n4") },
	} {
		t.Run(name, func(t *testing.T) {
			c := processes.Bootstrap(t, 4, cluster.Shape{Shards: 8, Groups: 4})
			r := rows{count: 16_000, seed: 1}
			r.load(t, c.RESP(0))
			c.SetSetting("replace-after", "5s")
			c.SetSetting("copy-rate", "64KiB")
			pause(t.Context(), logTruncationDelay)
			c.Settle()
			const probes = 50
			probesDuringCopy := 0
			whileCounting(t, c, []int{0}, func() {
				takeNodeOut(c)
				waitReplaced(t, c, 3, func() {
					if !slices.ContainsFunc(dataMembers(c.Map()), (*flotillav1.GroupMember).GetLearner) {
						return
					}
					probesDuringCopy++
					if probesDuringCopy == probes {
						c.SetSetting("copy-rate", "default")
					}
					for i := range 3 {
						if status, body := readinessAfterElection(t, c, i); status != http.StatusOK {
							t.Fatalf("/readyz of %s answers %d: %s", c.Nodes[i].Name, status, body)
						}
					}
				})
			})
			if probesDuringCopy < probes {
				t.Errorf("the copies finished after %d probes of /readyz, want %d", probesDuringCopy, probes)
			}
			r.check(t, c.RESP(1))
		})
	}
}

// readinessAfterElection returns a node's response to /readyz. If the node waits for a leader, it first gives the
// election some seconds, which is much less than a throttled copy takes.
func readinessAfterElection(t *testing.T, c *processes.Cluster, node int) (status int, body string) {
	for deadline := time.Now().Add(5 * time.Second); ; {
		status, body = c.HTTPGet(node, "/readyz")
		if !strings.Contains(body, "a leader of group") || time.Now().After(deadline) || !pause(t.Context(), 10*time.Millisecond) {
			return status, body
		}
	}
}

// waitReplaced calls the function poll repeatedly until each data group has three voters, none of them on the given
// node.
func waitReplaced(t *testing.T, c *processes.Cluster, node int, poll func()) {
	t.Helper()
	wait.For(t, "the replacement of "+c.Nodes[node].Name, func() bool {
		poll()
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

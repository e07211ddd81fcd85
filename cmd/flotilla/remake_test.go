package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// lostGroup is a group whose only node has been killed.
type lostGroup struct {
	id     uint64
	shards []uint64
	// lostKey is in one of the shards, and keptKey is in keptShard, which belongs to another group.
	lostKey, keptKey string
	keptShard        uint64
}

// loseAGroup makes a cluster of 512 shards with one replica, and kills the node that does not have the config group.
func (c testCluster) loseAGroup() lostGroup {
	lost := c.createGroupToLose(512)
	c.lose(&lost)
	return lost
}

func (c testCluster) createGroupToLose(shards int) (lost lostGroup) {
	c.Bootstrap(2, cluster.Shape{Shards: shards, Groups: 2, Replicas: 1})
	c.SetSetting("balancing", "off")
	groups := c.Map().Groups
	for _, g := range groups[1:] {
		if g.Members[0].NodeId == c.ID(1) {
			lost.id = g.Id
		}
	}
	for i := 0; lost.lostKey == "" || lost.keptKey == ""; i++ {
		key := fmt.Sprint("key", i)
		if shard, group := c.Locate(key); group == lost.id {
			lost.lostKey = key
		} else {
			lost.keptKey, lost.keptShard = key, shard
		}
	}
	c.mustRun("put "+lost.lostKey+" old", "put "+lost.keptKey+" old")
	return lost
}

// lose kills the node of a group, removes the group, and records its shards.
func (c testCluster) lose(lost *lostGroup) {
	shards := len(c.Map().Shards)
	c.Kill(1)
	time.Sleep(20 * time.Second)
	c.expect(fmt.Sprint("shard remake --group ", lost.id), exitFailed, fmt.Sprintf("`flotilla group remove %d` first", lost.id))
	c.expect("shard remake --all", exitOK, "found no lost shards")
	c.mustRun(fmt.Sprint("group remove ", lost.id))
	time.Sleep(5 * time.Second)
	plan, err := c.admin().PlanRemake(c.t.Context(), &flotillav1.RemakeShards{Group: lost.id})
	c.noError(err)
	if lost.shards = plan.Lost; len(lost.shards) != shards/2 {
		c.t.Fatalf("%d shards are lost, want %d", len(lost.shards), shards/2)
	}
}

func (c testCluster) admin() *admin.Client { return &admin.Client{Server: c.GRPC(0), Dial: c.dial} }

// awaitRemoval waits until a lost group has no shards left and is gone.
func (c testCluster) awaitRemoval(lost lostGroup) {
	wait.For(c.t, "the lost group to be removed", func() bool {
		time.Sleep(time.Second)
		return !slices.ContainsFunc(c.Map().Groups, func(g *flotillav1.Group) bool { return g.Id == lost.id })
	})
	c.expect("get "+lost.keptKey, exitOK, "old")
	c.expect("get "+lost.lostKey, exitFailed, "")
	c.mustRun("put " + lost.lostKey + " new")
}

func TestOneCommandRemakesTheShardsOfALostGroup(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		lost := c.loseAGroup()
		byGroup := fmt.Sprint("shard remake --group ", lost.id)
		byList := "shard remake " + strings.ReplaceAll(phrase.IDs(lost.shards[:100]), " ", ",")
		c.expect("status", exitOK, "`flotilla "+byGroup+"`")
		c.expect(fmt.Sprint(byList, ",", lost.keptShard), exitFailed, fmt.Sprintf("shard %d is not known to be lost", lost.keptShard))
		c.expect(byList+",512", exitFailed, "there is no shard 512")
		c.expect("shard remake --all --dry-run", exitOK, "256 shards (")
		c.expect(byList, exitOK, "100 shards (")
		single := fmt.Sprint("shard remake ", lost.shards[100])
		c.expect(single, exitOK, fmt.Sprintf("shard %d is being recreated; flotilla explain shard %[1]d shows the progress\n", lost.shards[100]))
		c.expect(byGroup+" --wait", exitOK, "155 shards (")
		c.awaitRemoval(lost)

		c.expect(byList, exitOK, "no longer lost, and left unchanged: 100 shards")
		c.expect(single, exitOK, "no longer lost")
		c.expect("shard remake "+phrase.IDs(lost.shards), exitOK, "no longer lost")
		c.expect(byGroup, exitOK, "found no lost shards")
		c.expect("get "+lost.lostKey, exitOK, "new")
	})
}

func TestUsageOfShardRemake(t *testing.T) {
	for line, want := range map[string]string{
		"": "missing SHARDS", "1 --all": "only one of", "--group 2 --all": "only one of", "1 --group 2": "only one of",
		"--group 0": "want the number of a group", "--group x": "want a number", "9-3": "as in 3-9", "1,x": `SHARDS "x": want a number`,
	} {
		if code, _, stderr := runCommand(t, strings.Fields("shard remake "+line)...); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("shard remake %s: exit %d, %q; want %q", line, code, stderr, want)
		}
	}
}

//go:build process

package upgrade

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

var rolls = flag.Int("rolls", 1, "how often TestRoll upgrades a cluster")

// waitMax is the longest time that a client may wait during an upgrade.
const waitMax = 200 * time.Millisecond

// TestRoll upgrades a cluster of three nodes under load, node by node, goes back to the release, upgrades
// it again, finishes the upgrade, and restarts each node once more. Clients of the release write all the
// time, and shards move. No request fails, none waits longer than waitMax, and in the end all replicas
// hold the same. Users can be created when the upgrade is finished, and not before.
func TestRoll(t *testing.T) {
	forEachRelease(t, func(t *testing.T, r releases.Release) {
		old, now, program := released(t, r), present(t), loadProgram(t, r)
		for i := range *rolls {
			t.Run(fmt.Sprint(i+1), func(t *testing.T) { roll(t, program, old, now) })
		}
	})
}

func roll(t *testing.T, program string, old, now build) {
	const shards = 32
	c := newCluster(t, []build{old, old, old}, "--shards", fmt.Sprint(shards), "--groups", "4")
	clients := startLoad(t, program, c.servers())
	doors := startRedisLoad(c)
	moving := startMoves(c, shards, []uint64{2, 3, 4, 5})
	for _, to := range []build{now, old, now} {
		for i := range c.nodes {
			c.replace(i, to, doors)
			c.waitHealthy(now)
			if to == now {
				c.noUsersYet(c.nodes[i])
			}
		}
	}
	c.note("the upgrade is finished")
	now.must(t, "upgrade", "finish", "--server", c.servers())
	c.note("the command has ended")
	if err := c.redis(c.nodes[0], "", "").ACLSetUser(t.Context(), "app", "on", ">secret", "~app:*", "+@all").Err(); err != nil {
		t.Errorf("ACL SETUSER after the upgrade: %v", err)
	}
	for i := range c.nodes { // works at the new level too
		c.replace(i, now, doors)
		c.waitHealthy(now)
		app := c.redis(c.nodes[i], "app", "secret")
		if own, other := app.Set(t.Context(), "app:1", i, 0).Err(), app.Get(t.Context(), "other").Err(); own != nil || !redis.HasErrorPrefix(other, "NOPERM") {
			t.Errorf("the user at %s: %v for its own key, %v for another", c.nodes[i].name, own, other)
		}
	}
	verified := moving.end(c, now)
	longest := doors.judge(t)
	r := clients.stop()
	c.judgeAnswers(clients.name, r)
	c.judgeWaits(clients.name, r, longest)
	keys := c.sameReplicas()
	most, excused := c.longest(r)
	t.Logf("%d requests; longest waits: %v, %v of Redis clients, %v of follower reads while a node started; machine: processes late by %v, disk by %v; %d moves verified; %d keys",
		r.Ops, most, longest.Round(time.Millisecond), excused.Took.Round(time.Millisecond), r.Late.Round(time.Millisecond), r.Sync.Round(time.Millisecond), verified, keys)
}

func (c *cluster) redis(m *member, user, password string) *redis.Client {
	client := redis.NewClient(&redis.Options{Addr: m.resp(), Username: user, Password: password, MaxRetries: -1, ReadTimeout: 15 * time.Second})
	c.t.Cleanup(func() { client.Close() })
	return client
}

// noUsersYet requires that a new node tells what to do first, whichever build leads the config group.
func (c *cluster) noUsersYet(m *member) {
	c.t.Helper()
	err := c.redis(m, "", "").ACLSetUser(c.t.Context(), "app", "on").Err()
	if err == nil || !strings.Contains(err.Error(), "run flotilla upgrade finish") {
		c.t.Errorf("ACL SETUSER at %s before the upgrade is finished: %v", m.name, err)
	}
}

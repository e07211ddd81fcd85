//go:build process

package process

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// writeUsers stores the keys user:0 to user:N-1 with the value "old".
func writeUsers(t *testing.T, c *processes.Cluster, count int) {
	pipeline := c.Redis(0).Pipeline()
	for i := range count {
		pipeline.Set(t.Context(), fmt.Sprint("user:", i), "old", 0)
	}
	if _, err := pipeline.Exec(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// expectUsers checks that all keys of writeUsers exist, and that exactly one has a newer value.
func expectUsers(t *testing.T, c *processes.Cluster, count int, newKey string) {
	t.Helper()
	var keys []string
	for i := range count {
		keys = append(keys, fmt.Sprint("user:", i))
	}
	values, err := c.Redis(0).MGet(t.Context(), keys...).Result()
	if err != nil {
		t.Fatal(err)
	}
	for i, key := range keys {
		if want := map[bool]string{true: "new", false: "old"}[key == newKey]; values[i] != want {
			t.Fatalf("%s has %v, want %q", key, values[i], want)
		}
	}
}

// TestTeamsRestoreAfterAWrongDelete also kills the command as soon as it has restored a key, and runs it again.
func TestTeamsRestoreAfterAWrongDelete(t *testing.T) {
	const users, items = 1000, 2000
	c, dir := processes.Bootstrap(t, 3, cluster.Shape{Shards: 64, Groups: 3}), t.TempDir()
	writeUsers(t, c, users)
	redis, item := c.Redis(0), strings.Repeat("x", 4000)
	if err := redis.RPush(t.Context(), "user:list", slices.Repeat([]string{item}, items)).Err(); err != nil {
		t.Fatal(err)
	}
	c.MustRun("backup", "create", dir)
	c.MustRun("del", "--prefix", "user:", "--yes")
	c.MustRun("put", "user:7", "new")

	restore := []string{"backup", "restore", dir, "--temp", t.TempDir(), "--prefix", "user:"}
	if _, stderr, code := c.Run(restore...); code != 1 || !strings.Contains(stderr, "--keep-existing") {
		t.Fatalf("without the flag: exit %d, %q; want a refusal that names it", code, stderr)
	}
	restore = append(restore, "--keep-existing")
	if out := c.MustRun(append(restore, "--dry-run")...); !strings.Contains(out, "would restore 1000 keys") {
		t.Errorf("the dry run prints %q", out)
	}
	killed := c.StartCommand(restore...)
	wait.For(t, "the first restored key", func() bool { return redis.DBSize(t.Context()).Val() > 1 })
	killed.Kill()
	if n := redis.LLen(t.Context(), "user:list").Val(); n != 0 && n != items {
		t.Errorf("the list has %d of %d items", n, items)
	}
	c.MustRun(restore...)
	expectUsers(t, c, users, "user:7")
	if list := redis.LRange(t.Context(), "user:list", 0, -1).Val(); !slices.Equal(list, slices.Repeat([]string{item}, items)) {
		t.Errorf("the list has %d of %d items, or wrong ones", len(list), items)
	}
	c.MustVerify()
}

func TestTeamsFillTheShardsOfALostGroup(t *testing.T) {
	const users = 200
	c, dir := processes.Bootstrap(t, 2, cluster.Shape{Shards: 16, Groups: 2, Replicas: 1}), t.TempDir()
	c.SetSetting("balancing", "off")
	groups := c.Map().Groups
	lost := groups[slices.IndexFunc(groups, func(g *flotillav1.Group) bool { return g.Members[0].NodeId == c.ID(1) })].Id
	writeUsers(t, c, users)
	c.MustRun("backup", "create", dir)
	changedKey := "user:0"
	for i := 1; c.LeaderOf(changedKey) == 1; i++ {
		changedKey = fmt.Sprint("user:", i)
	}
	c.MustRun("put", changedKey, "new")

	c.Kill(1)
	var advice string
	wait.For(t, "the shards to be remade", func() (isRemade bool) {
		c.Run("group", "remove", fmt.Sprint(lost))
		out, _, _ := c.Run("shard", "remake", "--all", "--yes")
		_, advice, isRemade = strings.Cut(out, "from a backup: flotilla ")
		return isRemade
	})
	// The command waits for the shards, which their new group may not have made yet.
	c.MustRun(append(strings.Fields(strings.Replace(advice, "LOCATION", dir, 1)), "--temp", t.TempDir())...)
	expectUsers(t, c, users, changedKey)
}

//go:build process && long

package process

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/archives"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

func listedEvents(t *testing.T, c *processes.Cluster, flags ...string) (events []report.Event) {
	t.Helper()
	if err := json.Unmarshal([]byte(c.MustRun(append([]string{"events", "-o", "json", "--limit", "0"}, flags...)...)), &events); err != nil {
		t.Fatal(err)
	}
	return events
}

func hasLogged(c *processes.Cluster, text string) bool {
	return slices.ContainsFunc(processesOf(c), func(p *processes.Process) bool { return p.HasPrinted(text) })
}

// TestTeamsLearnWhoClearedAndWhen deletes keys right after it has written them, and restores them with the time that
// flotilla events prints.
func TestTeamsLearnWhoClearedAndWhen(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 64, Groups: 3})
	c.MustRun("user", "set", "--wait", "batch", "on", ">secret", "~*", "+@all")
	rdb := c.RedisWith(redis.Options{Addr: c.RESP(1), Username: "batch", Password: "secret"})
	dir := filepath.Join(t.TempDir(), "backups")
	c.StartArchive(dir, "1s")
	keys := numberedKeys("user:", 999)
	for i, way := range []struct {
		user, reason string
		clear        func() error
	}{
		{"default", `a range of keys: prefix "user:"`, func() error { _, err := c.TryRun(t.Context(), "del", "--prefix", "user:"); return err }},
		{"batch", "all keys", func() error { return rdb.FlushDB(t.Context()).Err() }},
		{"batch", "all keys of all databases", func() error { return rdb.FlushAll(t.Context()).Err() }},
	} {
		_, err := rdb.Pipelined(t.Context(), func(p redis.Pipeliner) error {
			for _, key := range keys {
				p.Set(t.Context(), key, i, 0)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := way.clear(); err != nil {
			t.Fatal(err)
		}
		archives.WaitCovers(t, dir, time.Now().Add(time.Second))
		var cleared []report.Event
		wait.For(t, "the event", func() bool {
			cleared = slices.DeleteFunc(listedEvents(t, c, "--people"), func(e report.Event) bool { return e.Cleared == nil })
			return len(cleared) > i
		})
		e := cleared[i]
		if len(cleared) != i+1 || e.User != way.user || e.Reason != way.reason || !strings.HasPrefix(e.Host, "127.") {
			t.Fatalf("got the events %+v, want one more, of %s: %s", cleared, way.user, way.reason)
		}
		if table := c.MustRun("events", "--people"); !strings.Contains(table, e.Time+"  "+way.user) || !hasLogged(c, "restore_at="+e.Time) {
			t.Errorf("the table or the log lacks the time %s:\n%s", e.Time, table)
		}
		runBackup(t, c, "restore", dir, "--prefix", "user:", "--at", e.Time)
		values, err := rdb.MGet(t.Context(), keys...).Result()
		if wrong := slices.DeleteFunc(values, func(v any) bool { return v == fmt.Sprint(i) }); err != nil || len(wrong) > 0 {
			t.Fatalf("after %q, %d keys have not returned: %v", way.reason, len(wrong), err)
		}
	}
	t.Logf("\n%s\n%s", c.MustRun("events", "--people"), c.MustRun("events", "--people", "--limit", "3", "-o", "json"))

	bundle := filepath.Join(t.TempDir(), "bundle.tar.gz")
	c.MustRun("user", "set", "web", "on", "~user:*")
	c.MustRun("debug", "bundle", bundle)
	content, _, _ := processes.StartCommand(t, "tar", "-xzOf", bundle, "--exclude", "*.pprof").Wait(wait.Deadline)
	if !strings.Contains(content, "a client clears keys") || !strings.Contains(content, "set-user") || strings.Contains(content, "user:*") ||
		strings.Contains(content, `user:\"`) || strings.Contains(content, "dXNlcjo") {
		t.Error("the bundle lacks the clears and orders, or has their key names")
	}
}

// TestTeamsKeepOrdersThroughGrowth gives orders, and then lets the planner make more events than are kept.
func TestTeamsKeepOrdersThroughGrowth(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 1024, Groups: 1})
	c.MustRun("user", "set", "--wait", "ops", "on", ">secret", "~*", "+@all")
	ops := c.RedisWith(redis.Options{Addr: c.RESP(2), Username: "ops", Password: "secret"})
	if err := ops.Do(t.Context(), "ACL", "SETUSER", "web", "on", ">secret").Err(); err != nil {
		t.Fatal(err)
	}
	want := []string{"default init", "default set-user", "ops set-user"}
	follower := c.Nodes[(c.Leader(2)+1)%3].Name
	for _, order := range [][2]string{
		{"delete-user", "user delete web"},
		{"set", "settings set replace-after 1h"},
		{"pause-moves", "move pause"},
		{"resume-moves", "move resume"},
		{"prefer-leader", "group transfer-leader 2 " + follower},
		{"maintenance", "node maintain n3 --for 1h"},
		{"maintenance-ended", "node maintain n3 --end"},
		{"move", "shard move 7 2"},
		{"unpin", "shard unpin 7"},
	} {
		c.MustRun(strings.Fields(order[1])...)
		want = append(want, "default "+order[0])
	}
	// The new groups need at least 512 + 341 + 256 + 204 moves, and each move makes two events.
	for range 4 {
		c.MustRun("group", "add", "--wait")
		want = append(want, "default add-group")
	}
	wait.NoError(t, func() error {
		if e := listedEvents(t, c); e[len(e)-1].ID < 2048+100 {
			return fmt.Errorf("there were only %d events", e[len(e)-1].ID)
		}
		return nil
	})

	var got []string
	for _, e := range listedEvents(t, c, "--people") {
		got = append(got, e.User+" "+e.Kind)
		if !strings.HasPrefix(e.Host, "127.") || !hasLogged(c, fmt.Sprintf("user=%s host=%s kind=%s ", e.User, e.Host, e.Kind)) {
			t.Errorf("the event %+v lacks its host, or is not in the log", e)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the orders are\n%q, want\n%q", got, want)
	}
	if all := listedEvents(t, c); len(all) != 2048+len(want) {
		t.Errorf("%d events are kept, want 2,048 and the orders", len(all))
	}
	table := c.MustRun("events", "--people")
	t.Logf("\n%s", table)
	for _, secret := range []string{"secret", fmt.Sprintf("%x", sha256.Sum256([]byte("secret")))} {
		if strings.Contains(table, secret) || hasLogged(c, secret) {
			t.Errorf("the events or the log have the password %s", secret)
		}
	}
}

//go:build process && long

package process

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestDatabases checks that clients of different databases do not see each other's keys, whichever node they use.
func TestDatabases(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	// connect returns a client of database db at the given node.
	connect := func(node, db int) *redis.Client {
		options, err := redis.ParseURL(fmt.Sprintf("redis://%s/%d", c.RESP(node), db))
		if err != nil {
			t.Fatal(err)
		}
		return c.RedisWith(*options)
	}
	keys := numberedKeys("k", 50)
	databases := []int{0, 1, 15}
	for _, db := range databases {
		r := connect(db%3, db)
		if err := r.MSet(ctx, msetArgs(keys, db)...).Err(); err != nil {
			t.Fatal(err)
		}
		script := `redis.call("select", 9) redis.call("incr", "runs") return redis.call("get", "runs")`
		if n, err := r.Eval(ctx, script, nil).Int(); err != nil || n != slices.Index(databases, db)+1 {
			t.Errorf("a script in database %d has counted %d runs (error %v), want one for each script so far", db, n, err)
		}
		if err := r.RPush(ctx, "list", db).Err(); err != nil {
			t.Error(err)
		}
	}
	for _, db := range databases {
		r := connect((db+1)%3, db)
		if sum, err := sumOf(ctx, r, keys); err != nil || sum != db*len(keys) {
			t.Errorf("the sum in database %d is %d (error %v), want %d", db, sum, err, db*len(keys))
		}
		if n, err := r.DBSize(ctx).Result(); err != nil || n != int64(len(keys))+1 {
			t.Errorf("database %d has %d keys (error %v), want %d", db, n, err, len(keys)+1)
		}
		if found, _, err := r.Scan(ctx, 0, "l*", 1000).Result(); err != nil || !slices.Equal(found, []string{"list"}) {
			t.Errorf("SCAN in database %d: got %q and error %v, want only the list", db, found, err)
		}
	}

	db1, db15 := connect(0, 1), connect(1, 15)
	popResult := make(chan string)
	go func() { popResult <- fmt.Sprint(db1.BLPop(ctx, time.Minute, "jobs").Result()) }()
	for _, r := range []*redis.Client{db15, connect(2, 0), connect(2, 1)} {
		if err := r.RPush(ctx, "jobs", r.Options().DB).Err(); err != nil {
			t.Error(err)
		}
	}
	if got := <-popResult; got != "[jobs 1] <nil>" {
		t.Errorf("a client that waits in database 1 got %s, want the job that was pushed there", got)
	}
	if moved, err := db15.Move(ctx, "jobs", 1).Result(); err != nil || !moved {
		t.Errorf("MOVE returned %v and error %v, want true", moved, err)
	}
	if job, err := db1.LPop(ctx, "jobs").Result(); err != nil || job != "15" {
		t.Errorf("the moved list holds %q (error %v), want 15", job, err)
	}

	if err := connect(0, 0).FlushDB(ctx).Err(); err != nil {
		t.Fatal(err)
	}
	kv := c.Client(0)
	// The map has the number of keys in each database. Database 9 has the scripts' counter.
	for db, want := range map[int]uint64{0: 0, 1: 51, 9: 1, 15: 51} {
		if n, err := kv.Database(db).Count(ctx); err != nil || n != want {
			t.Errorf("after FLUSHDB in database 0, database %d has %d keys, %v; want %d", db, n, err, want)
		}
	}
	// Key counts are refreshed only periodically.
	wait.NoError(t, func() error {
		info, err := db1.Info(ctx, "keyspace").Result()
		if err == nil && !(strings.Contains(info, "\r\ndb1:keys=51,") && strings.Contains(info, "\r\ndb9:keys=1,") && !strings.Contains(info, "db0")) {
			err = fmt.Errorf("INFO says %q", info)
		}
		return err
	})
	if err := db1.FlushAll(ctx).Err(); err != nil {
		t.Fatal(err)
	}
	if n, err := db15.DBSize(ctx).Result(); err != nil || n != 0 {
		t.Errorf("after FLUSHALL, database 15 has %d keys (error %v), want 0", n, err)
	}
}

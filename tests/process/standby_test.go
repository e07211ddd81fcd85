//go:build process && long

package process

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	exportMB    = flag.Int("export-mb", 3, "the size of the large hash of TestLongExport")
	takeOvers   = flag.Int("take-overs", 0, "run TestTakeOverSpeed, and lose the primary this often")
	switchTimes = flag.Bool("switch-times", false, "check the times of imports and switches, on a quiet machine")
)

// These limits apply with -switch-times.
const (
	lostMax     = 2 * time.Second
	takeOverMax = 3 * time.Second
	pauseMax    = 4 * time.Second
)

// checkDuration logs a duration. With -switch-times, it also checks the limit.
func checkDuration(t *testing.T, what string, took, limit time.Duration) {
	t.Helper()
	t.Logf("%s: %v", what, took.Round(time.Millisecond))
	if *switchTimes && took > limit {
		t.Errorf("want at most %v", limit)
	}
}

// underLoad runs the series and moves shards until stop is called.
func underLoad(t *testing.T, c *processes.Cluster, all []*series) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	runAll(ctx, &running, all)
	running.Go(func() { moveRandomly(ctx, c, 300*time.Millisecond, 16, strconv.Itoa) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// transfers returns the series that tolerate failed writes.
func transfers(t *testing.T, c *processes.Cluster) []*series {
	all := backupSeries(t, c)
	return all[len(all)-len(collectionKinds):]
}

// waitFollowed waits until a standby has applied everything that was written before the call.
func waitFollowed(t *testing.T, standby *processes.Cluster) {
	t.Helper()
	began := time.Now()
	wait.For(t, "the standby has caught up", func() bool {
		closed, _ := report.ClosedOf(standby.Status(), time.Now())
		return closed.Lag > 0 && closed.Lag < time.Since(began)
	})
}

// TestLongStandby runs a primary and a standby under load, while the archive process, the follow process and nodes of
// both clusters fail in turn. Then the primary is lost and the standby takes over. A third cluster follows the
// standby, and takes over without losing a write.
func TestLongStandby(t *testing.T) {
	primary := processes.Found(t, 3, cluster.Shape{Shards: 16})
	standby := processes.Found(t, 3, cluster.Shape{Shards: 64, Groups: 2})
	storeBulk(t, primary.Redis(0))
	all, dir, temp := transfers(t, primary), filepath.Join(t.TempDir(), "place"), t.TempDir()
	follow := func(c *processes.Cluster) *processes.Process {
		return launch(t, "follow", c.Args("follow", dir, "--temp", temp)...)
	}
	archive, following := startArchive(t, primary, dir, "1s"), follow(standby)
	stop := underLoad(t, primary, all)
	following.WaitLine("follows it", wait.Deadline)
	for _, fail := range []func(){
		func() {
			archive.Kill()
			archive = launch(t, "archive", primary.Args("backup", "archive", dir, "--every", "1s")...)
		},
		func() { following.Kill(); following = follow(standby) },
		func() {
			following.Signal(syscall.SIGSTOP)
			pause(t.Context(), 3*time.Second)
			following.Signal(syscall.SIGCONT)
		},
		func() { killAndRestart(t.Context(), standby) },
		func() { killAndRestart(t.Context(), primary) },
	} {
		pause(t.Context(), rand.N(time.Second))
		fail()
		waitFollowed(t, standby)
	}
	primary.MustVerify()
	standby.MustVerify()
	pause(t.Context(), rand.N(time.Second))
	cut := losePrimary(t, primary, archive, standby, following, dir)
	stop()
	checkRestored(t, standby.RESP(0), all, cut.UnixMilli())

	back := processes.FoundDev(t, 1, cluster.Shape{Shards: 4, Groups: 2})
	archive, following = startArchive(t, standby, dir, "1s"), follow(back)
	following.WaitLine("follows it", wait.Deadline)
	if err := standby.Redis(0).Set(t.Context(), "last", "write", 0).Err(); err != nil {
		t.Fatal(err)
	}
	frozen := time.Now()
	standby.Must("freeze")
	if output := back.Must("take-over", dir, "--temp", temp); !strings.Contains(output, "No write is lost") {
		t.Errorf("take-over said %q", output)
	}
	checkDuration(t, "pause", time.Since(frozen), pauseMax)
	checkRestored(t, back.RESP(0), all, cut.UnixMilli())
	if last, err := back.Redis(0).Get(t.Context(), "last").Result(); last != "write" {
		t.Errorf("the last write is %q: %v", last, err)
	}
	if archive.WaitExit(wait.Deadline) == 0 || !archive.Printed("which is frozen now") {
		t.Errorf("the old archive said:\n%s", archive.Tail(5))
	}
	standby.MustVerify()
	back.MustVerify()
}

// losePrimary kills a primary and its archive process, and has the standby take over. It returns the time after which
// writes are lost.
func losePrimary(t *testing.T, primary *processes.Cluster, archive *processes.Process, standby *processes.Cluster,
	following *processes.Process, dir string) time.Time {
	t.Helper()
	lost := time.Now()
	archive.Kill()
	primary.KillAll()
	output := standby.Must("take-over", dir, "--accept-loss", "--temp", t.TempDir())
	checkDuration(t, "take-over", time.Since(lost), takeOverMax)
	cut, err := time.Parse(time.RFC3339, regexp.MustCompile(`\d{4}-\S+Z`).FindString(output))
	if err != nil || following.WaitExit(wait.Deadline) != 0 || following.Printed("WARNING") {
		t.Fatalf("take-over said %q (%v), and the follower:\n%s", output, err, following.Tail(10))
	}
	checkDuration(t, "lost", lost.Sub(cut), lostMax)
	return cut
}

// TestTakeOverSpeed kills a primary at random times, under 5,000 writes a second as well as transfers and shard moves.
// The last round is a planned switchover.
func TestTakeOverSpeed(t *testing.T) {
	if *takeOvers == 0 {
		t.Skip("SKIPPED: -take-overs 20 -switch-times runs it")
	}
	for round := range *takeOvers + 1 {
		t.Run(strconv.Itoa(round), func(t *testing.T) { switchUnderLoad(t, round == *takeOvers) })
	}
}

func switchUnderLoad(t *testing.T, planned bool) {
	primary := processes.Found(t, 3, cluster.Shape{Shards: 16})
	standby := processes.Found(t, 3, cluster.Shape{Shards: 64, Groups: 2})
	storeBulk(t, primary.Redis(0))
	all, dir := transfers(t, primary), filepath.Join(t.TempDir(), "place")
	archive := startArchive(t, primary, dir, "1s")
	following := launch(t, "follow", standby.Args("follow", dir, "--temp", t.TempDir())...)
	following.WaitLine("follows it", wait.Deadline)
	stop := underLoad(t, primary, all)
	load := startLoad(t, primary, "--rate", "5000", "--reads", "0")
	pause(t.Context(), time.Second+rand.N(2*time.Second))
	t.Logf("writes a second: %.0f", load.seconds())
	var cut time.Time
	if frozen := time.Now(); planned {
		primary.Must("freeze")
		standby.Must("take-over", dir, "--temp", t.TempDir())
		checkDuration(t, "pause", time.Since(frozen), pauseMax)
		cut = time.Now()
	} else {
		cut = losePrimary(t, primary, archive, standby, following, dir)
	}
	load.stop()
	stop()
	t.Logf("transfers: %v", all)
	checkRestored(t, standby.RESP(0), all, cut.UnixMilli())
}

// TestLongExport exports a cluster under load to Redis. The export is killed, loses its connection, and has to handle
// a FLUSHDB.
func TestLongExport(t *testing.T) {
	server := redistest.Start(t)
	c := processes.Found(t, 3, cluster.Shape{Shards: 16})
	ctx, from, to := t.Context(), c.Redis(0), redisAt(t, server.Addr)
	do := func(at *redis.Client, args ...any) {
		t.Helper()
		if err := at.Do(ctx, args...).Err(); err != nil {
			t.Fatal(args[0], err)
		}
	}
	storeBulk(t, from)
	fields := 10 * *exportMB
	for i := range fields {
		do(from, "HSET", "large", i, bulk(i))
	}
	do(from, "XADD", "stream", "1-1", "field", "value")
	do(from, "XGROUP", "CREATE", "stream", "group", 0)
	do(from, "XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", ">")
	do(from, "SETBIT", "bits", 8<<20, 1)
	do(from, "SET", "flotilla:export", "an application's")
	do(databaseAt(t, c.RESP(0), 5), "SET", "flushed", "v")
	c.Must("etcd", "create", "left")
	all, dir, temp := transfers(t, c), filepath.Join(t.TempDir(), "place"), t.TempDir()
	startArchive(t, c, dir, "1s")
	args := []string{"export", dir, "redis://" + server.Addr, "--temp", temp}

	do(to, "SET", "other", "v")
	if refused := launch(t, "export", args...); refused.WaitExit(wait.Deadline) == 0 || !refused.Printed("has keys") {
		t.Errorf("an export to a server with keys said:\n%s", refused.Tail(5))
	}
	do(to, "DEL", "other")
	stop := underLoad(t, c, all)
	export := launch(t, "export", args...)
	export.WaitLine("is left out", wait.Deadline)
	export.WaitLine("The export goes on until", wait.Deadline)
	export.Kill()
	export = launch(t, "export", args...)
	export.WaitLine("The export goes on until", wait.Deadline)
	do(to, "CLIENT", "KILL", "TYPE", "normal")
	export.WaitLine("The export waits", wait.Deadline)
	do(databaseAt(t, c.RESP(0), 5), "FLUSHDB")
	expires := time.Now().Add(time.Hour).UnixMilli()
	do(databaseAt(t, c.RESP(0), 3), "SET", "after the flush", "v", "PXAT", expires)
	wait.For(t, "the server has a later key", func() bool {
		return databaseAt(t, server.Addr, 3).DBSize(ctx).Val() == 1
	})
	do(from, "HSET", "large", "last", "field")
	do(from, "SET", "deleted", "v")
	wait.For(t, "the server has a later key", func() bool { return to.Exists(ctx, "deleted").Val() == 1 })
	do(from, "DEL", "deleted")
	timed := to.Do(ctx, "HPEXPIRETIME", "none", "FIELDS", 1, "f").Err() == nil
	if timed {
		do(from, "HSET", "timed", "f", "v", "g", "w")
		do(from, "HPEXPIREAT", "timed", expires, "FIELDS", 1, "f")
	}

	frozen := time.Now()
	c.Must("freeze")
	if export.WaitExit(wait.Deadline) != 0 {
		t.Fatal(export.Tail(10))
	}
	ended := time.Now()
	stop()
	checkDuration(t, "pause", ended.Sub(frozen), pauseMax)
	t.Logf("%s; fields expire: %v; written: %v", export.Tail(1), timed, all)
	checkRestored(t, server.Addr, all, ended.UnixMilli())
	third, fifth := databaseAt(t, server.Addr, 3), databaseAt(t, server.Addr, 5)
	checks := map[string][2]any{
		"fields of the large hash": {to.HLen(ctx, "large").Val(), fields + 1},
		"one of them is right":     {to.HGet(ctx, "large", "2").Val() == bulk(2), true},
		"pending entries":          {to.XPending(ctx, "stream", "group").Val().Count, 1},
		"the first bit":            {to.BitPos(ctx, "bits", 1).Val(), 8 << 20},
		"deleted keys":             {to.Exists(ctx, "deleted").Val() + fifth.DBSize(ctx).Val(), 0},
		"an expiry":                {third.PExpireTime(ctx, "after the flush").Val().Milliseconds(), expires},
		"the name of the mark":     {to.Get(ctx, "flotilla:export").Val(), "an application's"},
	}
	if timed {
		at := to.Do(ctx, "HPEXPIRETIME", "timed", "FIELDS", 2, "f", "g").Val()
		checks["expiries of fields"] = [2]any{at, []int64{expires, -1}}
	}
	for what, c := range checks {
		if fmt.Sprint(c[0]) != fmt.Sprint(c[1]) {
			t.Errorf("%s: %v, want %v", what, c[0], c[1])
		}
	}
}

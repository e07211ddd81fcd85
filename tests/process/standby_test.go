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

// What switches are held to with -switch-times.
const (
	lostMax     = 2 * time.Second
	takeOverMax = 3 * time.Second
	pauseMax    = 4 * time.Second
)

// lasts logs a time, and checks it if the machine is quiet.
func lasts(t *testing.T, what string, took, most time.Duration) {
	t.Helper()
	if t.Logf("%s: %v", what, took.Round(time.Millisecond)); *switchTimes && took > most {
		t.Errorf("want at most %v", most)
	}
}

// underLoad has series write and shards move, until stop is called.
func underLoad(t *testing.T, c *processes.Cluster, all []*series) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	runAll(ctx, &running, all)
	running.Go(func() { moveAbout(ctx, c, 300*time.Millisecond, 16, strconv.Itoa) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// transfers returns the series that do not mind if the cluster refuses or fails.
func transfers(t *testing.T, c *processes.Cluster) []*series {
	all := backupSeries(t, c)
	return all[len(all)-len(collectionKinds):]
}

// waitFollowed waits until a standby has all that has happened until now.
func waitFollowed(t *testing.T, standby *processes.Cluster) {
	t.Helper()
	began := time.Now()
	wait.For(t, "the standby has caught up", func() bool {
		closed, _ := report.ClosedOf(standby.Status(), time.Now())
		return closed.Lag > 0 && closed.Lag < time.Since(began)
	})
}

// TestLongStandby runs two clusters under load, while the archive, the follower and nodes of both fail in turn. Then
// the primary is lost, and the standby takes over. A third cluster follows that, and takes over without a loss.
func TestLongStandby(t *testing.T) {
	primary := processes.Found(t, 3, cluster.Shape{Shards: 16})
	standby := processes.Found(t, 3, cluster.Shape{Shards: 64, Groups: 2})
	storeBulk(t, primary.Redis(0))
	all, dir, temp := transfers(t, primary), filepath.Join(t.TempDir(), "place"), t.TempDir()
	follow := func(c *processes.Cluster) *processes.Process {
		return launch(t, "follow", c.Args("follow", dir, "--temp", temp)...)
	}
	archive, follower := startArchive(t, primary, dir, "1s"), follow(standby)
	stop := underLoad(t, primary, all)
	follower.WaitLine("follows it", wait.Deadline)
	for _, fail := range []func(){
		func() {
			archive.Kill()
			archive = launch(t, "archive", primary.Args("backup", "archive", dir, "--every", "1s")...)
		},
		func() { follower.Kill(); follower = follow(standby) },
		func() {
			follower.Signal(syscall.SIGSTOP)
			pause(t.Context(), 3*time.Second)
			follower.Signal(syscall.SIGCONT)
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
	cut := losePrimary(t, primary, archive, standby, follower, dir)
	stop()
	checkRestored(t, standby.RESP(0), all, cut.UnixMilli())

	back := processes.FoundDev(t, 1, cluster.Shape{Shards: 4, Groups: 2})
	archive, follower = startArchive(t, standby, dir, "1s"), follow(back)
	follower.WaitLine("follows it", wait.Deadline)
	if err := standby.Redis(0).Set(t.Context(), "last", "write", 0).Err(); err != nil {
		t.Fatal(err)
	}
	frozen := time.Now()
	standby.Must("freeze")
	if said := back.Must("take-over", dir, "--temp", temp); !strings.Contains(said, "No write is lost") {
		t.Errorf("take-over said %q", said)
	}
	lasts(t, "pause", time.Since(frozen), pauseMax)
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

// losePrimary kills a primary and its archive, and lets the standby take over. It returns since when writes are lost.
func losePrimary(t *testing.T, primary *processes.Cluster, archive *processes.Process, standby *processes.Cluster,
	follower *processes.Process, dir string) time.Time {
	t.Helper()
	lost := time.Now()
	archive.Kill()
	primary.KillAll()
	said := standby.Must("take-over", dir, "--accept-loss", "--temp", t.TempDir())
	lasts(t, "take-over", time.Since(lost), takeOverMax)
	cut, err := time.Parse(time.RFC3339, regexp.MustCompile(`\d{4}-\S+Z`).FindString(said))
	if err != nil || follower.WaitExit(wait.Deadline) != 0 || follower.Printed("WARNING") {
		t.Fatalf("take-over said %q (%v), and the follower:\n%s", said, err, follower.Tail(10))
	}
	lasts(t, "lost", lost.Sub(cut), lostMax)
	return cut
}

// TestTakeOverSpeed loses a primary at random times, under 5,000 writes a second beside transfers and moves. The last
// round is a planned switch.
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
	follower := launch(t, "follow", standby.Args("follow", dir, "--temp", t.TempDir())...)
	follower.WaitLine("follows it", wait.Deadline)
	stop := underLoad(t, primary, all)
	load := startLoad(t, primary, "--rate", "5000", "--reads", "0")
	pause(t.Context(), time.Second+rand.N(2*time.Second))
	t.Logf("writes a second: %.0f", load.seconds())
	var cut time.Time
	if frozen := time.Now(); planned {
		primary.Must("freeze")
		standby.Must("take-over", dir, "--temp", t.TempDir())
		lasts(t, "pause", time.Since(frozen), pauseMax)
		cut = time.Now()
	} else {
		cut = losePrimary(t, primary, archive, standby, follower, dir)
	}
	load.stop()
	stop()
	t.Logf("transfers: %v", all)
	checkRestored(t, standby.RESP(0), all, cut.UnixMilli())
}

// TestLongExport leaves for a Redis under load. The export is killed, loses its connection, and meets cleared keys.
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
	lasts(t, "pause", ended.Sub(frozen), pauseMax)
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

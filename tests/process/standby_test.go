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
	lostWritesMax = 2 * time.Second
	takeOverMax   = 3 * time.Second
	pauseMax      = 4 * time.Second
)

// checkDuration logs a duration. With -switch-times, it also checks the limit.
func checkDuration(t *testing.T, description string, took, limit time.Duration) {
	t.Helper()
	t.Logf("%s: %v", description, took.Round(time.Millisecond))
	if *switchTimes && took > limit {
		t.Errorf("%s took too long, want at most %v", description, limit)
	}
}

// startWritesAndMoves runs the writers and moves shards until stop is called.
func startWritesAndMoves(t *testing.T, c *processes.Cluster, writers []*sequenceWriter) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	runAll(ctx, &running, writers)
	running.Go(func() { moveRandomly(ctx, c, 300*time.Millisecond, 16 /* shards */, strconv.Itoa) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// newTransferWriters returns those writers of newBackupWriters that transfer money in transactions. Unlike the others,
// they tolerate failed writes.
func newTransferWriters(t *testing.T, c *processes.Cluster) []*sequenceWriter {
	writers := newBackupWriters(t, c)
	return writers[len(writers)-len(collectionKinds):]
}

// waitFollowed waits until a standby has applied everything that was written before the call.
func waitFollowed(t *testing.T, standby *processes.Cluster) {
	t.Helper()
	began := time.Now()
	wait.For(t, "the standby has caught up", func() bool {
		closure, _ := report.ClosedStateOfCluster(standby.Status(), time.Now())
		return closure.Lag > 0 && closure.Lag < time.Since(began)
	})
}

// TestLongStandby runs a primary and a standby under load, while the archive process, the follow process and nodes of
// both clusters fail in turn. Then the primary is lost and the standby takes over. A third cluster follows the
// standby, and takes over without losing a write.
func TestLongStandby(t *testing.T) {
	primary := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	standby := processes.Bootstrap(t, 3, cluster.Shape{Shards: 64, Groups: 2})
	storeBulk(t, primary.Redis(0))
	writers, dir, tempDir := newTransferWriters(t, primary), filepath.Join(t.TempDir(), "place"), t.TempDir()
	startFollow := func(c *processes.Cluster) *processes.Process {
		return launch(t, "follow", c.Args("follow", dir, "--temp", tempDir)...)
	}
	archive, followProcess := primary.StartArchive(dir, "1s"), startFollow(standby)
	stop := startWritesAndMoves(t, primary, writers)
	followProcess.WaitLine("follows it", wait.Deadline)
	for _, injectFault := range []func(){
		func() {
			archive.Kill()
			archive = launch(t, "archive", primary.Args("backup", "archive", dir, "--every", "1s")...)
		},
		func() { followProcess.Kill(); followProcess = startFollow(standby) },
		func() {
			followProcess.Signal(syscall.SIGSTOP)
			pause(t.Context(), 3*time.Second)
			followProcess.Signal(syscall.SIGCONT)
		},
		func() { killAndRestart(t.Context(), standby) },
		func() { killAndRestart(t.Context(), primary) },
	} {
		pause(t.Context(), rand.N(time.Second))
		injectFault()
		waitFollowed(t, standby)
	}
	primary.MustVerify()
	standby.MustVerify()
	pause(t.Context(), rand.N(time.Second))
	cut := losePrimary(t, primary, archive, standby, followProcess, dir)
	stop()
	checkRestored(t, standby.RESP(0), writers, cut.UnixMilli())

	thirdCluster := processes.BootstrapDev(t, 1, cluster.Shape{Shards: 4, Groups: 2})
	archive, followProcess = standby.StartArchive(dir, "1s"), startFollow(thirdCluster)
	followProcess.WaitLine("follows it", wait.Deadline)
	if err := standby.Redis(0).Set(t.Context(), "last", "write", 0).Err(); err != nil {
		t.Fatal(err)
	}
	frozenAt := time.Now()
	standby.MustRun("freeze")
	if output := thirdCluster.MustRun("take-over", dir, "--temp", tempDir); !strings.Contains(output, "No write is lost") {
		t.Errorf("take-over said %q", output)
	}
	checkDuration(t, "pause", time.Since(frozenAt), pauseMax)
	checkRestored(t, thirdCluster.RESP(0), writers, cut.UnixMilli())
	if lastValue, err := thirdCluster.Redis(0).Get(t.Context(), "last").Result(); lastValue != "write" {
		t.Errorf("the last write is %q: %v", lastValue, err)
	}
	if archive.WaitExit(wait.Deadline) == 0 || !archive.HasPrinted("which is frozen now") {
		t.Errorf("the old archive said:\n%s", archive.Tail(5))
	}
	standby.MustVerify()
	thirdCluster.MustVerify()
}

// losePrimary kills a primary and its archive process, and has the standby take over. It returns the time after which
// writes are lost.
func losePrimary(t *testing.T, primary *processes.Cluster, archive *processes.Process, standby *processes.Cluster,
	followProcess *processes.Process, dir string) time.Time {
	t.Helper()
	lostAt := time.Now()
	archive.Kill()
	primary.KillAll()
	output := standby.MustRun("take-over", dir, "--accept-loss", "--temp", t.TempDir())
	checkDuration(t, "take-over", time.Since(lostAt), takeOverMax)
	cut, err := time.Parse(time.RFC3339, regexp.MustCompile(`\d{4}-\S+Z`).FindString(output))
	if err != nil || followProcess.WaitExit(wait.Deadline) != 0 || followProcess.HasPrinted("WARNING") {
		t.Fatalf("take-over said %q (%v), and the follower:\n%s", output, err, followProcess.Tail(10))
	}
	checkDuration(t, "lost", lostAt.Sub(cut), lostWritesMax)
	return cut
}

// TestTakeOverSpeed kills a primary at random times, under 5,000 writes a second as well as transfers and shard moves.
// The last round is a planned switchover.
func TestTakeOverSpeed(t *testing.T) {
	if *takeOvers == 0 {
		t.Skip("SKIPPED: make run NAME=switch-speed runs it")
	}
	for round := range *takeOvers + 1 {
		t.Run(strconv.Itoa(round), func(t *testing.T) { switchUnderLoad(t, round == *takeOvers) })
	}
}

func switchUnderLoad(t *testing.T, isPlanned bool) {
	primary := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	standby := processes.Bootstrap(t, 3, cluster.Shape{Shards: 64, Groups: 2})
	storeBulk(t, primary.Redis(0))
	writers, dir := newTransferWriters(t, primary), filepath.Join(t.TempDir(), "place")
	archive := primary.StartArchive(dir, "1s")
	followProcess := launch(t, "follow", standby.Args("follow", dir, "--temp", t.TempDir())...)
	followProcess.WaitLine("follows it", wait.Deadline)
	stop := startWritesAndMoves(t, primary, writers)
	load := startLoad(t, primary, "--rate", "5000", "--reads", "0")
	pause(t.Context(), time.Second+rand.N(2*time.Second))
	t.Logf("writes a second: %.0f", load.ratesSoFar())
	var cut time.Time
	if frozenAt := time.Now(); isPlanned {
		primary.MustRun("freeze")
		standby.MustRun("take-over", dir, "--temp", t.TempDir())
		checkDuration(t, "pause", time.Since(frozenAt), pauseMax)
		cut = time.Now()
	} else {
		cut = losePrimary(t, primary, archive, standby, followProcess, dir)
	}
	load.stop()
	stop()
	t.Logf("transfers: %v", writers)
	checkRestored(t, standby.RESP(0), writers, cut.UnixMilli())
}

// TestLongExport exports a cluster under load to Redis. The export is killed, loses its connection, and has to handle
// a FLUSHDB.
func TestLongExport(t *testing.T) {
	server := redistest.Start(t)
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	ctx, source, target := t.Context(), c.Redis(0), redisAt(t, server.Addr)
	mustDo := func(rdb *redis.Client, args ...any) {
		t.Helper()
		if err := rdb.Do(ctx, args...).Err(); err != nil {
			t.Fatal(args[0], err)
		}
	}
	storeBulk(t, source)
	fields := 10 * *exportMB
	for i := range fields {
		mustDo(source, "HSET", "large", i, bulkValue(i))
	}
	mustDo(source, "XADD", "stream", "1-1", "field", "value")
	mustDo(source, "XGROUP", "CREATE", "stream", "group", 0)
	mustDo(source, "XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", ">")
	mustDo(source, "SETBIT", "bits", 8<<20, 1)
	mustDo(source, "SET", "flotilla:export", "an application's")
	mustDo(databaseAt(t, c.RESP(0), 5), "SET", "flushed", "v")
	c.MustRun("etcd", "create", "left")
	writers, dir, tempDir := newTransferWriters(t, c), filepath.Join(t.TempDir(), "place"), t.TempDir()
	c.StartArchive(dir, "1s")
	args := []string{"export", dir, "redis://" + server.Addr, "--temp", tempDir, "--accept-loss"} // The flag leaves the etcd out.

	mustDo(target, "SET", "other", "v")
	if refusedExport := launch(t, "export", args...); refusedExport.WaitExit(wait.Deadline) == 0 || !refusedExport.HasPrinted("has keys") {
		t.Errorf("an export to a server with keys said:\n%s", refusedExport.Tail(5))
	}
	mustDo(target, "DEL", "other")
	stop := startWritesAndMoves(t, c, writers)
	export := launch(t, "export", args...)
	export.WaitLine("is left out", wait.Deadline)
	export.WaitLine("The export goes on until", wait.Deadline)
	export.Kill()
	export = launch(t, "export", args...)
	export.WaitLine("The export goes on until", wait.Deadline)
	mustDo(target, "CLIENT", "KILL", "TYPE", "normal")
	export.WaitLine("The export waits", wait.Deadline)
	mustDo(databaseAt(t, c.RESP(0), 5), "FLUSHDB")
	expiryMs := time.Now().Add(time.Hour).UnixMilli()
	mustDo(databaseAt(t, c.RESP(0), 3), "SET", "after the flush", "v", "PXAT", expiryMs)
	wait.For(t, "the server has a later key", func() bool {
		return databaseAt(t, server.Addr, 3).DBSize(ctx).Val() == 1
	})
	mustDo(source, "HSET", "large", "last", "field")
	mustDo(source, "SET", "deleted", "v")
	wait.For(t, "the server has a later key", func() bool { return target.Exists(ctx, "deleted").Val() == 1 })
	mustDo(source, "DEL", "deleted")
	hasFieldExpiry := target.Do(ctx, "HPEXPIRETIME", "none", "FIELDS", 1, "f").Err() == nil
	if hasFieldExpiry {
		mustDo(source, "HSET", "timed", "f", "v", "g", "w")
		mustDo(source, "HPEXPIREAT", "timed", expiryMs, "FIELDS", 1, "f")
	}

	frozenAt := time.Now()
	c.MustRun("freeze")
	if export.WaitExit(wait.Deadline) != 0 {
		t.Fatal(export.Tail(10))
	}
	endedAt := time.Now()
	stop()
	checkDuration(t, "pause", endedAt.Sub(frozenAt), pauseMax)
	t.Logf("%s; fields expire: %v; written: %v", export.Tail(1), hasFieldExpiry, writers)
	checkRestored(t, server.Addr, writers, endedAt.UnixMilli())
	db3, db5 := databaseAt(t, server.Addr, 3), databaseAt(t, server.Addr, 5)
	// Each check is a pair of the actual and the expected value.
	checks := map[string][2]any{
		"fields of the large hash": {target.HLen(ctx, "large").Val(), fields + 1},
		"one of them is right":     {target.HGet(ctx, "large", "2").Val() == bulkValue(2), true},
		"pending entries":          {target.XPending(ctx, "stream", "group").Val().Count, 1},
		"the first bit":            {target.BitPos(ctx, "bits", 1).Val(), 8 << 20},
		"deleted keys":             {target.Exists(ctx, "deleted").Val() + db5.DBSize(ctx).Val(), 0},
		"an expiry":                {db3.PExpireTime(ctx, "after the flush").Val().Milliseconds(), expiryMs},
		"the key that has the name of the export's marker": {target.Get(ctx, "flotilla:export").Val(), "an application's"},
	}
	if hasFieldExpiry {
		expiries := target.Do(ctx, "HPEXPIRETIME", "timed", "FIELDS", 2, "f", "g").Val()
		checks["expiries of fields"] = [2]any{expiries, []int64{expiryMs, -1}}
	}
	for name, c := range checks {
		if fmt.Sprint(c[0]) != fmt.Sprint(c[1]) {
			t.Errorf("%s: %v, want %v", name, c[0], c[1])
		}
	}
}

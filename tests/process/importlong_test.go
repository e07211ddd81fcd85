//go:build process && long

package process

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	importTools = flag.String("import-tools", "../../bin/servers",
		"the directory that has redis/bin/redis-server and valkey/bin/valkey-server")
	importKeys = flag.Int("import-keys", 100_000, "how many keys TestImportOfManyKeys copies")
)

// TestImportFromLaterServers imports from Redis 8 with a diskless sync, and from Valkey 9 with a disk-based one.
func TestImportFromLaterServers(t *testing.T) {
	t.Run("Redis 8", func(t *testing.T) { importEqualsAReplica(t, *importTools+"/redis/bin/redis-server") })
	t.Run("Valkey 9", func(t *testing.T) {
		importEqualsAReplica(t, *importTools+"/valkey/bin/valkey-server", "--repl-diskless-sync", "no")
	})
}

// keepWriting increments counters and appends to lists until stop is called. It ignores errors.
func keepWriting(t *testing.T, r redis.UniversalClient) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	writing.Go(func() {
		for pause(ctx, 5*time.Millisecond) {
			r.Pipelined(ctx, func(p redis.Pipeliner) error {
				for range 5 {
					p.Incr(ctx, fmt.Sprint("counter:", rand.N(100)))
					p.RPush(ctx, fmt.Sprint("list:", rand.N(10)), rand.N(100))
				}
				return nil
			})
		}
	})
	stop = sync.OnceFunc(func() { cancel(); writing.Wait() })
	t.Cleanup(stop)
	return stop
}

// TestImportThroughKills kills the importer or a node 20 times, cuts the replication link, and fails the source over.
// The importer must continue each time, and the cluster must end up with the contents of the source.
func TestImportThroughKills(t *testing.T) {
	s := startSource(t, "redis-server")
	c, replica := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16}), s.startReplica("redis-server")
	stop := keepWriting(t, plainRedis(t, s.addr, 0))
	importer := startImport(t, c, s.url())
	for round := range 20 {
		pause(t.Context(), rand.N(500*time.Millisecond))
		if round%4 == 3 {
			s.mustDo("CLIENT", "KILL", "TYPE", "replica")
			killAndRestart(t.Context(), c)
			continue
		}
		importer.Kill()
		importer = launch(t, "import", c.Args("import", s.url())...)
		importer.WaitLine("Continuing an earlier import", wait.Deadline)
	}
	s.mustDo("FAILOVER", "TO", "127.0.0.1", strings.TrimPrefix(replica.addr, "127.0.0.1:"))
	replica.waitInfo("role:master")
	importer.WaitLine("is not a master", wait.Deadline)
	stop()
	keepWriting(t, plainRedis(t, replica.addr, 0))
	importer.Kill()
	importer = startImport(t, c, replica.url())
	finishImport(t, c, importer, replica.url())
	if importer.HasPrinted("Copied") {
		t.Error("the importer made a new copy, want it to continue the earlier import")
	}
	checkSameContents(t, describeContents(t, c.RESP(0), 1 /* databases */, false /* withFieldExpiry */),
		describeContents(t, replica.addr, 1 /* databases */, false /* withFieldExpiry */))
}

// TestImportAfterAStop keeps renewing the TTLs of keys at the source while the importer is down for 30 s. The keys
// must not expire in the cluster. The test then stops the importer again and overflows the replication backlog. The
// importer must name the setting to raise, and still copy everything.
func TestImportAfterAStop(t *testing.T) {
	s, c := startSource(t, "redis-server"), processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	renew := func(ms int) {
		s.mustDo("EVAL", "for i = 1, 800 do redis.call('incr', i); redis.call('pexpire', i, ARGV[1]) end return 1", 0, ms)
	}
	importer := startImport(t, c, s.url())
	renew(10_000)
	s.mustDo("WAIT", 1, 0)
	importer.Kill()
	for range 30 {
		pause(t.Context(), time.Second)
		renew(10_000)
	}
	renew(3_600_000)
	importer = startImport(t, c, s.url())
	s.mustDo("WAIT", 1, 0)
	got := describeContents(t, c.RESP(0), 1 /* databases */, false /* withFieldExpiry */)
	delete(got, "0 flotilla:import")
	checkSameContents(t, got, describeContents(t, s.addr, 1 /* databases */, false /* withFieldExpiry */))

	importer.Kill()
	s.mustDo("CONFIG", "SET", "repl-backlog-size", "16kb")
	s.mustDo("DEL", 1)
	for range 100 {
		s.mustDo("SET", "filler", strings.Repeat("x", 100_000))
	}
	importer = startImport(t, c, s.url())
	if !importer.HasPrinted("next commands: run CONFIG SET repl-backlog-size") {
		t.Error("the importer does not name the setting")
	}
	finishImport(t, c, importer, s.url())
	checkSameContents(t, describeContents(t, c.RESP(0), 1 /* databases */, false /* withFieldExpiry */),
		describeContents(t, s.addr, 1 /* databases */, false /* withFieldExpiry */))
}

// TestImportAfterALargeFlush flushes more keys at the source than one transaction can delete, so the importer must
// make a new copy.
func TestImportAfterALargeFlush(t *testing.T) {
	s := startSource(t, "redis-server", "--enable-debug-command", "yes")
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	s.mustDo("DEBUG", "POPULATE", 400_000)
	plainRedis(t, s.addr, 1 /* database */).Set(t.Context(), "stays", 1, 0)
	importer := startImport(t, c, s.url())
	s.mustDo("FLUSHDB")
	s.mustDo("INCR", "after")
	importer.WaitLine("Copying again, because the source was flushed", wait.Deadline)
	finishImport(t, c, importer, s.url())
	checkSameContents(t, describeContents(t, c.RESP(0), 2 /* databases */, false /* withFieldExpiry */),
		describeContents(t, s.addr, 2 /* databases */, false /* withFieldExpiry */))
}

// TestImportFromARestartedSource checks that an import continues if the source saved all writes before its restart. If
// the source starts from an old file or from none, the importer must stop and the cluster must keep its keys.
func TestImportFromARestartedSource(t *testing.T) {
	s, c := startSource(t, "redis-server"), processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	importer := startImport(t, c, s.url())
	increment := func() {
		s.mustDo("INCR", "n")
		s.mustDo("WAIT", 1, 0)
	}
	increment()
	s.Do(t.Context(), "SHUTDOWN", "SAVE")
	s.process.WaitExit(wait.Deadline)
	s.start()
	increment()
	s.mustDo("SAVE")
	increment()
	s.process.Kill()
	s.start()
	checkRefuses := func(importer *processes.Process) {
		t.Helper()
		if code := importer.WaitExit(wait.Deadline); code != 1 || !importer.HasPrinted("it was restarted") {
			t.Fatalf("the importer has ended with %d, and should say that the source was restarted", code)
		}
		if _, stderr, code := c.Run("import", "finish", s.url()); code != 1 || !strings.Contains(stderr, "history") {
			t.Fatalf("import finish exited with %d, want a refusal that mentions the history: %s", code, stderr)
		}
	}
	checkRefuses(importer)
	checkRefuses(launch(t, "import", c.Args("import", s.url())...))
	s.process.Kill()
	if err := os.Remove(filepath.Join(s.dir, "dump.rdb")); err != nil {
		t.Fatal(err)
	}
	s.start()
	checkRefuses(launch(t, "import", c.Args("import", s.url())...))
	c.MustRun("import", "finish", "--source-stopped", s.url())
	if n, err := c.Redis(0).Incr(t.Context(), "n").Result(); n != 4 {
		t.Errorf("the counter is %d after 4 increments: %v", n, err)
	}
}

// startShardedSource starts a Redis Cluster of three masters with one replica each. The masters come first in the
// result.
func startShardedSource(t *testing.T) (nodes []*source) {
	createArgs := []string{"--cluster-yes", "--cluster", "create"}
	for range 6 {
		s := startSource(t, "redis-server", "--cluster-enabled", "yes", "--cluster-node-timeout", "3000")
		nodes = append(nodes, s)
		createArgs = append(createArgs, s.addr)
	}
	if out, err := exec.Command("redis-cli",
		append(createArgs, "--cluster-replicas", "1")...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for i, s := range nodes {
		wait.For(t, "the Redis Cluster is up", func() bool {
			return strings.Contains(s.ClusterInfo(t.Context()).Val(), "cluster_state:ok")
		})
		if i >= 3 {
			s.waitInfo("master_link_status:up")
		}
	}
	return nodes
}

// TestImportFromARedisCluster checks that an import stops if a slot moves or a master is flushed, and that it survives
// the loss of a master.
func TestImportFromARedisCluster(t *testing.T) {
	nodes, c := startShardedSource(t), processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	checkStops := func(wantMessage string, disturb func()) {
		importer := startImport(t, c, nodes[4].url())
		disturb()
		if code := importer.WaitExit(wait.Deadline); code != 1 || !importer.HasPrinted(wantMessage) {
			t.Fatalf("the importer has ended with %d, and should say %q", code, wantMessage)
		}
		c.MustRun("backup", "abandon", "import")
	}
	checkStops("slots must not move", func() {
		nodes[0].mustDo("CLUSTER", "SETSLOT", 0, "MIGRATING",
			nodes[1].mustDo("CLUSTER", "MYID"))
	})
	nodes[0].mustDo("CLUSTER", "SETSLOT", 0, "STABLE")
	checkStops("was flushed", func() { nodes[1].mustDo("FLUSHALL") })

	clusterClient := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{nodes[1].addr}})
	defer clusterClient.Close()
	keepWriting(t, clusterClient)
	wait.For(t, "there are keys", func() bool { return nodes[0].DBSize(t.Context()).Val() > 10 })
	importer := startImport(t, c, nodes[0].url(), "--accept-loss") // The replica may miss the last writes.
	nodes[0].process.Kill()
	var masters []*source
	wait.For(t, "a replica has taken over", func() bool {
		masters = nil
		for _, s := range nodes[1:] {
			if strings.Contains(s.Info(t.Context()).Val(), "role:master") {
				masters = append(masters, s)
			}
		}
		return len(masters) == 3 && strings.Contains(nodes[1].ClusterInfo(t.Context()).Val(), "cluster_slots_ok:16384")
	})
	wait.For(t, "the importer has found the new master",
		func() bool { return importer.HasPrinted("Continuing") || importer.HasPrinted("again") })
	finishImport(t, c, importer, nodes[1].url())
	want := make(map[string]string)
	for _, s := range masters {
		maps.Copy(want, describeContents(t, s.addr, 1 /* databases */, false /* withFieldExpiry */))
	}
	checkSameContents(t, describeContents(t, c.RESP(0), 1 /* databases */, false /* withFieldExpiry */), want)
}

// TestImportWithRightsAndTLS imports over TLS. The importer's users at the source and in the cluster have only the ACL
// rules that docs/reference/migrate.md lists.
func TestImportWithRightsAndTLS(t *testing.T) {
	ca, files, port := tlstest.NewCA(t, "source"), tlstest.FilesIn(t.TempDir()), fmt.Sprint(porttest.ReserveBlock(t))
	files.Write(t, ca.Node(t, "127.0.0.1"), ca)
	s := startSource(t, "redis-server", "--tls-port", port, "--tls-cert-file", files.Cert, "--tls-key-file", files.Key,
		"--tls-ca-cert-file", files.CA, "--min-replicas-max-lag", "0")
	s.mustDo("SET", "k", "v")
	s.mustDo("FUNCTION", "LOAD", "#!lua name=shop\nredis.register_function('f', function() end)")
	s.mustDo("ACL", "SETUSER", "flotilla", "on", ">secret", "+info", "+time", "+replconf", "+cluster|nodes")
	c := startAccessCluster(t)
	c.createFromManual("restore")
	c.mustRunAs("ops", "user", "set", "restore", "+@read", "+@write")
	c.waitUsers()
	loginArgs := "rediss://127.0.0.1:" + port + " --redis-user flotilla --redis-password-file " + c.writeFile("secret",
		"secret\n")
	clientFiles := tlstest.FilesIn(t.TempDir())
	clientFiles.Write(t, ca.Client(t), ca)
	sourceArgs := loginArgs + " --redis-ca " + files.CA + " --redis-cert " + clientFiles.Cert + " --redis-key " + clientFiles.Key
	c.wantOutput("restore", "import "+loginArgs+" --redis-ca "+files.CA, 1, "--redis-cert")
	c.wantOutput("restore", "import "+loginArgs, 1, "certificate")
	c.wantOutput("restore", "import "+s.url()+" --redis-user flotilla", 1, "WRONGPASS")
	c.wantOutput("restore", "import "+sourceArgs, 1, "NOPERM", "The cluster is open, and has no keys")
	s.mustDo("ACL", "SETUSER", "flotilla", "+psync")
	c.wantOutput("restore", "import "+sourceArgs, 1, `Cannot import the functions "#!lua name=shop"`, "has no keys")
	s.mustDo("FUNCTION", "FLUSH")
	importer := launch(t, "import", c.argsAs("restore", strings.Fields("import "+sourceArgs)...)...)
	importer.WaitLine("In step", wait.Deadline)
	s.mustDo("FLUSHDB")
	s.runWriteCommands("")
	s.mustDo("WAIT", 1, 0)
	finishUntilOutput := func(want string) {
		// Retry, because import finish refuses while the lag is high.
		wait.NoError(t, func() error {
			stdout, stderr, _ := flotilla(t, c.argsAs("restore", strings.Fields("import finish "+sourceArgs)...)...)
			if !strings.Contains(stdout+stderr, want) {
				return errors.New(stdout + stderr)
			}
			return nil
		})
	}
	finishUntilOutput("--source-stopped")
	s.mustDo("ACL", "SETUSER", "flotilla", "+config|get", "+config|set", "+client|kill")
	finishUntilOutput("is open")
	if err := plainRedis(t, s.addr, 0).Set(t.Context(), "late", 1, 0).Err(); !redis.HasErrorPrefix(err, "NOREPLICAS") {
		t.Errorf("a write at the source after the import returned %v, want NOREPLICAS", err)
	}
	c.wantOutput("ops", "get n", 0, "14")
}

// TestImportOfManyKeys copies keys of 100 bytes, and logs the lag while they are overwritten.
func TestImportOfManyKeys(t *testing.T) {
	s, c := startSource(t, "redis-server", "--enable-debug-command", "yes"), processes.Bootstrap(t, 3, cluster.Shape{})
	s.mustDo("DEBUG", "POPULATE", *importKeys, "key", 100)
	began := time.Now()
	importer := startImport(t, c, s.url())
	checkDuration(t, "copy", time.Since(began), 40*time.Second)
	ctx, value := t.Context(), strings.Repeat("v", 100)
	finishUnderLoad(t, c, s, importer, 20_000 /* writes a second */, func(p redis.Pipeliner) {
		p.Set(ctx, fmt.Sprint("key:", rand.N(*importKeys)), value, 0)
	})
	checkSameSize(t, c, s)
}

func checkSameSize(t *testing.T, c *processes.Cluster, s *source) {
	t.Helper()
	// Retry, because DBSIZE may time out on a busy cluster.
	wait.NoError(t, func() error {
		got, err := c.Redis(0).DBSize(t.Context()).Result()
		if want := plainRedis(t, s.addr, 0).DBSize(t.Context()).Val(); err == nil && got != want {
			return wait.Permanent(fmt.Errorf("%d keys, want %d", got, want))
		}
		return err
	})
}

// TestImportOfLargeCollections imports a hash and sorted sets, logs the lag under mixed writes, and exports the data
// again. With -import-keys 1000000, the hash has 100 MB.
func TestImportOfLargeCollections(t *testing.T) {
	s, c := startSource(t, "redis-server"), processes.Bootstrap(t, 3, cluster.Shape{})
	s.mustDo("EVAL", `for i = 1, ARGV[1] / 10 do redis.call('hset', 'hash', i, string.rep(redis.sha1hex(i), 25)) end
		for i = 1, ARGV[1] / 5 do redis.call('zadd', 'zset:' .. i % 4, i, i) end return 1`, 0, *importKeys)
	importer := startImport(t, c, s.url())
	t.Log(importer.Tail(2))
	ctx, value := t.Context(), strings.Repeat("v", 100)
	finishUnderLoad(t, c, s, importer, 5_000 /* writes a second */, func(p redis.Pipeliner) {
		switch n := rand.N(*importKeys / 5); rand.N(4) {
		case 0:
			p.ZIncrBy(ctx, fmt.Sprint("zset:", n%4), 1000, strconv.Itoa(n))
		case 1:
			p.HSet(ctx, fmt.Sprint("user:", n), "field", value)
		case 2:
			p.LPush(ctx, fmt.Sprint("list:", n%100), value)
		default:
			p.Incr(ctx, fmt.Sprint("counter:", n))
		}
	})
	checkSameSize(t, c, s)
	sourceClient := plainRedis(t, s.addr, 0) // import finish has closed the earlier connections
	for i := range 4 {
		for _, readCommand := range [][]any{
			{"ZRANGE", fmt.Sprint("zset:", i), 0, -1, "WITHSCORES"}, {"LLEN", fmt.Sprint("list:", i)},
		} {
			got, err := plainRedis(t, c.RESP(0), 0).Do(ctx, readCommand...).Result()
			if err != nil || fmt.Sprint(got) != fmt.Sprint(sourceClient.Do(ctx, readCommand...).Val()) {
				t.Errorf("the reply to %v differs between the cluster and the source (error %v)", readCommand, err)
			}
		}
	}
	fields := make(map[string]string)
	for pair := range slices.Chunk(slices.Collect(c.Redis(0).HScan(ctx, "hash", 0, "", 1000).Iterator().Vals(ctx)), 2) {
		fields[pair[0]] = pair[1]
	}
	want := sourceClient.HGetAll(ctx, "hash").Val()
	if len(want) != *importKeys/10 || !maps.Equal(fields, want) {
		t.Errorf("the hash differs: it has %d fields, want %d", len(fields), len(want))
	}
	exportTarget := startSource(t, "redis-server")
	exportTo(t, c, exportTarget, func() {})
	if got := exportTarget.HGetAll(ctx, "hash").Val(); !maps.Equal(got, want) {
		t.Errorf("the exported hash differs: it has %d fields, want %d", len(got), len(want))
	}
}

// exportTo exports a cluster to a Redis server. It calls beforeFreeze while the export is running.
func exportTo(t *testing.T, c *processes.Cluster, target *source, beforeFreeze func()) {
	t.Helper()
	location := t.TempDir()
	c.StartArchive(location, "1s")
	export := launch(t, "export", "export", location, target.url())
	export.WaitLine("until flotilla freeze", wait.Deadline)
	beforeFreeze()
	c.MustRun("freeze")
	if code := export.WaitExit(wait.Deadline); code != 0 {
		t.Fatalf("the export has ended with %d", code)
	}
}

// finishUnderLoad sends rate writes a second to the source, measures the importer's lag with WAIT for ten seconds, and
// finishes the import. If import finish refuses under this load, finishUnderLoad stops writing and tries again.
func finishUnderLoad(t *testing.T, c *processes.Cluster, s *source, importer *processes.Process, rate int,
	write func(redis.Pipeliner)) {
	ctx, stop := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	defer writing.Wait()
	defer stop()
	const period, loadTime = 10 * time.Millisecond, 10 * time.Second
	began, sourceClient := time.Now(), plainRedis(t, s.addr, 0)
	var written atomic.Int64
	writing.Go(func() {
		for due := began; pause(ctx, time.Until(due)); due = due.Add(period) {
			p := sourceClient.Pipeline()
			for range rate / int(time.Second/period) {
				write(p)
			}
			if commands, err := p.Exec(ctx); err == nil { // the source refuses writes once the import has finished
				written.Add(int64(len(commands)))
			}
		}
	})
	var lags []time.Duration
	for time.Since(began) < loadTime && pause(ctx, 100*time.Millisecond) {
		sentAt := time.Now()
		s.mustDo("INCR", "probe")
		for s.mustDo("WAIT", 1, 1000) == int64(0) && time.Since(began) < 2*loadTime {
		}
		lags = append(lags, time.Since(sentAt).Round(time.Millisecond))
	}
	slices.Sort(lags)
	t.Logf("%.0f writes a second: the median lag is %v",
		float64(written.Load())/time.Since(began).Seconds(), lags[len(lags)/2])
	checkDuration(t, "longest lag", lags[len(lags)-1], time.Second)
	finishBegan := time.Now()
	if _, stderr, code := c.Run("import", "finish", s.url()); code != 0 {
		t.Log("under load: ", stderr)
		if *switchTimes {
			t.Error("import finish was refused under load, want it to succeed")
		}
		stop()
		finishImport(t, c, importer, s.url())
		return
	}
	checkDuration(t, "finish under load", time.Since(finishBegan), time.Second)
	if code := importer.WaitExit(wait.Deadline); code != 0 {
		t.Fatalf("the importer has ended with %d", code)
	}
}

// TestAShopComesAndLeaves migrates an application to Flotilla and back, following docs/migrate.md. The application
// takes orders, and has Sidekiq jobs waiting.
func TestAShopComesAndLeaves(t *testing.T) {
	sidekiq := jobQueues[1]
	sidekiq.skipIfMissing(t)
	s, c := startSource(t, "redis-server"), processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	shop := &shop{t: t, program: sidekiq.program, runsByJob: make(map[string]int)}
	stop := shop.open(s.addr)
	importer := startImport(t, c, s.url())
	shop.waitProgress()
	finishImport(t, c, importer, s.url())
	stop()

	stop = shop.open(c.RESP(0))
	exportTarget := startSource(t, "redis-server")
	exportTo(t, c, exportTarget, shop.waitProgress)
	stop()

	shop.mu.Lock()
	pushedJobs := shop.pushedJobs
	shop.mu.Unlock()
	stop = shop.open(exportTarget.addr)
	wait.NoError(t, func() error {
		shop.mu.Lock()
		defer shop.mu.Unlock()
		for _, name := range pushedJobs {
			if shop.runsByJob[name] != 1 {
				return fmt.Errorf("%s was done %d times", name, shop.runsByJob[name])
			}
		}
		return nil
	})
	stop()
	for _, order := range shop.orders {
		if n, err := exportTarget.Get(t.Context(), order).Int(); n != 1 {
			t.Fatalf("%s was acknowledged, but its counter is %d (error %v), want 1", order, n, err)
		}
	}
	t.Logf("%d jobs, %d orders", len(pushedJobs), len(shop.orders))
}

// shop is an application that writes an order and pushes a job 50 times a second.
type shop struct {
	t         *testing.T
	program   []string
	nextOrder int
	// orders lists the orders that were acknowledged.
	orders []string

	// mu guards the fields below.
	mu sync.Mutex
	// pushedJobs lists the jobs whose push was acknowledged.
	pushedJobs []string
	runsByJob  map[string]int
}

// waitProgress waits until more than 50 further jobs are done.
func (s *shop) waitProgress() {
	count := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.runsByJob)
	}
	before := count()
	wait.For(s.t, "jobs are done", func() bool { return count() > before+50 })
}

// open runs the shop on a server until stop is called.
func (s *shop) open(addr string) (stop func()) {
	program, orderClient := programCommand(s.t.Context(), s.program, []string{addr}), plainRedis(s.t, addr, 0)
	in, inErr := program.StdinPipe()
	out, outErr := program.StdoutPipe()
	if err := errors.Join(inErr, outErr, program.Start()); err != nil {
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		defer in.Close()
		for ; pause(ctx, 20*time.Millisecond); s.nextOrder++ {
			if order := fmt.Sprint("order:", s.nextOrder); orderClient.Incr(s.t.Context(), order).Err() == nil {
				s.orders = append(s.orders, order)
				fmt.Fprintf(in, "job-%d\n", s.nextOrder)
			}
		}
	})
	running.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			var event, name string
			fmt.Sscan(lines.Text(), &event, &name)
			s.mu.Lock()
			switch event {
			case "pushed":
				s.pushedJobs = append(s.pushedJobs, name)
			case "done":
				s.runsByJob[name]++
			}
			s.mu.Unlock()
		}
	})
	stop = sync.OnceFunc(func() { cancel(); running.Wait(); program.Wait() })
	s.t.Cleanup(stop)
	s.waitProgress()
	return stop
}

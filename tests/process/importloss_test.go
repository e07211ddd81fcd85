//go:build process && long

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// checkRefusesLoss runs a command and checks that it fails with an error that contains text and mentions --accept-loss.
func checkRefusesLoss(t *testing.T, c *processes.Cluster, text string, args ...string) {
	t.Helper()
	stdout, stderr, code := c.Run(args...)
	if code != 1 || !strings.Contains(stderr, text) || !strings.Contains(stderr, "--accept-loss") {
		t.Fatalf("%v has ended with %d, and should say %q: %s%s", args, code, text, stdout, stderr)
	}
	t.Log(stderr)
}

// TestImportFromASourceThatEvicts makes the source's replication backlog as large as its memory limit, so that a full
// backlog evicts keys. With such a backlog, an import must refuse to start. If the backlog is enlarged during the
// import, the importer must stop at the first eviction, and the cluster must keep all keys.
func TestImportFromASourceThatEvicts(t *testing.T) {
	s := startSource(t, "redis-server", "--maxmemory", "16mb", "--maxmemory-policy", "volatile-lru",
		"--repl-backlog-size", "16mb")
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	s.mustDo("EVAL", "for i = 1, 2000 do redis.call('set', i, i, 'ex', 3600) end return 1", 0)
	checkRefusesLoss(t, c, "will evict keys", "import", s.url())
	s.waitInfo("repl_backlog_active:0")

	s.mustDo("CONFIG", "SET", "repl-backlog-size", "1mb")
	importer := startImport(t, c, s.url())
	s.mustDo("CONFIG", "SET", "repl-backlog-size", "16mb")
	importer.WaitLine("will evict keys", wait.Deadline)
	for s.mustDo("DBSIZE").(int64) > 0 {
		s.Publish(t.Context(), "filler", strings.Repeat("x", 100_000))
	}
	if code := importer.WaitExit(wait.Deadline); code != 1 || !importer.HasPrinted("has evicted") {
		t.Fatalf("the importer has ended with %d, and should name the eviction", code)
	}
	checkRefusesLoss(t, c, "has evicted 2000", "import", "finish", s.url())
	checkRefusesLoss(t, c, "only copy", "backup", "abandon", "import")
	if n, err := c.Redis(0).DBSize(t.Context()).Result(); n != 2001 {
		t.Errorf("the cluster has %d keys, want all 2000 and the key with the import's position: %v", n, err)
	}
	c.MustRun("backup", "abandon", "import", "--accept-loss")
}

// TestImportFinishAfterAFailover checks that import finish refuses after a failover of the source, and that the import
// can be finished from the new master. The old master must then refuse writes too, even if it is promoted again.
func TestImportFinishAfterAFailover(t *testing.T) {
	s := startSource(t, "redis-server")
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	importer := startImport(t, c, s.url())
	s.mustDo("FAILOVER") // The import is the only replica so far.
	importer.WaitLine("FAILOVER ABORT", wait.Deadline)
	s.mustDo("FAILOVER", "ABORT")
	importer.Kill()
	importer = startImport(t, c, s.url())
	replica := s.startReplica("redis-server")
	s.waitInfo("port=" + strings.TrimPrefix(replica.addr, "127.0.0.1:") + ",state=online")
	s.mustDo("FAILOVER", "TO", "127.0.0.1", strings.TrimPrefix(replica.addr, "127.0.0.1:"))
	s.waitInfo("master_link_status:up")
	for i := range 100 {
		replica.mustDo("SET", i, i)
	}
	checkRefusesLoss(t, c, replica.addr+" answers", "import", "finish", "--source-stopped", s.url())
	importer.Kill()
	finishImport(t, c, startImport(t, c, replica.url()), replica.url())
	checkSameSize(t, c, replica)
	s.mustDo("REPLICAOF", "NO", "ONE")
	if err := s.Set(t.Context(), "late", 1, 0).Err(); !strings.Contains(fmt.Sprint(err), "NOREPLICAS") {
		t.Errorf("a write after the next failover returned %v, want NOREPLICAS", err)
	}
}

// TestImportFromARedisClusterThatLosesAShard checks that the cluster keeps the keys of a lost source shard, and still
// gets the last writes of the other shards.
func TestImportFromARedisClusterThatLosesAShard(t *testing.T) {
	nodes, c := startShardedSource(t), processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	importer := startImport(t, c, nodes[0].url())
	nodes[0].mustDo("SET", "b", 1)
	nodes[0].mustDo("WAIT", 2, 0)
	importer.Kill()
	nodes[0].mustDo("SET", "{b}lost", 1)
	nodes[0].mustDo("WAIT", 1, 0)
	nodes[2].mustDo("SET", "a", 1)
	nodes[0].process.Kill()
	checkRefusesLoss(t, c, "ahead of the import", "import", "finish", "--source-stopped", nodes[0].url())

	var promoted *source
	wait.For(t, "a replica has taken over", func() bool {
		for _, promoted = range nodes[3:] {
			if promoted.Exists(t.Context(), "b").Val() == 1 {
				return true
			}
		}
		return false
	})
	startImport(t, c, promoted.url())
	promoted.process.Kill()
	checkRefusesLoss(t, c, "only copy", "backup", "abandon", "import")
	c.MustRun("import", "finish", "--source-stopped", nodes[1].url())
	if n, err := c.Redis(0).Exists(t.Context(), "a", "b", "{b}lost").Result(); n != 3 {
		t.Errorf("the cluster has %d of 3 keys: %v", n, err)
	}
}

func TestASourceRefusesWritesAfterARestart(t *testing.T) {
	config := filepath.Join(t.TempDir(), "redis.conf")
	if err := os.WriteFile(config, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s, c := startSource(t, "redis-server", config), processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	finishImport(t, c, startImport(t, c, s.url()), s.url())
	s.process.Kill()
	s.start()
	if err := s.Set(t.Context(), "late", 1, 0).Err(); !strings.Contains(fmt.Sprint(err), "NOREPLICAS") {
		t.Errorf("a write after the restart returned %v, want NOREPLICAS", err)
	}
}

// TestAbandonChecksASourceWithTLS empties a TLS source while no importer runs. Then backup abandon must refuse to
// delete the only copy.
func TestAbandonChecksASourceWithTLS(t *testing.T) {
	ca, port := tlstest.NewCA(t, "source"), fmt.Sprint(porttest.ReserveBlock(t))
	serverFiles, clientFiles := tlstest.FilesIn(t.TempDir()), tlstest.FilesIn(t.TempDir())
	serverFiles.Write(t, ca.Node(t, "127.0.0.1"), ca)
	clientFiles.Write(t, ca.Client(t), ca)
	s := startSource(t, "redis-server", "--tls-port", port, "--tls-cert-file", serverFiles.Cert, "--tls-key-file", serverFiles.Key,
		"--tls-ca-cert-file", serverFiles.CA)
	s.mustDo("SET", "k", "v")
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	urlArgs, abandonArgs := []string{"rediss://127.0.0.1:" + port}, []string{"backup", "abandon", "import"}
	caFlags := []string{"--redis-ca", clientFiles.CA}
	loginFlags := slices.Concat(caFlags, []string{"--redis-cert", clientFiles.Cert, "--redis-key", clientFiles.Key})

	startImport(t, c, slices.Concat(urlArgs, loginFlags)...).Kill()
	checkRefusesLoss(t, c, "client certificate", slices.Concat([]string{"import", "finish", "--source-stopped"}, urlArgs, caFlags)...)
	c.MustRun(slices.Concat(abandonArgs, loginFlags)...)

	startImport(t, c, slices.Concat(urlArgs, loginFlags)...).Kill()
	s.process.Kill()
	s.start()
	checkRefusesLoss(t, c, "only copy", slices.Concat(abandonArgs, loginFlags)...)
	checkRefusesLoss(t, c, "cannot find out", abandonArgs...)
}

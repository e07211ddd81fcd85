//go:build process && long

package process

import (
	"maps"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// withEachServer runs a test with Redis 7, Redis 8 and Valkey.
func withEachServer(t *testing.T, test func(t *testing.T, program string)) {
	t.Run("Redis 7", func(t *testing.T) { test(t, "redis-server") })
	t.Run("Redis 8", func(t *testing.T) { test(t, *importTools+"/redis/bin/redis-server") })
	t.Run("Valkey 9", func(t *testing.T) { test(t, *importTools+"/valkey/bin/valkey-server") })
}

func TestImportOfAnAOFDirectory(t *testing.T) {
	withEachServer(t, func(t *testing.T, program string) {
		for _, preamble := range []string{"yes", "no"} {
			t.Run("preamble "+preamble, func(t *testing.T) { importAOF(t, program, preamble) })
		}
	})
}

// importAOF runs all write commands both before and after an AOF rewrite, and imports the AOF. The cluster must then
// equal a server that has loaded the same AOF.
func importAOF(t *testing.T, program, preamble string) {
	s := startSource(t, program, "--appendonly", "yes", "--aof-use-rdb-preamble", preamble,
		"--aof-timestamp-enabled", "yes", "--appendfsync", "no")
	c, dir := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16}), filepath.Join(s.dir, "appendonlydir")
	hasFieldExpiry := s.Do(t.Context(), "HTTL", "k", "FIELDS", 1, "a").Err() == nil
	s.runWriteCommands("base:")
	s.writeLargeValues("base:")
	s.mustDo("BGREWRITEAOF")
	s.waitInfo("aof_rewrite_in_progress:0")
	s.runWriteCommands("later:")
	s.writeLargeValues("base:")
	s.process.Kill()
	parts, _ := filepath.Glob(filepath.Join(dir, "*.2.*"))
	for _, part := range parts {
		if _, stderr, code := c.Run("import", part); code != 1 || !strings.Contains(stderr, "only a part of an AOF") {
			t.Errorf("the import of %s exited with %d, want a refusal: %s", part, code, stderr)
		}
	}
	c.MustRun("import", "--dry-run", dir)
	c.MustRun("import", dir)
	s.start()
	checkSameContents(t, describeContents(t, c.RESP(0), client.Databases, hasFieldExpiry), describeContents(t, s.addr, client.Databases, hasFieldExpiry))
}

func TestImportOfAPipeForEachMaster(t *testing.T) {
	nodes, c := startShardedSource(t), processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
	want := make(map[string]string)
	for _, s := range nodes[:3] {
		for key := range 2000 {
			s.Do(t.Context(), "SET", key, "v") // A master refuses the keys of the others.
		}
		maps.Copy(want, describeContents(t, s.addr, 1 /* databases */, false /* withFieldExpiry */))
	}
	startPipe := func(node int, filter string) string {
		path := filepath.Join(t.TempDir(), "pipe")
		if err := syscall.Mkfifo(path, 0o600); err != nil {
			t.Fatal(err)
		}
		writer := exec.CommandContext(t.Context(), "sh", "-c", `exec >"$2"; redis-cli -u "$0" --rdb - | $1`,
			nodes[node].url(), filter, path)
		if err := writer.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { writer.Wait() })
		return path
	}
	c.MustRun("import", "--dry-run", nodes[0].url())
	if _, stderr, _ := c.Run("import", startPipe(0, "cat"), startPipe(2, "cat")); !strings.Contains(stderr, "was missing") {
		t.Fatalf("an import without the second master says: %s", stderr)
	}
	c.MustRun("import", startPipe(0, "cat"), startPipe(1, "gzip"), startPipe(2, "cat"))
	checkSameContents(t, describeContents(t, c.RESP(0), 1 /* databases */, false /* withFieldExpiry */), want)
}

// TestImportAndExportAtListpackBoundaries imports and exports values of the sizes at which servers differ in how they
// encode listpacks.
func TestImportAndExportAtListpackBoundaries(t *testing.T) {
	withEachServer(t, func(t *testing.T, program string) {
		s, c := startSource(t, program), processes.Bootstrap(t, 3, cluster.Shape{Shards: 16})
		for _, size := range []int{125, 126, 16377, 16378, 16379, 2097145, 2097146, 2097147} {
			s.mustDo("XADD", size, "*", "field", strings.Repeat("v", size))
			s.mustDo("RPUSH", "list", strings.Repeat("v", size))
		}
		s.mustDo("SAVE")
		c.MustRun("import", filepath.Join(s.dir, "dump.rdb"))

		target, dir := startSource(t, program), filepath.Join(t.TempDir(), "archive")
		c.StartArchive(dir, "1s")
		export := launch(t, "export", "export", dir, target.url())
		export.WaitLine("The export goes on until", wait.Deadline)
		c.MustRun("freeze")
		if export.WaitExit(wait.Deadline) != 0 {
			t.Fatal(export.Tail(10))
		}
		checkSameContents(t, describeContents(t, target.addr, 1 /* databases */, false /* withFieldExpiry */),
			describeContents(t, s.addr, 1 /* databases */, false /* withFieldExpiry */))
	})
}

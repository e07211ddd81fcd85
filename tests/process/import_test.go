//go:build process

package process

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// source is a real Redis or Valkey server, from which a test imports data.
type source struct {
	*redis.Client
	t         *testing.T
	process   *processes.Process
	addr, dir string
	// start restarts the server after it has exited.
	start func()
}

// startSource starts a server on a free port. program is a path, or a name in PATH. The first option may be the path
// of a configuration file.
func startSource(t *testing.T, program string, options ...string) *source {
	t.Helper()
	path, err := exec.LookPath(program)
	if err != nil {
		t.Skipf("SKIPPED: %s is not installed; see .ci/install", program)
	}
	port := porttest.ReserveBlock(t)
	s := &source{t: t, addr: fmt.Sprint("127.0.0.1:", port), dir: t.TempDir()}
	var config []string
	if len(options) > 0 && filepath.IsAbs(options[0]) {
		config, options = options[:1], options[1:]
	}
	s.start = func() {
		s.process = processes.Launch(t, path, filepath.Base(path), slices.Concat(config, []string{
			"--port", fmt.Sprint(port), "--cluster-port", fmt.Sprint(port + 1), "--bind", "127.0.0.1", "--dir", s.dir,
			"--save", "", "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "64mb",
		}, options)...)
		s.process.WaitLine("Ready to accept connections", wait.Deadline)
		s.Client = plainRedis(t, s.addr, 0)
	}
	s.start()
	return s
}

// plainRedis returns a client that uses RESP2 and a single connection.
func plainRedis(t *testing.T, addr string, database int) *redis.Client {
	r := redis.NewClient(&redis.Options{
		Addr: addr, DB: database, Protocol: 2, PoolSize: 1, MaxRetries: -1, ReadTimeout: wait.Deadline,
	})
	t.Cleanup(func() { r.Close() })
	return r
}

func (s *source) url() string { return "redis://" + s.addr }

func (s *source) mustDo(args ...any) any {
	s.t.Helper()
	result, err := s.Do(s.t.Context(), args...).Result()
	if err != nil {
		s.t.Fatalf("%v: %v", args, err)
	}
	return result
}

// startReplica starts a replica of s, and waits for its initial sync.
func (s *source) startReplica(program string) *source {
	s.t.Helper()
	host, port, _ := strings.Cut(s.addr, ":")
	r := startSource(s.t, program, "--replicaof", host, port)
	r.waitInfo("master_link_status:up")
	return r
}

func (s *source) waitInfo(text string) {
	s.t.Helper()
	wait.For(s.t, s.addr+" has "+text, func() bool { return strings.Contains(s.Info(s.t.Context()).Val(), text) })
}

// startImport starts flotilla import, and waits until it has caught up with the source.
func startImport(t *testing.T, c *processes.Cluster, args ...string) *processes.Process {
	t.Helper()
	p := launch(t, "import", c.Args(append([]string{"import"}, args...)...)...)
	p.WaitLine("In step with the source", 3*wait.Deadline)
	return p
}

// finishImport retries flotilla import finish until the lag is low enough, and then waits for the importer to exit.
func finishImport(t *testing.T, c *processes.Cluster, importer *processes.Process, args ...string) {
	t.Helper()
	wait.NoError(t, func() error {
		began := time.Now()
		_, stderr, code := c.Run(append([]string{"import", "finish"}, args...)...)
		switch {
		case code == 0:
			t.Logf("finish took %v", time.Since(began).Round(time.Millisecond))
			return nil
		case strings.Contains(stderr, "behind"), strings.Contains(stderr, "no whole copy"):
			return fmt.Errorf("%s", stderr)
		}
		return wait.Permanent(fmt.Errorf("%s", stderr))
	})
	if code := importer.WaitExit(wait.Deadline); code != 0 {
		t.Fatalf("the importer has ended with %d", code)
	}
}

// describeContents describes all keys of a server, indexed by database and name. If withFieldExpiry is true, it
// includes the expiry times of hash fields.
func describeContents(t *testing.T, addr string, databases int, withFieldExpiry bool) map[string]string {
	t.Helper()
	descriptions := make(map[string]string)
	for db := range databases {
		r := plainRedis(t, addr, db)
		do := func(args ...any) any {
			result, err := r.Do(t.Context(), args...).Result()
			if err != nil {
				t.Fatalf("%v at %s: %v", args, addr, err)
			}
			return result
		}
		for _, key := range do("KEYS", "*").([]any) {
			descriptions[fmt.Sprint(db, " ", key)] = fmt.Sprint(do("PEXPIRETIME", key), " ",
				describeKey(do, key.(string), withFieldExpiry))
		}
	}
	return descriptions
}

func describeKey(do func(...any) any, key string, withFieldExpiry bool) string {
	var parts []string
	switch kind := do("TYPE", key); kind {
	case "string":
		// A HyperLogLog caches its count in its value, so its bytes cannot be compared.
		if value := do("GET", key).(string); !strings.HasPrefix(value, "HYLL") {
			return strconv.Quote(value)
		}
		return fmt.Sprint("count ", do("PFCOUNT", key))
	case "list":
		return fmt.Sprintf("list %q", do("LRANGE", key, 0, -1))
	case "set":
		for _, member := range do("SMEMBERS", key).([]any) {
			parts = append(parts, fmt.Sprint("member ", member))
		}
	case "hash":
		for pair := range slices.Chunk(do("HGETALL", key).([]any), 2) {
			if withFieldExpiry {
				pair = append(pair, do("HPEXPIRETIME", key, "FIELDS", 1, pair[0]))
			}
			parts = append(parts, fmt.Sprint("field ", pair))
		}
	case "zset":
		for pair := range slices.Chunk(do("ZRANGE", key, 0, -1, "WITHSCORES").([]any), 2) {
			score, _ := strconv.ParseFloat(pair[1].(string), 64)
			if strings.HasSuffix(key, "distances") { // the last digits depend on the math library
				score = float64(float32(score))
			}
			parts = append(parts, fmt.Sprint(pair[0], " at ", score))
		}
	case "stream":
		parts = describeStream(do, key)
	}
	slices.Sort(parts)
	return strings.Join(parts, ", ")
}

func describeStream(do func(...any) any, key string) []string {
	pick := func(reply any, names ...any) (values []any) {
		for pair := range slices.Chunk(reply.([]any), 2) {
			if slices.Contains(names, pair[0]) {
				values = append(values, pair[1])
			}
		}
		return values
	}
	parts := []string{fmt.Sprint(do("XRANGE", key, "-", "+"),
		pick(do("XINFO", "STREAM", key), "last-generated-id", "max-deleted-entry-id", "entries-added"))}
	for _, group := range do("XINFO", "GROUPS", key).([]any) {
		groupInfo := pick(group, "name", "consumers", "last-delivered-id")
		parts = append(parts, fmt.Sprint("group ", groupInfo))
		for _, p := range do("XPENDING", key, groupInfo[0], "-", "+", 100).([]any) {
			p := p.([]any) // ID, consumer, idle time, deliveries
			parts = append(parts, fmt.Sprint("pending ", groupInfo[0], p[:2], p[3], p[2].(int64) < 55_000))
		}
	}
	return parts
}

func checkSameContents(t *testing.T, got, want map[string]string) {
	t.Helper()
	allKeys := maps.Clone(want)
	maps.Copy(allKeys, got)
	differences := 0
	for _, key := range slices.Sorted(maps.Keys(allKeys)) {
		if got[key] != want[key] && differences < 20 {
			differences++
			t.Errorf("%s is %.400s\nwant %.400s", key, got[key], want[key])
		}
	}
	t.Logf("compared %d keys", len(want))
}

var commandWord = regexp.MustCompile(`"[^"]*"|\S+`)

// runWriteCommands runs import-commands.txt on keys with the given prefix, and returns the names of its commands. The
// head of that file explains its syntax.
func (s *source) runWriteCommands(prefix string) (names []string) {
	s.t.Helper()
	text, err := os.ReadFile("import-commands.txt")
	if err != nil {
		s.t.Fatal(err)
	}
	expiry := time.Now().Add(time.Hour)
	placeholders := strings.NewReplacer("{k}", prefix, "{t}", fmt.Sprint(expiry.UnixMilli()), "{s}", fmt.Sprint(expiry.Unix()))
	for _, line := range lines(placeholders.Replace(string(text))) {
		if line == "" || line[0] == '#' {
			continue
		}
		var args []any
		for _, word := range commandWord.FindAllString(strings.TrimLeft(line, "?!"), -1) {
			if unquoted, err := strconv.Unquote(word); err == nil {
				word = unquoted
			}
			args = append(args, word)
		}
		names = append(names, fmt.Sprint(args[0]), fmt.Sprint(args[0], "|", args[min(1, len(args)-1)]))
		if err := s.Do(s.t.Context(), args...).Err(); err != nil && err != redis.Nil &&
			!strings.Contains("?!", line[:1]) {
			s.t.Fatalf("%s: %v", line, err)
		}
	}
	return names
}

// writeLargeValues writes a collection of each type. Each is large enough to be stored in several parts (pages) in
// Flotilla, and too large for a packed encoding in Redis.
func (s *source) writeLargeValues(prefix string) {
	s.mustDo("EVAL", `for i = 1, 3000 do
		local k, v = ARGV[1], 'element ' .. i
		redis.call('rpush', k .. 'list', v); redis.call('sadd', k .. 'set', v)
		redis.call('zadd', k .. 'zset', i / 7, v)
		redis.call('xadd', k .. 'stream', '*', 'field', v)
		if i <= 600 then redis.call('hset', k .. 'hash', v, i) end
	end
	redis.call('rpush', ARGV[1] .. 'list', string.rep('large ', 100000))
	return redis.pcall('hexpire', ARGV[1] .. 'hash', 1000, 'fields', 1, 'element 1') and 1`, 0, prefix)
}

// TestImportEqualsAReplica checks that an import has the same data as a real replica. It runs all write commands both
// before and after the initial copy. It then imports an RDB file of the same server.
func TestImportEqualsAReplica(t *testing.T) { importEqualsAReplica(t, "redis-server") }

func importEqualsAReplica(t *testing.T, program string, options ...string) {
	s := startSource(t, program, options...)
	c, replica := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16}), s.startReplica(program)
	hasFieldExpiry := s.Do(t.Context(), "HTTL", "k", "FIELDS", 1, "a").Err() == nil
	s.runWriteCommands("copied:")
	s.writeLargeValues("copied:")
	importer := startImport(t, c, s.url())
	if err := c.Redis(0).Set(t.Context(), "early", 1, 0).Err(); !redis.HasErrorPrefix(err, "READONLY") {
		t.Errorf("a write during the import returned %v, want READONLY", err)
	}
	s.runWriteCommands("copied:again:")
	s.writeLargeValues("copied:") // modifies values that came with the initial copy
	s.mustDo("WAIT", 2, 0)
	importedSoFar := describeContents(t, c.RESP(0), client.Databases, hasFieldExpiry)
	delete(importedSoFar, "0 flotilla:import")
	checkSameContents(t, importedSoFar, describeContents(t, replica.addr, client.Databases, hasFieldExpiry))
	s.mustDo("FLUSHALL")
	names := append(s.runWriteCommands("streamed:"), "flushall")
	s.writeLargeValues("streamed:")
	for _, e := range catalog.All() {
		if e.Runs && e.Has("write") && !slices.Contains(names, e.Name) {
			t.Errorf("import-commands.txt lacks %s", e.Name)
		}
	}
	s.mustDo("WAIT", 2, 0)
	finishImport(t, c, importer, s.url())
	want := describeContents(t, replica.addr, client.Databases, hasFieldExpiry)
	checkSameContents(t, describeContents(t, c.RESP(1), client.Databases, hasFieldExpiry), want)

	sourceClient := plainRedis(t, s.addr, 0)
	err := sourceClient.Eval(t.Context(), "return redis.call('incr', 'late')", nil).Err()
	if !redis.HasErrorPrefix(err, "NOREPLICAS") {
		t.Errorf("a write at the source after the import returned %v, want NOREPLICAS", err)
	}
	if err := sourceClient.Save(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	c.Redis(0).FlushAll(t.Context())
	// Retry, because FLUSHALL removes the pages of large keys in the background.
	wait.NoError(t, func() error {
		_, err := c.TryRun(t.Context(), "import", filepath.Join(s.dir, "dump.rdb"))
		return err
	})
	checkSameContents(t, describeContents(t, c.RESP(2), client.Databases, hasFieldExpiry), want)
}

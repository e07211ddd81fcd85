//go:build process && long

package process

import (
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/ops/usage"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var usageKeys = flag.Int("usage-keys", 600_000, "the number of small keys in TestTeamsUsageOfManyKeys")

func decodeUsage(t *testing.T, text string) (r usage.Report) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	return r
}

// setNumbered writes strings whose names are a format with their number, and returns their exact figures.
func setNumbered(t *testing.T, r *redis.Client, format string, count int, size func(i int) int) (f usage.Figures) {
	t.Helper()
	pipe := r.Pipeline()
	for i, queuedBytes := 0, 0; i < count; i++ {
		name := fmt.Sprintf(format, i)
		pipe.Set(t.Context(), name, strings.Repeat("v", size(i)), 0)
		f.Keys++
		f.Bytes += uint64(len(name) + size(i))
		if queuedBytes += 100 + size(i); queuedBytes > 400_000 || i == count-1 {
			if _, err := pipe.Exec(t.Context()); err != nil {
				t.Fatal(err)
			}
			queuedBytes = 0
		}
	}
	return f
}

// pushList writes a list of about the given size, and returns the number of its elements.
func pushList(t *testing.T, r *redis.Client, name string, size uint64) (elements uint64) {
	t.Helper()
	batch := slices.Repeat([]any{strings.Repeat("j", 500)}, 500)
	for ; elements*500 < size; elements += uint64(len(batch)) {
		if err := r.RPush(t.Context(), name, batch...).Err(); err != nil {
			t.Fatal(err)
		}
	}
	return elements
}

// TestTeamsUsageNamesTheLargeList has one list that holds two thirds of all data.
func TestTeamsUsageNamesTheLargeList(t *testing.T) {
	t.Parallel()
	c := processes.New(t, 3)
	c.Adjust = withEtcdPort(c)
	c.Bootstrap(3, cluster.Shape{Shards: 64, Groups: 3, Replicas: 1})
	users := setNumbered(t, c.Redis(0), "user:%d:name", 10_000, func(int) int { return 200 })
	const hostile = "\x1b[2J\xff<b>:\n"
	setNumbered(t, c.Redis(0), hostile+"%d", 1, func(int) int { return 50_000 })
	elements := pushList(t, c.RedisWith(redis.Options{Addr: c.RESP(1), DB: 3}), "queue:mails", 2*users.Bytes)
	c.MustRun("etcd", "create", "kube")

	text := c.MustRun("usage", "--limit", "3")
	t.Log(text)
	words := strings.Join(strings.Fields(text), " ")
	for _, want := range []string{"10003 keys,", "Every key was read", "3 1 4.3 MiB 67.", "etcd kube - 11 B", "queue: 3 1 4.3 MiB 67.", "user: 0 10000",
		fmt.Sprintf("queue:mails 3 list %d 4.3 MiB 67.", elements), `"\x1b[2J\xff<b>:\n0" 0 string`} {
		if !strings.Contains(words, want) || strings.Contains(text, "\x1b") {
			t.Errorf("the output lacks %q, or has an escape code", want)
		}
	}
	r := decodeUsage(t, c.MustRun("usage", "-o", "json", "--database", "0", "--prefix", "user:"))
	if r.Total != users || !r.Exact || !r.Complete || len(r.Prefixes) > 0 {
		t.Errorf("got %+v, want exactly %+v", r, users)
	}
	r = decodeUsage(t, c.MustRun("usage", "-o", "json", "--keys", "quoted", "--prefix", `"\x1b"`))
	if len(r.Largest) != 1 || r.Largest[0].KeyBase64 != "G1sySv88Yj46CjA=" {
		t.Errorf("got %+v, want the binary key in base64", r.Largest)
	}

	// The list counts once during its moves, or the report says that its shard is missing.
	whole := decodeUsage(t, c.MustRun("usage", "-o", "json"))
	shard := uint64(whole.Largest[0].Shard)
	for range 3 {
		target := 2 + (c.Map().Shards[shard].Group-1)%3
		move := c.StartCommand("shard", "move", fmt.Sprint(shard), fmt.Sprint(target), "--wait")
		wait.NoError(t, func() error {
			if r := decodeUsage(t, c.MustRun("usage", "-o", "json")); r.Complete != (r.Total == whole.Total) || r.Total.Bytes > whole.Total.Bytes {
				t.Fatalf("during a move: got %+v, want %+v", r, whole.Total)
			}
			if c.Map().Shards[shard].Group != target {
				return fmt.Errorf("shard %d has not reached group %d", shard, target)
			}
			return nil
		})
		if _, stderr, code := move.Wait(wait.Deadline); code != 0 {
			t.Fatal(stderr)
		}
	}

	group := c.Map().Shards[shard].Group
	dead := c.Leader(group)
	c.Kill(dead)
	stdout, stderr, code := c.Run("usage", "-o", "json", "--server", c.GRPC((dead+1)%3))
	r = decodeUsage(t, stdout)
	if code != 0 || r.Complete || !slices.Contains(r.Missing[0].Shards, uint32(shard)) || !strings.Contains(stderr, fmt.Sprintf("of group %d: ", group)) {
		t.Errorf("without group %d: got the exit code %d, %+v and %q", group, code, r.Missing, stderr)
	}
}

func TestTeamsUsageRespectsRights(t *testing.T) {
	t.Parallel()
	c := startAccessCluster(t)
	size := func(int) int { return 10 }
	want := setNumbered(t, c.login("default", 1), "web:%d", 50, size)
	setNumbered(t, c.login("default", 1), "secret:%d", 60, size)
	setNumbered(t, c.login("default", 2), "web:secret:%d", 70, size)
	pushList(t, c.login("default", 1), "secret:list", 1)
	c.mustRunAs("ops", "user", "set", "ops", "on ~* &* +@all")
	c.mustRunAs("ops", "user", "set", "batch", "on ~* +@read")
	password := strings.TrimSpace(c.mustRunAs("ops", "user", "set", "web", "on db=1 ~web:* %W~secret:* +flotilla|status", "--generate-password"))
	c.mustRunAs("ops", "access", "enforce", "--force")
	c.waitUsers()

	request, err := http.NewRequestWithContext(t.Context(), "GET", "https://web:"+password+"@"+c.HTTP(0)+"/console/usage", nil)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("X-Flotilla-Page", "1")
	response, err := c.HTTPClient(&tls.Config{RootCAs: c.trustedCAs}).Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	page, _ := io.ReadAll(response.Body)
	for _, text := range []string{c.mustRunAs("web", "usage", "-o", "json"), string(page)} {
		r := decodeUsage(t, text)
		if r.Total != want || !r.Restricted || len(r.Databases) != 1 || len(r.Prefixes) != 1 || strings.Contains(text, "secret") {
			t.Errorf("the user web got %s, want only %+v", text, want)
		}
	}
	c.wantOutput("web", "usage --prefix secret:", 0, "0 keys", "Only keys that you may read")
	c.wantOutput("ops", "usage", 0, "181 keys", "secret:list")
	if stdout, stderr, code := flotilla(t, c.argsAs("batch", "usage")...); code == 0 || !strings.Contains(stderr, "flotilla|status") {
		t.Errorf("a user without the rule got the exit code %d: %s%s", code, stdout, stderr)
	}
}

// TestTeamsUsageOfManyKeys compares samples with the truth, and logs their time and error.
func TestTeamsUsageOfManyKeys(t *testing.T) {
	const samples = 10
	c := processes.Bootstrap(t, 1, cluster.Shape{Replicas: 1})
	r, keys := c.Redis(0), *usageKeys
	truths := map[string]usage.Figures{
		"user:":     setNumbered(t, r, "user:%d:name", keys*7/10, func(i int) int { return 10 + i%13*i%90 }),
		"session/":  setNumbered(t, r, "session/%x", keys/4, func(int) int { return 100 }),
		"{tenant}:": setNumbered(t, r, "{tenant}:%d", keys/20, func(int) int { return 300 }),
		"img:":      setNumbered(t, r, "img:%d", keys/5000, func(i int) int { return 20_000 + i%9*20_000 }),
	}
	var smallBytes uint64
	for _, f := range truths {
		smallBytes += f.Bytes
	}
	elements := pushList(t, c.RedisWith(redis.Options{Addr: c.RESP(0), DB: 3}), "queue:mails", 2*smallBytes)
	var misses int
	for i := range samples {
		start := time.Now()
		report := decodeUsage(t, c.MustRun("usage", "-o", "json"))
		line := fmt.Sprintf("%v, %d keys read; error of bytes:", time.Since(start).Round(time.Millisecond), report.KeysRead)
		if k := report.Largest[0]; k.Key != "queue:mails" || k.Elements != elements || report.Exact || !report.Complete {
			t.Fatalf("got %+v, want a sample with the list", report)
		}
		for prefix, truth := range truths {
			var got usage.Figures
			if at := slices.IndexFunc(report.Prefixes, func(p usage.Prefix) bool { return p.Prefix == prefix }); at >= 0 {
				got = report.Prefixes[at].Figures
			}
			bytesError := float64(got.Bytes) - float64(truth.Bytes)
			if math.Abs(bytesError) > float64(got.BytesMargin) || math.Abs(float64(got.Keys)-float64(truth.Keys)) > float64(got.KeysMargin) {
				misses++
			}
			line += fmt.Sprintf(" %s %+.1f%% (±%.1f%%)", prefix, 100*bytesError/float64(truth.Bytes), 100*float64(got.BytesMargin)/float64(truth.Bytes))
		}
		if t.Log(line); i == 0 {
			t.Log(c.MustRun("usage", "--limit", "5"))
		}
	}
	// One row in 20 may miss. With 40 rows, more than 7 misses are then rarer than one in 1,000.
	if t.Logf("%d of %d rows miss the truth", misses, samples*len(truths)); misses > 7 {
		t.Error("the margins are too narrow")
	}
}

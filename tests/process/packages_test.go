//go:build process && long

package process

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// packageIndex returns the machine's Debian package index, keyed by package name. It provides realistic records of
// realistic sizes.
func packageIndex(t testing.TB) map[string]string {
	t.Helper()
	out, err := exec.Command("apt-cache", "dumpavail").Output()
	if err != nil || len(out) < 1_000_000 {
		t.Skip("SKIPPED the Debian package index: apt-cache dumpavail has none (apt-get update brings it)")
	}
	records := make(map[string]string)
	for record := range strings.SplitSeq(string(out), "\n\n") {
		name, found := strings.CutPrefix(strings.SplitN(record, "\n", 2)[0], "Package: ")
		if found {
			records[name] = record
		}
	}
	if len(records) < 10_000 {
		t.Fatalf("only %d records in the package index", len(records))
	}
	return records
}

// loadThroughRedisCLI loads records through redis-cli --pipe, and checks that no command failed.
func loadThroughRedisCLI(t testing.TB, addr string, records map[string]string) {
	t.Helper()
	host, port, _ := strings.Cut(addr, ":")
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "redis-cli", "-h", host, "-p", port, "--pipe")
	var commands bytes.Buffer
	for _, name := range slices.Sorted(maps.Keys(records)) {
		fmt.Fprintf(&commands, "*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n", len(name), name, len(records[name]), records[name])
	}
	cmd.Stdin = &commands
	out, err := cmd.CombinedOutput()
	if want := fmt.Sprintf("errors: 0, replies: %d", len(records)); err != nil || !bytes.Contains(out, []byte(want)) {
		t.Fatalf("redis-cli --pipe: %v, want %q:\n%s", err, want, out)
	}
}

// readDigest reads all keys in order, and returns a hash of the keys and values.
func readDigest(t testing.TB, client *redis.Client, keys []string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	hash := sha256.New()
	for batch := range slices.Chunk(keys, 1_000) {
		values, err := client.MGet(ctx, batch...).Result()
		if err != nil {
			t.Fatalf("MGET: %v", err)
		}
		for i, value := range values {
			text, ok := value.(string)
			if !ok {
				t.Fatalf("%q is gone: %v", batch[i], value)
			}
			fmt.Fprintf(hash, "%s=%s\n", batch[i], text)
		}
	}
	return fmt.Sprintf("%x", hash.Sum(nil))
}

func wantDigest(records map[string]string) string {
	hash := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(records)) {
		fmt.Fprintf(hash, "%s=%s\n", name, records[name])
	}
	return fmt.Sprintf("%x", hash.Sum(nil))
}

// scanAll returns the set of keys that SCAN finds.
func scanAll(t testing.TB, client *redis.Client) map[string]bool {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	found := make(map[string]bool)
	for cursor := uint64(0); ; {
		keys, next, err := client.Scan(ctx, cursor, "*", 1_000).Result()
		if err != nil {
			t.Fatalf("SCAN: %v", err)
		}
		for _, key := range keys {
			found[key] = true
		}
		cursor = next
		if cursor == 0 {
			return found
		}
	}
}

// TestPackageIndexInDev loads the package index through one node of flotilla dev, kills and restarts the process, and reads
// everything through another node.
func TestPackageIndexInDev(t *testing.T) {
	needProgram(t, "redis-cli")
	records := packageIndex(t)
	keys := slices.Sorted(maps.Keys(records))
	d := processes.BootstrapDev(t, 3, cluster.Shape{})
	loadThroughRedisCLI(t, d.RESP(0), records)
	d.Kill(0)
	d.Start(0)
	d.WaitReady(0)
	if got := readDigest(t, d.Redis(2), keys); got != wantDigest(records) {
		t.Fatalf("after kill -9 and restart the digest is %s, want %s", got, wantDigest(records))
	}
	if found := scanAll(t, d.Redis(1)); len(found) != len(records) {
		t.Fatalf("SCAN finds %d keys, want %d", len(found), len(records))
	}
}

// TestPackageIndexWithKills loads the package index into three nodes, while two of them are killed and restarted in turn.
func TestPackageIndexWithKills(t *testing.T) {
	needProgram(t, "redis-cli")
	records := packageIndex(t)
	keys := slices.Sorted(maps.Keys(records))
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	loadDone := make(chan struct{})
	go func() {
		defer close(loadDone)
		loadThroughRedisCLI(t, c.RESP(0), records)
	}()
	for _, victim := range []int{1, 2} {
		waitKeys(t, c, len(records)*victim/4)
		c.Kill(victim)
		c.Start(victim)
		c.WaitReady(victim)
	}
	<-loadDone
	if t.Failed() {
		return
	}
	for i := range c.Nodes {
		if got := readDigest(t, c.Redis(i), keys); got != wantDigest(records) {
			t.Fatalf("at node %d the digest is %s, want %s", i, got, wantDigest(records))
		}
	}
}

// waitKeys waits until the cluster has at least n keys.
func waitKeys(t testing.TB, c *processes.Cluster, n int) {
	t.Helper()
	client := c.Redis(0)
	wait.NoError(t, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
		defer cancel()
		size, err := client.DBSize(ctx).Result()
		if err != nil {
			return err
		}
		if size < int64(n) {
			return fmt.Errorf("%d keys, waiting for %d", size, n)
		}
		return nil
	})
}

// needProgram skips the test if program is not installed.
func needProgram(t testing.TB, program string) {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("SKIPPED: %s is not installed", program)
	}
}

//go:build process && long

package process

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// BenchmarkRights measures the cost of access checks. It compares an unrestricted user with one of 1,000 restricted
// users. The keys match only the last of that user's ten patterns. The noise between runs is far larger than the cost
// of the checks. So each iteration is a pair of short runs, and the benchmark reports the quartiles of their ratios.
// Run it with -benchtime 24x.
func BenchmarkRights(b *testing.B) {
	needProgram(b, "redis-benchmark")
	c := processes.Bootstrap(b, 3, cluster.Shape{})
	var users strings.Builder
	for user := range 1000 {
		fmt.Fprintf(&users, "user u%d on >secret +@all -@dangerous", user)
		for pattern := range 10 {
			fmt.Fprintf(&users, " ~app%d:kind%d:*", user, pattern)
		}
		users.WriteString("\n")
	}
	users.WriteString("user free on >secret +@all ~* &*\n")
	file := filepath.Join(b.TempDir(), "users.acl")
	if err := os.WriteFile(file, []byte(users.String()), 0o600); err != nil {
		b.Fatal(err)
	}
	c.MustRun("user", "set", "--file", file)
	for i := range c.Nodes {
		wait.NoError(b, commandCheck(c, "user", "get", "free", "--server", c.GRPC(i)))
	}
	const key = "app500:kind9:__rand_int__"
	value := strings.Repeat("x", 256)
	for _, load := range []struct {
		requests int
		command  []string
	}{
		{60_000, []string{"SET", key, value}},
		{120_000, []string{"GET", key}},
		{20_000, []string{"HSET", key + "h", "field", value}},
	} {
		b.Run(load.command[0], func(b *testing.B) {
			rate := func(user string) float64 { return throughputAs(b, c.RESP(0), user, load.requests, load.command) }
			var ratios []float64
			for b.Loop() {
				// Alternate the order, so that neither user always runs on the warmer cluster.
				var unrestrictedRate, restrictedRate float64
				if len(ratios)%2 == 0 {
					unrestrictedRate = rate("free")
					restrictedRate = rate("u500")
				} else {
					restrictedRate = rate("u500")
					unrestrictedRate = rate("free")
				}
				ratios = append(ratios, restrictedRate/unrestrictedRate)
			}
			slices.Sort(ratios)
			n := len(ratios)
			b.ReportMetric(0, "ns/op") // This hides the duration of a pair.
			b.ReportMetric(ratios[n/4], "p25-restricted/free")
			b.ReportMetric(ratios[n/2], "p50-restricted/free")
			b.ReportMetric(ratios[3*n/4], "p75-restricted/free")
		})
	}
}

// throughputAs sends a command with redis-benchmark as the given user, and returns the requests per second.
func throughputAs(b *testing.B, addr, user string, requests int, command []string) float64 {
	host, port, _ := net.SplitHostPort(addr)
	args := []string{"-h", host, "-p", port, "--user", user, "-a", "secret", "--csv", "-c", "64", "-P", "16", "-r", "100000", "-n", strconv.Itoa(requests)}
	out, err := exec.CommandContext(b.Context(), "redis-benchmark", append(args, command...)...).Output()
	rows, _ := csv.NewReader(bytes.NewReader(out)).ReadAll()
	if err != nil || len(rows) != 2 || len(rows[1]) < 3 {
		b.Fatalf("redis-benchmark: %v: %s", err, out)
	}
	rate, err := strconv.ParseFloat(rows[1][1], 64)
	if err != nil {
		b.Fatal(err)
	}
	return rate
}

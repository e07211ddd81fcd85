//go:build process && long

package process

import (
	"bytes"
	"encoding/csv"
	"flag"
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

var rightsRounds = flag.Int("rights-rounds", 0, "how many pairs of runs TestRightsSpeed makes for each command")

// TestRightsSpeed measures the cost of access checks. It compares an unrestricted user with one of 1,000 restricted
// users, whose keys match the last of ten patterns. Single runs vary far more than the checks cost, so the test
// alternates many short runs and logs the median ratio.
func TestRightsSpeed(t *testing.T) {
	if *rightsRounds == 0 {
		t.Skip("runs with -rights-rounds 24")
	}
	needs(t, "redis-benchmark")
	c := processes.Found(t, 3, cluster.Shape{})
	var users strings.Builder
	for user := range 1000 {
		fmt.Fprintf(&users, "user u%d on >secret +@all -@dangerous", user)
		for pattern := range 10 {
			fmt.Fprintf(&users, " ~app%d:kind%d:*", user, pattern)
		}
		users.WriteString("\n")
	}
	users.WriteString("user free on >secret +@all ~* &*\n")
	file := filepath.Join(t.TempDir(), "users.acl")
	if err := os.WriteFile(file, []byte(users.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Must("user", "set", "--file", file)
	for i := range c.Nodes {
		wait.NoError(t, commandCheck(c, "user", "get", "free", "--server", c.GRPC(i)))
	}
	host, port, _ := net.SplitHostPort(c.RESP(0))
	const key = "app500:kind9:__rand_int__"
	value := strings.Repeat("x", 256)
	for _, load := range [][]string{{"60000", "SET", key, value}, {"120000", "GET", key}, {"20000", "HSET", key + "h", "field", value}} {
		secondsPerOp := func(user string) float64 {
			args := []string{"-h", host, "-p", port, "--user", user, "-a", "secret", "--csv", "-c", "64", "-P", "16", "-r", "100000", "-n"}
			out, err := exec.CommandContext(t.Context(), "redis-benchmark", append(args, load...)...).Output()
			rows, _ := csv.NewReader(bytes.NewReader(out)).ReadAll()
			if err != nil || len(rows) != 2 || len(rows[1]) < 3 {
				t.Fatalf("redis-benchmark: %v: %s", err, out)
			}
			rate, err := strconv.ParseFloat(rows[1][1], 64)
			if err != nil {
				t.Fatal(err)
			}
			return 1 / rate
		}
		var ratios []float64
		for round := range *rightsRounds {
			var uncheckedSeconds, checkedSeconds float64
			if round%2 == 0 {
				uncheckedSeconds, checkedSeconds = secondsPerOp("free"), secondsPerOp("u500")
			} else {
				checkedSeconds, uncheckedSeconds = secondsPerOp("u500"), secondsPerOp("free")
			}
			ratios = append(ratios, uncheckedSeconds/checkedSeconds)
		}
		slices.Sort(ratios)
		n := len(ratios)
		t.Logf("%s: with checks %.3f of the throughput; half of the pairs are between %.3f and %.3f", load[1], ratios[n/2], ratios[n/4], ratios[3*n/4])
	}
}

//go:build process && long

package process

import (
	"bufio"
	"bytes"
	"context"
	_ "embed"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var redisSource = flag.String("redis-source", "", "run TestRedisUnits with the source of Redis 7.0 in this directory")

// skippedRedisTests lists the Redis tests that are skipped. Each line has a test name, a tab and the reason.
//
//go:embed redis-differs.tsv
var skippedRedisTests string

// redisUnits lists the files of Redis's test suite that cover commands. The other files cover features that Flotilla
// lacks, such as Redis's replication, eviction and persistence.
var redisUnits = []string{
	"unit/type/string", "unit/type/incr", "unit/type/hash", "unit/type/list", "unit/type/list-2", "unit/type/list-3", "unit/type/set",
	"unit/type/zset", "unit/type/stream", "unit/type/stream-cgroups", "unit/expire", "unit/multi", evalUnit, pubsubUnit,
	"unit/bitops", "unit/bitfield", "unit/geo", "unit/hyperloglog", "unit/keyspace", "unit/scan", "unit/sort", "unit/other",
}

// evalUnit is a copy of unit/scripting that runs its tests only with EVAL. The original also runs them as functions.
const evalUnit = "unit/scripting-eval"

// pubsubUnit is a copy of unit/pubsub whose tests of keyspace notifications subscribe to __key* instead of *.
const pubsubUnit = "unit/pubsub-prefix"

// TestRedisUnits runs Redis's own test suite against a cluster.
func TestRedisUnits(t *testing.T) {
	if *redisSource == "" {
		t.Skip("needs -redis-source: make run NAME=redis-units")
	}
	needProgram(t, "tclsh")
	writeEvalUnit(t, *redisSource)
	writePubsubUnit(t, *redisSource)
	skipFile := filepath.Join(t.TempDir(), "skipped")
	var names []string
	for line := range strings.Lines(skippedRedisTests) {
		name, reason, ok := strings.Cut(strings.TrimSpace(line), "\t")
		if !ok || reason == "" {
			t.Fatalf("a test without a reason: %q", line)
		}
		names = append(names, name)
	}
	if err := os.WriteFile(skipFile, []byte(strings.Join(names, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	d := processes.BootstrapDev(t, 3, cluster.Shape{})
	for _, unit := range redisUnits {
		t.Run(unit, func(t *testing.T) {
			if runRedisUnit(t, d.RESP(0), unit, skipFile) == 0 {
				t.Error("no test has run")
			}
		})
	}
	for _, unit := range []string{"unit/acl", "unit/acl-v2"} {
		t.Run(unit, func(t *testing.T) { runUnitWithUsers(t, unit, skipFile) })
	}
}

var (
	serverBlock  = regexp.MustCompile(`(?ms)^start_server ([^\n]*) \{\n(.*?)^\}`)
	usersInFile  = regexp.MustCompile(`"aclfile" "([^"]+)"`)
	userInConfig = regexp.MustCompile(`\{user "([^"]+)"\}`)
)

// runUnitWithUsers runs a test file whose blocks each need a fresh server, because users persist. Each start_server
// block gets a new cluster, with the users that Redis would read from its configuration.
func runUnitWithUsers(t *testing.T, unit, skipFile string) {
	text, err := os.ReadFile(filepath.Join(*redisSource, "tests", unit+".tcl"))
	if err != nil {
		t.Fatal(err)
	}
	blocks := serverBlock.FindAllStringSubmatch(string(text), -1)
	if len(blocks) == 0 || len(blocks) != strings.Count("\n"+string(text), "\nstart_server ") {
		t.Fatalf("%s is not that of Redis 7.0", unit)
	}
	for i, block := range blocks {
		t.Run(strconv.Itoa(i+1), func(t *testing.T) {
			part := fmt.Sprintf("%s-part%d", unit, i+1)
			if err := os.WriteFile(filepath.Join(*redisSource, "tests", part+".tcl"), []byte("start_server {} {\n"+block[2]+"}\n"), 0o600); err != nil {
				t.Fatal(err)
			}
			d := processes.BootstrapDev(t, 3, cluster.Shape{})
			c := dialACL(t, d.RESP(0))
			for _, user := range configuredUsers(t, block[1]) {
				if reply := c.ask(slices.Concat([]string{"ACL", "SETUSER", user[0], "reset"}, user[1:])...); reply != "OK" {
					t.Fatalf("user %q: %s", user, reply)
				}
			}
			if runRedisUnit(t, d.RESP(0), part, skipFile) == 0 && i == 0 {
				t.Error("no test has run")
			}
		})
	}
}

// configuredUsers returns the users that the options of start_server define. Each is a name followed by rules.
func configuredUsers(t *testing.T, options string) (users [][]string) {
	t.Helper()
	if match := userInConfig.FindStringSubmatch(options); match != nil {
		users = append(users, strings.Fields(match[1]))
	}
	if match := usersInFile.FindStringSubmatch(options); match != nil {
		text, err := os.ReadFile(filepath.Join(*redisSource, "tests/assets", match[1]))
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			users = append(users, strings.Fields(line)[1:])
		}
	}
	return users
}

// writeEvalUnit writes the file of evalUnit.
func writeEvalUnit(t *testing.T, source string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(source, "tests/unit/scripting.tcl"))
	if err != nil {
		t.Fatal(err)
	}
	half := bytes.Replace(text, []byte("foreach is_eval {0 1} {"), []byte("foreach is_eval {1} {"), 1)
	if bytes.Equal(half, text) {
		t.Fatal("unit/scripting is not that of Redis 7.0")
	}
	if err := os.WriteFile(filepath.Join(source, "tests", evalUnit+".tcl"), half, 0o600); err != nil {
		t.Fatal(err)
	}
}

// writePubsubUnit writes the file of pubsubUnit.
func writePubsubUnit(t *testing.T, source string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(source, "tests/unit/pubsub.tcl"))
	if err != nil {
		t.Fatal(err)
	}
	first := bytes.Index(text, []byte(`test "Keyspace notifications:`))
	if first < 0 {
		t.Fatal("unit/pubsub is not that of Redis 7.0")
	}
	withPrefix := strings.NewReplacer("$rd1 *]", "$rd1 __key*]", "pmessage * ", "pmessage __key* ").Replace(string(text[first:]))
	if err := os.WriteFile(filepath.Join(source, "tests", pubsubUnit+".tcl"), append(text[:first], withPrefix...), 0o600); err != nil {
		t.Fatal(err)
	}
}

var (
	colours     = regexp.MustCompile("\x1b\\[[0-9;]*m")
	redisResult = regexp.MustCompile(`^\[(ok|err|exception|ignore|skip)\]: (.*)`)
)

// runRedisUnit runs the tests in one file, and reports each failure with its reason. It returns the number of tests
// that passed.
func runRedisUnit(t *testing.T, address, unit, skipFile string) int {
	host, port, _ := net.SplitHostPort(address)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "./runtest", "--host", host, "--port", port, "--single", unit, "--skipfile", skipFile, "--clients", "1",
		"--durable", "--singledb", "--ignore-encoding", "--ignore-digest", "--no-latency", "--dont-clean", "--tags", "-needs:debug -needs:repl")
	cmd.Dir = *redisSource
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that Cancel also kills the child process
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	out, _ := cmd.CombinedOutput() // failures are read from the output
	counts := make(map[string]int)
	lines := bufio.NewScanner(bytes.NewReader(colours.ReplaceAll(out, nil)))
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		if isSummary := strings.Contains(lines.Text(), "The End"); isSummary {
			t.Logf("%d tests passed, %d are skipped by name and %d by their tags", counts["ok"], counts["skip"], counts["ignore"])
			return counts["ok"]
		}
		match := redisResult.FindStringSubmatch(lines.Text())
		if match == nil {
			continue
		}
		counts[match[1]]++
		if match[1] == "err" || match[1] == "exception" {
			lines.Scan()
			t.Errorf("%s\n%.500s", match[2], lines.Text())
		}
	}
	t.Fatalf("the test run did not finish: %.5000s", out[max(0, len(out)-5000):])
	return 0
}

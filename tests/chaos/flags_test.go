//go:build chaos

package chaos

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/tests/internal/overlay"
)

var (
	duration    = flag.Duration("duration", 30*time.Second, "tests with random faults: for how long faults happen")
	nodes       = flag.Int("nodes", 3, "tests with random faults: the number of nodes, 3 or 5")
	linkDelay   = flag.Duration("delay", 50*time.Millisecond, "TestLinks: the one-way delay between nodes")
	seed        = flag.Uint64("chaos.seed", 4711, "tests with random faults: the seed of the faults; 0 means a new one")
	networkKind = flag.String("chaos.network", "auto", "auto, proxies or namespaces")
	givenBinary = flag.String("chaos.binary", "", "the binary under test, built with the tag chaos; by default it is built first")
	keepDir     = flag.String("chaos.dir", "", "the directory for logs, data and histories; by default a temporary one, which is kept if a test fails")
)

// chosenSeed returns the seed of the faults.
func chosenSeed() uint64 { return cmp.Or(*seed, 1+rand.Uint64N(1_000_000)) }

// binary is the path of flotilla built with the tag "chaos". TestMain builds it once, unless -chaos.binary is set.
var binary string

func TestMain(m *testing.M) {
	flag.Parse()
	if *crowdPort != "" {
		os.Exit(runCrowds(port(*crowdPort), flag.Args()))
	}
	redis.SetLogger(discardLogger{})
	code, err := build(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// discardLogger prevents go-redis from logging every failed connection.
type discardLogger struct{}

func (discardLogger) Printf(context.Context, string, ...any) {}

func build(m *testing.M) (code int, err error) {
	binary = *givenBinary
	if binary != "" {
		return m.Run(), nil
	}
	dir, err := os.MkdirTemp("", "flotilla-chaos-bin-")
	if err != nil {
		return 1, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	binary = filepath.Join(dir, "flotilla")
	if err := buildBinary(binary); err != nil {
		return 1, err
	}
	return m.Run(), nil
}

// buildBinary builds flotilla with the tag "chaos". If tests/mutants runs the tests, the build includes its planted
// bug.
func buildBinary(path string) error {
	args := []string{"build", "-tags", "chaos", "-o", path, "-overlay=" + os.Getenv(overlay.EnvVar)}
	flags, err := exec.Command("go", "env", "GOFLAGS").Output()
	if err != nil {
		return fmt.Errorf("go env GOFLAGS: %w", err)
	}
	if !bytes.Contains(flags, []byte("-pgo=")) {
		// Build without the profile, like the tests. Otherwise everything would be recompiled.
		args = append(args, "-pgo=off")
	}
	command := exec.Command("go", append(args, "../../cmd/flotilla")...)
	command.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("go build -tags chaos: %w\n%s", err, out)
	}
	return nil
}

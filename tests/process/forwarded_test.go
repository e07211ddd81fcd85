//go:build process && long

package process

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var forwardedNodes = flag.Int("forwarded.nodes", 4, "the number of nodes in TestFewCommandsAreForwarded")

const (
	// docs/reference/monitoring.md has forwardedShareMax, and sizing.md promises that it holds again after refreshTime.
	forwardedShareMax = 0.02
	refreshTime       = 10 * time.Second
	// Each client has routedKeys keys, and increments routedBatch of them at a time.
	routedKeys  = 300
	routedBatch = 20
)

// router is a running program that uses the Cluster client of a library. Its argument is its name. For each line of input,
// it increments the keys in that line, and prints their new values or "failed ERROR".
type router struct {
	name   string
	input  io.Writer
	output *bufio.Scanner
	// nextKey is the number of the key with which the next batch begins.
	nextKey int
}

func startRouters(t *testing.T, c *processes.Cluster) (routers []*router) {
	start := func(program []string, names ...string) {
		for _, name := range names {
			cmd := programCommand(t.Context(), append(slices.Clone(program), name), []string{c.FinderAddr(0), c.FinderAddr(1)})
			input, inputErr := cmd.StdinPipe()
			output, outputErr := cmd.StdoutPipe()
			if err := errors.Join(inputErr, outputErr, cmd.Start()); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { cmd.Wait() })
			routers = append(routers, &router{name: name, input: input, output: bufio.NewScanner(output)})
		}
	}
	goProgram := filepath.Join(t.TempDir(), "routing")
	if out, err := exec.Command("go", "-C", "libraries/golang", "build", "-o", goProgram, "./routing").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	start([]string{goProgram}, "go-redis/single", "go-redis/pipelines", "rueidis/single", "rueidis/pipelines", "rueidis/concurrent")
	ioredis := javaScript("ioredis", "routing.js", "ioredis")
	if _, err := runProgram(t, ioredis.installCheck, nil); err != nil {
		t.Run(ioredis.name, ioredis.skipIfMissing) // reports the skip
	} else {
		start(ioredis.program, "ioredis/single", "ioredis/pipelines")
	}
	return routers
}

// runBatch increments the next keys. A pipeline has each key twice, so no command is alone on its connection, and the
// replies show the order of the commands.
func (r *router) runBatch() error {
	var keys []string
	for range routedBatch {
		keys = append(keys, fmt.Sprint(r.name, ":", r.nextKey))
		r.nextKey = (r.nextKey + 1) % routedKeys
	}
	if strings.HasSuffix(r.name, "/pipelines") {
		keys = slices.Repeat(keys, 2)
	}
	if _, err := fmt.Fprintln(r.input, strings.Join(keys, " ")); err != nil || !r.output.Scan() {
		return fmt.Errorf("%s has ended", r.name)
	}
	values := strings.Fields(r.output.Text())
	if strings.HasPrefix(r.output.Text(), "failed") || len(values) != len(keys) {
		return fmt.Errorf("%s: %s", r.name, r.output.Text())
	}
	for i, text := range values[routedBatch:] {
		if first, _ := strconv.Atoi(values[i]); text != strconv.Itoa(first+1) {
			return fmt.Errorf("%s: two increments of %s have returned %s and %s", r.name, keys[i], values[i], text)
		}
	}
	return nil
}

// runDuring keeps all clients busy during a change, and for refreshTime after it. It returns their errors.
func runDuring(routers []*router, change func()) error {
	var running sync.WaitGroup
	stop, errs := make(chan struct{}), make([]error, len(routers))
	for i, r := range routers {
		running.Go(func() {
			for {
				errs[i] = errors.Join(errs[i], r.runBatch())
				select {
				case <-stop:
					return
				case <-time.After(100 * time.Millisecond):
				}
			}
		})
	}
	func() {
		defer running.Wait()
		defer close(stop)
		change()
		time.Sleep(refreshTime)
	}()
	return errors.Join(errs...)
}

// checkForwardedShares lets one client after another increment all its keys, and reads from the metrics how many of its
// commands were forwarded.
func checkForwardedShares(t *testing.T, c *processes.Cluster, routers []*router, when string) {
	sum := func(name string) (total float64) {
		for _, i := range c.RunningNodes() {
			total += c.Metric(i, "flotilla_redis_"+name+`_commands_total{port="finder"}`)
		}
		return total
	}
	for _, r := range routers {
		commandsBefore, forwardedBefore := sum("key"), sum("forwarded")
		for range routedKeys / routedBatch {
			if err := r.runBatch(); err != nil {
				t.Errorf("%s: %v", when, err)
			}
		}
		commands, forwarded := sum("key")-commandsBefore, sum("forwarded")-forwardedBefore
		t.Logf("%s, %-18s %3.0f of %3.0f commands are forwarded", when, r.name, forwarded, commands)
		if commands < routedKeys || forwarded >= forwardedShareMax*commands {
			t.Errorf("%s, %s: want at least %d commands, and less than %v of them forwarded", when, r.name, routedKeys, forwardedShareMax)
		}
	}
}

// TestFewCommandsAreForwarded checks that Cluster clients with their default options find the leaders again, after a
// quarter of the shards has moved and after a node is killed. The moves must cause no error, and reorder no pipeline.
func TestFewCommandsAreForwarded(t *testing.T) {
	const shards = 32
	c := processes.Bootstrap(t, *forwardedNodes, cluster.Shape{Shards: shards, Groups: *forwardedNodes, Hash: "slots"})
	routers := startRouters(t, c)
	if err := runDuring(routers, c.Settle); err != nil {
		t.Errorf("at the start: %v", err)
	}
	checkForwardedShares(t, c, routers, "at the start")

	err := runDuring(routers, func() {
		// Each group has its own leader, and shards that are half the slots apart are in different groups.
		before := c.Map().Shards
		for shard := uint64(0); shard < shards; shard += 4 {
			c.MoveShard(shard, before[(shard+shards/2)%shards].Group)
		}
	})
	if err != nil {
		t.Errorf("during the moves: %v", err)
	}
	checkForwardedShares(t, c, routers, "after the moves")

	err = runDuring(routers, func() { c.Kill(c.BusiestNode()) })
	t.Logf("errors during the failover: %.600v", err)
	checkForwardedShares(t, c, routers, "after the failover")
}

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"
)

// testbed starts and stops the clusters of the rows.
type testbed struct {
	options sideOptions
	began   time.Time
	// dir holds the data of all clusters.
	dir    string
	builds map[product]build
	// cores is empty if nothing is to be pinned.
	cores cores
	// serverPrefix comes before the command line of each server of the present row. It pins the server to its cores.
	serverPrefix []string
	// running has the clusters of the latest row.
	running map[setup][]*testCluster
	// clustersMade numbers the directories of the clusters.
	clustersMade int
	// starting is held while a cluster starts.
	starting sync.Mutex
}

// newTestbed finds the programs that the rows need.
func newTestbed(o sideOptions, rows []sideRow) (b *testbed, err error) {
	b = &testbed{options: o, builds: make(map[product]build), running: make(map[setup][]*testCluster)}
	for _, r := range rows {
		for _, s := range r.sides {
			if err := b.findProgram(s.product); err != nil {
				return nil, err
			}
		}
	}
	unsetCollectorOptions()
	if o.pins {
		if b.cores, err = allowedCores(); err != nil {
			return nil, fmt.Errorf("-pin: %w", err)
		}
	}
	b.began = time.Now()
	b.dir, err = os.MkdirTemp("", "flotilla-peers-")
	return b, err
}

func (b *testbed) findProgram(p product) error {
	path := b.options.binary
	switch _, isFound := b.builds[p]; {
	case isFound:
		return nil
	case p == redisCluster:
		_, err := exec.LookPath("redis-server")
		return err
	case p == baselineBuild:
		path = b.options.baseline
	}
	found, err := findBuild(path)
	b.builds[p] = found
	return err
}

// describe writes what the results depend on.
func (b *testbed) describe(out io.Writer) {
	h, o := thisHost(), b.options
	fmt.Fprintf(out, "%s, %d cores, Linux %s, %s; -pin=%t; %d rounds of %v\n", h.CPU, h.Cores, h.Kernel, h.Go, o.pins, o.rounds, o.duration)
	if baseline, isUsed := b.builds[baselineBuild]; isUsed {
		fmt.Fprintf(out, "baseline: %v\n", baseline)
	}
	if current, isUsed := b.builds[newBuild]; isUsed {
		fmt.Fprintf(out, "new build: %v\n", current)
	}
}

// logf reports progress, with the time since the start.
func (b *testbed) logf(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%4.0f s  %s\n", time.Since(b.began).Seconds(), fmt.Sprintf(format, args...))
}

// provide returns the settled clusters of two sides. It stops all other clusters, because even idle ones use CPU time.
func (b *testbed) provide(ctx context.Context, setups [2]setup) (sides [2][]*testCluster, err error) {
	for s := range b.running {
		if !slices.Contains(setups[:], s) {
			b.stop(s)
		}
	}
	if b.serverPrefix, err = b.cores.assign(2 * setups[0].clusters * setups[0].nodes); err != nil {
		return sides, err
	}
	for i, s := range setups {
		for len(b.running[s]) < s.clusters {
			b.clustersMade++
			b.running[s] = append(b.running[s], &testCluster{setup: s, dir: filepath.Join(b.dir, strconv.Itoa(b.clustersMade))})
		}
		sides[i] = b.running[s]
	}
	clusters := slices.Concat(sides[:]...)
	return sides, inParallel(len(clusters), func(i int) error { return clusters[i].prepare(ctx, b) })
}

// startAlone calls the function start while no other cluster starts. Nodes that are short of CPU time register late, and
// the planner would then have to move replicas to them.
func (b *testbed) startAlone(start func()) {
	b.starting.Lock()
	defer b.starting.Unlock()
	start()
}

func (b *testbed) stop(s setup) {
	for _, c := range b.running[s] {
		c.stop()
	}
	delete(b.running, s)
}

// stopAfterFailure stops all clusters, and prints the last lines of their servers.
func (b *testbed) stopAfterFailure() {
	for s, clusters := range b.running {
		for _, c := range clusters {
			c.harness.Errorf("stopping a cluster of %d nodes", s.nodes)
		}
		b.stop(s)
	}
}

func (b *testbed) close() {
	for s := range b.running {
		b.stop(s)
	}
	os.RemoveAll(b.dir)
}

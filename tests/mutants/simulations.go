package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// simulation is a test that tries seeds in ascending order and prints which one
// failed.
type simulation struct {
	// column is the title of the simulation's column in the output.
	column string
	pkg    string
	test   string
	// coveredPackages lists the packages whose bugs the simulation can find.
	coveredPackages []string
	// firstSeed is the seed with which the test begins.
	firstSeed int
	// args returns the arguments for n seeds. They may include -cpu 1, so that the seeds run in
	// order.
	args func(n int) []string
	// failedSeed matches the first failed seed in the output.
	failedSeed *regexp.Regexp
}

// simulationTimeout limits the run of all seeds for one mutant.
const simulationTimeout = 20 * time.Minute

var simulations = []simulation{
	{
		column: "one group", pkg: "./raft/internal/rafttest", test: "TestSimulation", firstSeed: 1,
		coveredPackages: []string{"raft"},
		args:            func(n int) []string { return []string{"-cpu", "1", "-seeds", strconv.Itoa(n)} },
		failedSeed:      regexp.MustCompile(`(?m)^\s*\S*\s*seed (\d+): `),
	},
	{
		column: "many groups", pkg: "./raft/multiraft", test: "TestLongSeeds", firstSeed: 0,
		coveredPackages: []string{"raft", "raft/multiraft", "raft/logstore", "raft/statestore"},
		// This test has a fixed set of seeds.
		args:       func(int) []string { return nil },
		failedSeed: regexp.MustCompile(`(?m)^\s*--- FAIL: TestLongSeeds/(\d+) `),
	},
	{
		column: "cluster", pkg: "./tests/sim", test: "TestSeeds", firstSeed: 1,
		coveredPackages: []string{"raft", "raft/multiraft", "raft/multiraft/internal/repair", "raft/logstore", "raft/statestore", "raft/transport", "shardctrler", "shardctrler/internal/topology", "shardctrler/internal/planner", "shardkv", "shardkv/internal/machine", "internal/routing"},
		args:            func(n int) []string { return []string{"-seeds", strconv.Itoa(n), "-first", "1"} },
		failedSeed:      regexp.MustCompile(`(?m)^\s*\S*\s*seed (\d+): violation: `),
	},
}

// exists reports whether the simulation exists in this tree.
func (s *simulation) exists(root string) bool {
	files, err := filepath.Glob(filepath.Join(root, filepath.FromSlash(s.pkg), "*_test.go"))
	return err == nil && len(files) > 0
}

// coversAny reports whether the simulation uses one of the packages.
func (s *simulation) coversAny(packages []string) bool {
	for _, pkg := range packages {
		for _, covered := range s.coveredPackages {
			if pkg == covered {
				return true
			}
		}
	}
	return false
}

// seedsToKill runs up to n seeds with the bug, and returns how many were needed
// to find it.
func (s *simulation) seedsToKill(ctx context.Context, root string, m *mutant, n int) (string, error) {
	if !s.coversAny(m.packages()) {
		return "", nil
	}
	dir, err := os.MkdirTemp("", "mutant-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	overlay, err := m.writeOverlay(root, dir)
	if err != nil {
		return "", err
	}
	r, err := testCommand{root: root, overlay: overlay, pkg: s.pkg, pattern: exactPattern(s.test), args: s.args(n), timeout: simulationTimeout}.run(ctx)
	if err != nil {
		return "", err
	}
	return s.parseSeedCount(r)
}

// parseSeedCount extracts the number of needed seeds from a result.
func (s *simulation) parseSeedCount(r result) (string, error) {
	switch r.outcomeOf(s.test) {
	case passed:
		return "-", nil
	case hung:
		return "hangs", nil
	case notBuilt, notRun:
		return "", fmt.Errorf("simulation %s: %s did not run:\n%s", s.column, s.test, r.tail())
	}
	match := s.failedSeed.FindStringSubmatch(r.output)
	if match == nil {
		if strings.Contains(r.output, "panic: ") {
			// The output of a crash does not name the seed.
			return "crash", nil
		}
		return "fails", nil
	}
	seed, err := strconv.Atoi(match[1])
	if err != nil {
		return "", fmt.Errorf("simulation %s: seed %q: %w", s.column, match[1], err)
	}
	return strconv.Itoa(seed - s.firstSeed + 1), nil
}

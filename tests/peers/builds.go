package main

import (
	"debug/buildinfo"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// latestRelease returns the release with which this build is compared by default.
func latestRelease() releases.Release { return releases.Latest() }

// build is a binary of Flotilla.
type build struct {
	path, version string
}

// findBuild asks the binary at path for its version. If path is empty, it builds the latest release.
func findBuild(path string) (build, error) {
	if path == "" {
		path = latestRelease().Binary(new(cluster.Standalone))
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return build{}, err
	}
	out, err := exec.Command(path, "version").Output()
	if err != nil {
		return build{}, fmt.Errorf("%s version: %w", path, err)
	}
	version, _, _ := strings.Cut(string(out), "\n")
	return build{path: path, version: version}, nil
}

// findBuilds returns the builds of those sides that are Flotilla. It also prepares the environment for their nodes.
func findBuilds(sides []string, binary, baseline string) (builds map[string]build, err error) {
	builds = make(map[string]build)
	for side, path := range map[string]string{sideBefore: baseline, sideNew: binary} {
		if !slices.Contains(sides, side) {
			continue
		}
		if builds[side], err = findBuild(path); err != nil {
			return nil, err
		}
	}
	unsetCollectorOptions()
	return builds, nil
}

// buildWithClient builds the program testdata/NAME with the client of a side.
func buildWithClient(harness rowHarness, name, side string) (path string, _ error) {
	dir := filepath.Join(releases.Root(harness), "tests", "peers", "testdata", name)
	if side == sideBefore {
		return latestRelease().BuildProgram(harness, dir), nil
	}
	path = filepath.Join(harness.TempDir(), name)
	command := exec.Command("go", "build", "-o", path, ".")
	command.Dir = dir
	if out, err := command.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build: %w\n%s", err, out)
	}
	return path, nil
}

// unsetCollectorOptions removes values that were meant for the compiler, and would turn off the nodes' own tuning.
func unsetCollectorOptions() {
	os.Unsetenv("GOGC")
	os.Unsetenv("GOMEMLIMIT")
}

// describeBuilds writes what the results depend on.
func describeBuilds(out io.Writer, builds map[string]build) {
	h := thisHost()
	fmt.Fprintf(out, "%s, %d cores, Linux %s, %s\n", h.CPU, h.Cores, h.Kernel, h.Go)
	for _, side := range []string{sideBefore, sideNew} {
		if b, isUsed := builds[side]; isUsed {
			fmt.Fprintf(out, "%s: %v\n", side, b)
		}
	}
}

func (b build) String() string {
	pgo := "without PGO"
	info, err := buildinfo.ReadFile(b.path)
	if err == nil && slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool { return s.Key == "-pgo" }) {
		pgo = "with PGO"
	}
	return b.version + ", " + pgo
}

//go:build long

package partition_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"
)

func TestLongAnIdleWorkerOnlyRenewsItsLease(t *testing.T) { TestAnIdleWorkerOnlyRenewsItsLease(t) }
func TestLongABadNewcomer(t *testing.T)                   { TestABadNewcomerStopsOnePartition(t) }
func TestLongACrashLoop(t *testing.T)                     { TestACrashLoopStopsOnePartition(t) }
func TestLongAPartitionFailsEverywhere(t *testing.T) {
	TestAPartitionThatFailsEverywhereMovesAtMostOneOther(t)
}
func TestLongOnCloseLosesNoWrite(t *testing.T) { TestOnCloseLosesNoWrite(t) }
func TestLongSmallSets(t *testing.T)           { TestSmallSetsSpreadOverTheirWorkers(t) }

// TestLongWorkersOfTheLastRelease runs testdata/mixed_test.go. That needs this package as release 0.6.0 had it, so an overlay
// adds its source from the git history as a subpackage.
func TestLongWorkersOfTheLastRelease(t *testing.T) {
	const release = "0c635c18"
	run := func(name string, args ...string) []byte {
		out, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput()
		if err != nil {
			t.Fatalf("%s %v: %v\n%s", name, args, err, out)
		}
		return out
	}
	dir, files := t.TempDir(), map[string]string{"mixed_test.go": "testdata/mixed_test.go"}
	for name := range strings.FieldsSeq(string(run("git", "ls-tree", "--name-only", release))) {
		// The file grpc.go would register its balancer under the same name as ours.
		if !strings.HasSuffix(name, "_test.go") && name != "grpc.go" {
			files[path.Join("released", name)] = filepath.Join(dir, name)
			check(t, os.WriteFile(filepath.Join(dir, name), run("git", "show", release+":./"+name), 0o600))
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": files})
	check(t, err)
	check(t, os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600))
	out := run("go", "test", "-vet=off", "-count=1", "-v", "-overlay", filepath.Join(dir, "overlay.json"), "-run", "^TestMixed", ".")
	if !strings.Contains(string(out), "--- PASS: TestMixed") {
		t.Errorf("no test has run:\n%s", out)
	}
}

//go:build chaos

package chaos

import (
	"cmp"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// planted are bugs that a test, normally TestChaos, must find within two minutes: a build tag, or a
// replaced piece of a file.
var planted = []struct {
	name                string
	tags                string
	file, line, becomes string
	finds               string // what the failure says
	test                string // "": TestChaos
}{
	{name: "reads without a quorum", tags: "chaos,wrongreads", finds: `is not linearizable`},
	{name: "a leader commits by its own log", tags: "chaos", file: "raft/commit.go",
		line: "return uint64(r.matchOf(id))", becomes: "return uint64(r.log.durable)",
		finds: `two increments|is not linearizable|has lost|are lost|ended by itself`},
	{name: "a retry is applied again", tags: "chaos", file: "shardkv/internal/machine/apply_write.go",
		line: "if w.Session.Seq == 0 {", becomes: "if w.Session.Seq >= 0 {",
		finds: `took effect twice|2 times|is not linearizable|had no effect`},
	{name: "a watch that is taken up again skips one", tags: "chaos", file: "shardkv/internal/watches/events.go",
		line: "c.begun, c.reported = true, c.version", becomes: "c.begun, c.reported = true, c.version+1",
		finds: `the watch of`},
	{name: "a transaction ignores the conditions in other groups", tags: "chaos", file: "shardkv/internal/machine/txn.go",
		line: "a.Verdict = verdict\n\treturn a, nil", becomes: "a.Verdict = VerdictCompared\n\treturn a, nil",
		finds: `in total instead of`},
	{name: "reads do not wait for locked keys", tags: "chaos", file: "shardkv/internal/machine/txn_lock.go",
		line: "return locked || err != nil", becomes: "locked = false; return err != nil",
		finds: `in total instead of`},
	{name: "nodes reach each other only directly", tags: "chaos", file: "node/internal/relay/route.go",
		line: "if !asks {", becomes: "if true || !asks {",
		finds: `clients waited for over`, test: "TestLinks"},
	{name: "a new archive begins anew", tags: "chaos", file: "internal/ops/backup/create.go",
		line: "continued(Of(m.ClusterID, records))", becomes: "continued(Of(m.ClusterID, records)[:0])",
		finds: `time is missing`, test: "TestArchive"},
}

// TestPlantedBugsAreFound proves that these tests can fail: it runs them with
// binaries that have bugs. It is not part of make ci, because it builds the
// product several times.
func TestPlantedBugsAreFound(t *testing.T) {
	if testing.Short() {
		t.Skip("SKIPPED planted bugs: -short")
	}
	for _, p := range planted {
		t.Run(p.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "flotilla")
			var overlay []string
			if p.file != "" {
				overlay = []string{"-overlay", overlayOf(t, p.file, p.line, p.becomes)}
			}
			if err := buildBinary(path, p.tags, overlay...); err != nil {
				t.Fatal(err)
			}
			test := cmp.Or(p.test, "TestChaos")
			out, err := exec.Command(os.Args[0], "-test.run", "^"+test+"$", "-test.v", "-duration", "2m", "-chaos.seed", "1",
				"-chaos.binary", path, "-chaos.dir", t.TempDir(), "-chaos.network", *networkKind).CombinedOutput()
			problem := regexp.MustCompile("PROBLEM .*").FindString(string(out))
			if err == nil || !regexp.MustCompile(p.finds).MatchString(problem) {
				t.Fatalf("%s did not find %q (%v), but %q:\n%s", test, p.finds, err, problem, lastLines(string(out), 30))
			}
			t.Logf("found: %s", problem)
		})
	}
}

// overlayOf returns a file for go build -overlay, which replaces one piece of a
// file.
func overlayOf(t *testing.T, file, line, becomes string) string {
	t.Helper()
	original, err := filepath.Abs("../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	source, err := os.ReadFile(original)
	if err != nil {
		t.Fatal(err)
	}
	if strings.Count(string(source), line) != 1 {
		t.Fatalf("%s does not contain %q exactly once: adapt the planted bug to the code", file, line)
	}
	mutant, overlay := filepath.Join(t.TempDir(), "mutant.go"), filepath.Join(t.TempDir(), "overlay.json")
	if err := os.WriteFile(mutant, []byte(strings.Replace(string(source), line, becomes, 1)), 0o644); err != nil {
		t.Fatal(err)
	}
	encoded, err := json.Marshal(map[string]map[string]string{"Replace": {original: mutant}})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(overlay, encoded, 0o644); err != nil {
		t.Fatal(err)
	}
	return overlay
}

func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

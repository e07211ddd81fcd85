package main

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/tiers"
)

// toy is a module with one test for each way in which a test can end.
var toy = map[string]string{
	"go.mod":                "module toy\n\ngo 1.27\n",
	"broken/broken_test.go": "package broken\n\nimport \"testing\"\n\nfunc TestBroken(*testing.T) { undeclared() }\n",
	"tests/runs.tsv":        "toy\ttest\t1\ttest ./\t-\t-\tx\nbroken\tgate\t1\ttest ./broken\t-\t-\tx\nabsent\t1\t1\ttest ./absent\t-\t-\tx\n",
	"toy_test.go": `package toy

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

func TestPasses(t *testing.T) { t.Log("chatter"); fmt.Println("direct") }
func TestSkips(t *testing.T)  { t.Run("part", func(t *testing.T) { t.Log("chatter"); t.Skip("no\ntool") }) }
func TestPartly(t *testing.T) { t.Log("SKIPPED: one half"); t.Log("chatter") }
func TestFails(t *testing.T)  { t.Run("part", func(t *testing.T) { t.Error(strings.Repeat("long", 2000), "end") }) }
func TestPanics(t *testing.T) { go panic("oh"); time.Sleep(time.Hour) }
func TestExits(t *testing.T)  { t.Log("last words"); os.Exit(3) }
func TestHangs(t *testing.T)  { time.Sleep(time.Hour) }
`,
}

// writeFiles returns a new folder with these files.
func writeFiles(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// TestGoTest runs a row of the toy module. Each case has the further arguments, the expected exit status, the texts that
// the output must contain, and those that it must not contain.
func TestGoTest(t *testing.T) {
	dir := writeFiles(t, toy)
	for _, c := range []struct {
		args                     string
		status                   int
		wantTexts, unwantedTexts []string
	}{
		{"toy -run Passes|Skips|Partly", 0, []string{"ok  \ttoy", "== skipped tests: 2\ntoy: no tool\n    TestSkips/part\ntoy: one half\n    TestPartly\n"}, []string{"chatter", "direct", "=== RUN"}},
		{"toy -v -run Passes", 0, []string{"=== RUN", "chatter", "== skipped tests: 0\n"}, nil},
		{"toy -run Passes|Skips|Fails", 1, []string{"--- FAIL: TestFails/part", strings.Repeat("long", 2000) + " end\n", "direct\n", "FAIL\ttoy", "TestSkips/part"}, []string{"chatter"}},
		{"toy -run Panics", 1, []string{"panic: oh", "toy_test.go:"}, nil},
		{"toy -run Exits", 1, []string{"TestExits", "last words", "FAIL\ttoy"}, nil},
		{"toy -run Hangs -timeout 10ms", 1, []string{"panic: test timed out"}, nil},
		{"broken", 1, []string{"undefined: undeclared", "[build failed]"}, nil},
		{"absent", 1, []string{"absent: the row selects no test"}, nil},
		{"toy -run=Gone", 1, []string{"-run Gone matches no test of toy"}, nil},
		{"toy -run Fails/gone", 1, []string{"matches no test"}, nil},
		{"toy -run ^(TestPasses|TestGone)$", 1, []string{"-run names TestGone"}, nil},
		{"toy -skip Test", 1, []string{"no test has run"}, nil},
	} {
		var stdout, stderr bytes.Buffer
		g := gate{root: dir, stdout: &stdout, stderr: &stderr}
		status := g.run(t.Context(), strings.Fields("run "+c.args))
		out := stdout.String() + stderr.String()
		if status != c.status {
			t.Errorf("%s: exit status %d, want %d:\n%s", c.args, status, c.status, out)
		}
		for _, want := range c.wantTexts {
			if !strings.Contains(out, want) {
				t.Errorf("%s: the output lacks %.100q:\n%s", c.args, want, out)
			}
		}
		for _, unwanted := range c.unwantedTexts {
			if strings.Contains(out, unwanted) {
				t.Errorf("%s: the output has %q:\n%s", c.args, unwanted, out)
			}
		}
	}
}

// TestEventsThatBreakOff checks that the run fails, and that no output is lost, if the output of go test -json ends in
// the middle of a test.
func TestEventsThatBreakOff(t *testing.T) {
	var out bytes.Buffer
	r := report{out: &out, running: make(map[string]*pkg)}
	err := r.read(strings.NewReader(`no JSON
{"Action":"run","Package":"p","Test":"TestA"}
{"Action":"output","Package":"p","Test":"TestA","Output":"last words\n"}
{"Action":"pa`))
	if err != nil || r.checkRun("") == nil || !strings.Contains(out.String(), "no JSON\n") || !strings.Contains(out.String(), "last words\n") {
		t.Errorf("want no read error, a failed run and all output; got error %v, result %v, output:\n%s", err, r.checkRun(""), &out)
	}
}

// TestExpectedSkips checks the exit status and the summary after a skip. Each case has the flag of the gate, the row's
// command, and the text of expected.txt, followed by the expected exit status and the end of the output.
func TestExpectedSkips(t *testing.T) {
	const expectedSummary, unexpectedSummary = "== skipped tests: 1\np: no disk here\n    TestA/b\n", "== skipped tests: 1\np: no disk here\n    TestA/b  UNEXPECTED\n"
	for _, c := range []struct {
		flag, script, expectedFileText string
		status                         int
		want                           string
	}{
		{"", "true", "", 0, expectedSummary},
		{"", "false", "", 1, expectedSummary},
		{"-strict", "true", "", 1, unexpectedSummary},
		{"-strict", "true", "# why\np TestA anybody no disk", 0, expectedSummary},
		{"-strict", "false", "p TestA anybody no disk", 1, expectedSummary},
		{"-strict", "true", "p * non-root no disk", 0, expectedSummary},
		{"-strict", "true", "p * root no disk", 1, unexpectedSummary},
		{"-strict", "true", "p Test anybody no disk", 1, unexpectedSummary},
		{"-strict", "true", "q TestA anybody no disk", 1, unexpectedSummary},
		{"-strict", "true", "p TestA anybody no tool", 1, unexpectedSummary},
		{"-strict", "true", "p TestA anybody", 1, ""},
	} {
		var out bytes.Buffer
		root := writeFiles(t, map[string]string{"tests/runs.tsv": "x\tgate\t1\tshell " + c.script + "\t-\t-\tx\n"})
		skipped := skip{Package: "p", Test: "TestA/b", Why: "no disk here"}
		g := gate{root: root, expectedText: c.expectedFileText, stdout: &out, stderr: io.Discard, skips: []skip{skipped, skipped}}
		status := g.run(t.Context(), strings.Fields("tier "+c.flag+" gate"))
		if status != c.status || !strings.HasSuffix(out.String(), c.want) {
			t.Errorf("case %+v: got exit status %d, output:\n%s", c, status, &out)
		}
	}
}

// TestWhichRowsRun has the arguments of the gate in each case, followed by the expected exit status and what the rows
// print.
func TestWhichRowsRun(t *testing.T) {
	root := writeFiles(t, map[string]string{"tests/runs.tsv": strings.ReplaceAll(`quick | test | 1 | shell echo quick | - | - | x
fails | 1 | 1 | shell false | - | - | x
scale/a | 1 | 1 | shell echo a | small | full | x
scale/b | 2 | 1 | shell echo b | small | full | x
scales | - | - | shell echo c | - | - | x`, " | ", "\t")})
	for _, c := range []struct {
		args   string
		status int
		want   string
	}{
		{"tier test", 0, "quick\n"},
		{"tier 2", 0, "b small\n"},
		{"tier ci", 1, "a small\nb small\n"},
		{"run scale", 0, "a full\nb full\n"},
		{"run -small scale/a -more", 0, "a small -more\n"},
		{"run scales", 0, "c\n"},
		{"tier 3", 2, ""},
		{"run sca", 2, ""},
		{"", 2, ""},
		{"run", 2, ""},
		{"tier -strict", 2, ""},
		{"tier -nonsense test", 2, ""},
		{"nonsense", 2, ""},
	} {
		var out bytes.Buffer
		g := gate{root: root, stdout: &out, stderr: io.Discard}
		status := g.run(t.Context(), strings.Fields(c.args))
		lines := slices.DeleteFunc(slices.Collect(strings.Lines(out.String())), func(line string) bool { return strings.HasPrefix(line, "==") })
		if status != c.status || strings.Join(lines, "") != c.want {
			t.Errorf("case %+v: got exit status %d, output:\n%s", c, status, &out)
		}
	}
}

func TestTheCommandOfEachSize(t *testing.T) {
	job := tiers.Job{ModuleDir: ".", Packages: []string{"./p"}, Skip: "^(TestA)$", Run: tiers.Run{
		Kind: tiers.Measure, Tags: []string{"process"}, Args: []string{"HASH=slots", "-tags", "process"},
		Small: []string{"-mib", "1"}, Full: []string{"-dir", "$ROOT/d"},
	}}
	for want, o := range map[string]options{
		"HASH=slots -timeout 30m -count=1 -p 1 ./p -tags process -mib 1 -skip ^(TestA)$":                                           {isSmall: true},
		"FLOTILLA_BIN=/r/bin/flotilla HASH=slots -timeout 24h -v -count=1 -p 1 ./p -tags process -dir /r/d -skip ^(TestA)$ -mib 7": {args: []string{"-mib", "7"}},
	} {
		env, args := testCommand("/r", job, o)
		if got := strings.Join(append(env, args...), " "); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestSlowest(t *testing.T) {
	r := report{out: io.Discard, running: make(map[string]*pkg)}
	err := r.read(strings.NewReader(`{"Action":"pass","Package":"p","Test":"TestSerial/a","Elapsed":2}
{"Action":"pass","Package":"p","Test":"TestSerial","Elapsed":3}
{"Action":"pass","Package":"p","Test":"TestQuick","Elapsed":0.9}
{"Action":"pass","Package":"p","Elapsed":4}
{"Action":"fail","Package":"q","Test":"TestParallel/a","Elapsed":20}
{"Action":"fail","Package":"q","Test":"TestParallel","Elapsed":1}
{"Action":"fail","Package":"q","Elapsed":21.5}
`))
	const want = `== slowest packages
   21.5 s  q
    4.0 s  p
== slowest tests
   20.0 s  q  TestParallel/a
    3.0 s  p  TestSerial
`
	if got := slowest(r.timings); err != nil || got != want {
		t.Errorf("got error %v and\n%swant\n%s", err, got, want)
	}
	if got := strings.Count(slowest(slices.Repeat([]timing{{pkg: "p", seconds: 2}}, 50)), "\n"); got != 1+slowestCount {
		t.Errorf("got %d lines for 50 packages, want a title and %d", got, slowestCount)
	}
}

// TestExpectedSkipsExist keeps expected.txt free of tests that were renamed or deleted.
func TestExpectedSkipsExist(t *testing.T) {
	for _, isRoot := range []bool{false, true} {
		expected, err := parseExpected(expectedFile, isRoot)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range expected {
			files, _ := filepath.Glob(filepath.Join("../..", e.pkg, "*_test.go"))
			name, _, _ := strings.Cut(strings.TrimSuffix(e.test+"(", "*("), "/")
			found := false
			for _, file := range files {
				text, err := os.ReadFile(file)
				if err == nil && bytes.Contains(text, []byte("\nfunc "+name)) {
					found = true
				}
			}
			if !found {
				t.Errorf("expected.txt names %s of %s, which does not exist", e.test, e.pkg)
			}
		}
	}
}

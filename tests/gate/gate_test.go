package main

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// toy is a module with one test for each way in which a test can end.
var toy = map[string]string{
	"go.mod":                "module toy\n\ngo 1.26\n",
	"broken/broken_test.go": "package broken\n\nvar _ = undeclared\n",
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

// TestGoTest runs "gate test" on the toy module. Each case has the arguments, the expected exit status, the texts that
// the output must contain, and those that it must not contain.
func TestGoTest(t *testing.T) {
	dir := t.TempDir()
	for name, text := range toy {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		args                     string
		status                   int
		wantTexts, unwantedTexts []string
	}{
		{"-run Passes|Skips|Partly .", 0, []string{"ok  \ttoy", "== skipped tests: 2\ntoy: no tool\n    TestSkips/part\ntoy: one half\n    TestPartly\n"}, []string{"chatter", "direct", "=== RUN"}},
		{"-v -run Passes .", 0, []string{"=== RUN", "chatter", "== skipped tests: 0\n"}, nil},
		{"-run Passes|Skips|Fails .", 1, []string{"--- FAIL: TestFails/part", strings.Repeat("long", 2000) + " end\n", "direct\n", "FAIL\ttoy", "TestSkips/part"}, []string{"chatter"}},
		{"-run Panics .", 1, []string{"panic: oh", "toy_test.go:"}, nil},
		{"-run Exits .", 1, []string{"TestExits", "last words", "FAIL\ttoy"}, nil},
		{"-run Hangs -timeout 10ms .", 1, []string{"panic: test timed out"}, nil},
		{"./broken", 1, []string{"undefined: undeclared", "[build failed]"}, nil},
		{"./absent", 1, []string{"absent"}, nil},
		{"-run=Gone .", 1, []string{"-run Gone matches no test of toy"}, nil},
		{"-run Fails/gone .", 1, []string{"matches no test"}, nil},
		{"-run ^(TestPasses|TestGone)$ .", 1, []string{"-run names TestGone"}, nil},
		{"-skip Test .", 1, []string{"no test has run"}, nil},
	} {
		var stdout, stderr bytes.Buffer
		g := gate{stdout: &stdout, stderr: &stderr}
		status := g.run(t.Context(), append([]string{"test", "-C", dir}, strings.Fields(c.args)...))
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

// TestRun checks the exit status and the summary of "gate run". Each case has the flag of the gate, the shell script
// that it runs, and the text of expected.txt, followed by the expected exit status and output.
func TestRun(t *testing.T) {
	const skips = `echo '{"Package":"p","Test":"TestA/b","Why":"no disk here"}' >>"$GATE_SKIPS"`
	const expectedSummary, unexpectedSummary = "== skipped tests: 1\np: no disk here\n    TestA/b\n", "== skipped tests: 1\np: no disk here\n    TestA/b  UNEXPECTED\n"
	for _, c := range []struct {
		flag, script, expectedFileText string
		status                         int
		want                           string
	}{
		{"", skips + ";" + skips, "", 0, expectedSummary},
		{"", skips + "; exit 3", "", 1, expectedSummary},
		{"-strict", "true", "", 0, "== skipped tests: 0\n"},
		{"-strict", skips, "", 1, unexpectedSummary},
		{"-strict", skips, "# why\np TestA anybody no disk", 0, expectedSummary},
		{"-strict", skips + "; exit 3", "p TestA anybody no disk", 1, expectedSummary},
		{"-strict", skips, "p * non-root no disk", 0, expectedSummary},
		{"-strict", skips, "p * root no disk", 1, unexpectedSummary},
		{"-strict", skips, "p Test anybody no disk", 1, unexpectedSummary},
		{"-strict", skips, "q TestA anybody no disk", 1, unexpectedSummary},
		{"-strict", skips, "p TestA anybody no tool", 1, unexpectedSummary},
		{"-strict", skips, "p TestA anybody", 1, ""},
	} {
		var out bytes.Buffer
		g := gate{expectedText: c.expectedFileText, stdout: &out, stderr: io.Discard}
		status := g.run(t.Context(), append(strings.Fields("run "+c.flag), "sh", "-c", c.script))
		if status != c.status || out.String() != c.want {
			t.Errorf("case %+v: got exit status %d, output:\n%s", c, status, &out)
		}
	}
}

func TestOnlyTheOutermostGateLists(t *testing.T) {
	skipFile := filepath.Join(t.TempDir(), "skips")
	if err := os.WriteFile(skipFile, []byte(`{"Package":"p","Test":"TestA","Why":"no disk"}`+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	g := gate{skipFile: skipFile, stdout: &out, stderr: io.Discard}
	lenientStatus, strictStatus := g.run(t.Context(), []string{"run", "true"}), g.run(t.Context(), []string{"run", "-strict", "true"})
	if skips, err := readSkips(skipFile); lenientStatus != 0 || strictStatus != 1 || out.Len() > 0 || len(skips) != 1 {
		t.Errorf("want exit statuses 0 and 1, one skip and no output; got %d and %d, skips %v, %v, output:\n%s", lenientStatus, strictStatus, skips, err, &out)
	}
}

func TestUsage(t *testing.T) {
	for _, args := range []string{"", "run", "run -strict", "nonsense"} {
		if status := (gate{stderr: io.Discard}).run(t.Context(), strings.Fields(args)); status != 2 {
			t.Errorf("%q: exit status %d, want 2", args, status)
		}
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
				found = found || err == nil && bytes.Contains(text, []byte("\nfunc "+name))
			}
			if !found {
				t.Errorf("expected.txt names %s of %s, which does not exist", e.test, e.pkg)
			}
		}
	}
}

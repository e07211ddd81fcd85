package main

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/tiers"
)

// Each job takes as long as its estimate says.
func TestTheBudgetIsShared(t *testing.T) {
	const quick, slow = time.Second, time.Minute
	for _, c := range []struct {
		name   string
		budget time.Duration
		// want has the passes of a slow and a quick edited test, and of a quick affected one.
		want [3]int
	}{
		{"enough for all", time.Hour, [3]int{20, 20, 20}},
		{"a slow test leaves time for a quick one", 5*slow + 25*quick, [3]int{5, 20, 5}},
		{"edited tests run once in any case", quick, [3]int{1, 1, 0}},
	} {
		s := newSchedule(tiers.Change{Edited: []tiers.Job{{Estimate: slow}, {Estimate: quick}}, Affected: []tiers.Job{{Estimate: quick}}}, 20, c.budget)
		for r, count := s.next(); r != nil; r, count = s.next() {
			s.record(r, count, time.Duration(count)*r.job.Estimate)
		}
		if got := [3]int{s.edited[0].passes, s.edited[1].passes, s.affected[0].passes}; got != c.want {
			t.Errorf("%s: got the passes %v, want %v", c.name, got, c.want)
		}
	}
}

// countingTests has a test that appends its name to the file "runs", and fails once that file has six names.
const countingTests = `package toy

import ("os"; "strings"; "testing")

func count(t *testing.T) {
	f, _ := os.OpenFile("runs", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	f.WriteString(t.Name() + " ")
	f.Close()
	if text, _ := os.ReadFile("runs"); len(strings.Fields(string(text))) == 6 {
		t.Error("bad luck")
	}
}

func TestOld(t *testing.T) { count(t) }
`

func (g *gate) mustRunGit(t *testing.T, commands ...string) {
	t.Helper()
	for _, command := range commands {
		args := strings.Fields("git -c user.name=test -c user.email=test@example.com " + command)
		if err := g.child(t.Context(), []string{"GIT_CONFIG_GLOBAL=" + os.DevNull}, args...).Run(); err != nil {
			t.Fatalf("git %s: %v", command, err)
		}
	}
}

func TestRepeatFindsARareFailureAndARace(t *testing.T) {
	var out bytes.Buffer
	g := gate{stdout: &out, stderr: io.Discard, root: writeFiles(t, map[string]string{
		"go.mod": toy["go.mod"], "tests/runs.tsv": "toy\ttest\t1\ttest ./\t-\t-\tx\n", "toy_test.go": countingTests,
	})}
	g.mustRunGit(t, "init", "add .", "commit -m first")
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(g.root, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	repeat := func(flags string, wantStatus int, wantText string) {
		t.Helper()
		out.Reset()
		status := g.run(t.Context(), strings.Fields("repeat -budget 1h "+flags))
		if status != wantStatus || !strings.Contains(out.String(), wantText) {
			t.Fatalf("repeat %s: got exit status %d, want %d and %q:\n%s", flags, status, wantStatus, wantText, &out)
		}
	}
	repeat("", 1, "")
	write("toy_test.go", countingTests+"func TestNew(t *testing.T) { count(t) }\n")
	repeat("-base nonsense", 1, "")
	repeat("-times 0", 2, "")
	repeat("-times 3", 0, "3 of 3  toy: . TestNew\n")
	repeat("", 1, "bad luck")
	if runs, err := os.ReadFile(filepath.Join(g.root, "runs")); string(runs) != strings.Repeat("TestNew ", 6) {
		t.Errorf("these tests have run: %s (error %v), want TestNew six times", runs, err)
	}

	write("toy_test.go", countingTests+"func Example() {\ncount(new(testing.T))\n// Output:\n}\n")
	write("runs", "")
	repeat("-times 3", 0, "3 of 3  toy: . Example\n")
	if runs, err := os.ReadFile(filepath.Join(g.root, "runs")); len(runs) != 3 {
		t.Errorf("the example has run %d times (error %v), want 3", len(runs), err)
	}

	write("toy_test.go", countingTests)
	write("untracked.go", "package toy\nvar n int\nfunc init() {\ndone := make(chan int)\ngo func() { n++; close(done) }()\nn++\n<-done\n}\n")
	repeat("", 1, "DATA RACE")
}

func TestLaterCommitsOfTheBaseAreNoChange(t *testing.T) {
	g := gate{stdout: io.Discard, stderr: io.Discard, root: writeFiles(t, map[string]string{"ours.go": "", "theirs.go": ""})}
	g.mustRunGit(t, "init -b main", "commit --allow-empty -m first", "add theirs.go", "commit -m theirs",
		"checkout -b branch HEAD~", "add ours.go", "commit -m ours")
	before, err := g.changedSince(t.Context(), "main")
	if _, hasOurs := before["ours.go"]; !hasOurs || len(before) != 1 {
		t.Errorf("got the files %q (error %v), want only ours.go", before, err)
	}
}

func TestAFailureInAnyShareFailsTheRow(t *testing.T) {
	g := gate{stdout: io.Discard, stderr: io.Discard, root: writeFiles(t, map[string]string{
		"go.mod": toy["go.mod"], "toy_test.go": toy["toy_test.go"],
		"tests/runs.tsv": "good\ttest\t1\ttest ./ -split 2 -run Skips|Partly\t-\t-\tx\nbad\tgate\t1\ttest ./ -split 2 -run Passes|Fails\t-\t-\tx\n",
	})}
	if status := g.run(t.Context(), []string{"tier", "test"}); status != 0 || len(g.skips) != 2 {
		t.Errorf("got exit status %d and the skips %v, want 0 and one skip of each share", status, g.skips)
	}
	if status := g.run(t.Context(), []string{"tier", "gate"}); status != 1 {
		t.Errorf("got exit status %d, want 1", status)
	}
}

//go:build long

package main

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestLongEveryMutantFits(t *testing.T) { TestEveryMutantFits(t) }

func TestLongTheSharedBuildCompiles(t *testing.T) {
	root, err := moduleRoot()
	if err != nil {
		t.Fatal(err)
	}
	shared, err := newSharedBuild(root, t.TempDir(), allMutants())
	if err == nil {
		err = shared.compile(t.Context(), root)
	}
	if err != nil {
		t.Error(err)
	}
}

// toy is a tiny module whose tests catch only some bugs.
var toy = map[string]string{
	"go.mod": "module toy\n\ngo 1.27\n",
	"toy.go": `package toy

// Sum adds.
func Sum(a, b int) int { return a + b }

// Steps counts down.
func Steps(n int) (steps int) {
	for ; n > 0; n-- {
		steps++
	}
	return steps
}
`,
	"toy_test.go": `package toy

import "testing"

func TestSum(t *testing.T) {
	if Sum(1, 2) != 3 {
		t.Error("wrong")
	}
}

func TestAlwaysFails(t *testing.T) { t.Fail() }

func TestZero(t *testing.T) {
	if Sum(0, 0) != 0 {
		t.Error("wrong")
	}
}

func TestSteps(t *testing.T) {
	if Steps(3) != 3 {
		t.Error("wrong")
	}
}
`,
}

func toyModule(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range toy {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// TestLongVerdicts runs good and bad rows on a small module and checks the results.
// The module's files must not change.
func TestLongVerdicts(t *testing.T) {
	dir := toyModule(t)
	sum := func(name, new string, killers ...killer) *mutant {
		return &mutant{name: name, breaks: "a rule", changes: in("toy.go", "return a + b", new), killers: killers}
	}
	sumTest, zeroTest := killer{pkg: ".", test: "TestSum"}, killer{pkg: ".", test: "TestZero"}
	endless := mutant{name: "endless", changes: in("toy.go", "n--", "n++"), killers: by(".", "TestSteps")}
	expectedToHang := endless
	expectedToHang.mayHang = true
	for _, c := range []struct {
		m                     *mutant
		wantSurvived, wantErr string
	}{
		{m: sum("killed", "return a - b", sumTest)},
		{m: sum("crashes", "panic(a)", sumTest, zeroTest)},
		{m: sum("exits", "os.Exit(3); return 0", sumTest), wantErr: "does not compile"},
		{m: sum("survives-one", "return a - b", sumTest, zeroTest), wantSurvived: "TestZero"},
		{m: sum("rotten", "return a - b", killer{pkg: ".", test: "TestGone"}), wantErr: "did not run"},
		{m: &mutant{name: "rotted", changes: in("toy.go", "return a * b", ""), killers: by(".", "TestSum")}, wantErr: "occurs 0 times"},
		{m: &mutant{name: "ambiguous", changes: in("toy.go", "func S", ""), killers: by(".", "TestSum")}, wantErr: "occurs 2 times"},
		{m: sum("says", "return a - b", killer{pkg: ".", test: "TestSum", wantOutput: "wrong"})},
		{m: sum("says-not", "panic(a)", killer{pkg: ".", test: "TestSum", wantOutput: "wrong"}), wantErr: "without saying"},
		{m: &endless, wantErr: "hangs"},
		{m: &expectedToHang},
	} {
		timeout := wait.Deadline
		if c.m.name == endless.name {
			timeout = 3 * time.Second
		}
		v, err := judge(t.Context(), dir, c.m, timeout)
		if err != nil {
			t.Fatal(err)
		}
		gotErr := ""
		if v.err != nil {
			gotErr = v.err.Error()
		}
		if (gotErr == "") != (c.wantErr == "") || !strings.Contains(gotErr, c.wantErr) {
			t.Errorf("%s: error %q, want one that has %q", c.m.name, gotErr, c.wantErr)
		}
		if survived := strings.Join(v.survived, " "); (survived == "") != (c.wantSurvived == "") || !strings.Contains(survived, c.wantSurvived) {
			t.Errorf("%s: survived %q, want %q", c.m.name, survived, c.wantSurvived)
		}
	}
	for name, text := range toy {
		if content, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(content) != text {
			t.Errorf("%s was changed: %v", name, err)
		}
	}
}

// TestLongTrialReportsSurvivors checks the rows that a trial prints for each mutant, and that its error names the
// survivors.
func TestLongTrialReportsSurvivors(t *testing.T) {
	killed := &mutant{name: "killed", changes: in("toy.go", "a + b", "a - b"), killers: by(".", "TestSum")}
	survives := &mutant{name: "survives", changes: in("toy.go", "a + b", "a - b"), killers: by(".", "TestZero")}
	var out bytes.Buffer
	s := &trial{root: toyModule(t), mutants: []*mutant{killed, survives}, seeds: 5, timeout: time.Minute, out: &out}
	err := s.run(t.Context())
	if err == nil || !strings.Contains(err.Error(), "survived: survives\n") {
		t.Errorf("the trial returned %v, want an error that names the survivor", err)
	}
	for _, want := range []string{`no column "cluster"`, "\nkilled    . TestSum", "\nsurvives  SURVIVED: . TestZero passes", "2 mutants, 1 killed"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the output lacks %q:\n%s", want, &out)
		}
	}

	s.mutants = []*mutant{{name: "any", changes: killed.changes, killers: by(".", "TestGone")}}
	if err := s.run(t.Context()); err == nil || !strings.Contains(err.Error(), "TestGone does not pass") {
		t.Errorf("with a test that does not exist, the trial returned %v, want an error that names it", err)
	}

	s.mutants = []*mutant{killed, {name: "typo", changes: in("toy.go", "a + b", "a + c"), killers: killed.killers}}
	if err := s.run(t.Context()); err == nil || !strings.Contains(err.Error(), "typo:") {
		t.Errorf("with a mutant that does not compile, the trial returned %v, want an error that names it", err)
	}
}

// TestLongSharedBuild checks that only the named mutant is active, and that a test that always
// fails kills no mutant.
func TestLongSharedBuild(t *testing.T) {
	sum := func(name, old, new, test string) *mutant {
		return &mutant{name: name, changes: in("toy.go", old, new), killers: by(".", test)}
	}
	mutants := []*mutant{
		sum("killed", "a + b", "a - b", "TestSum"),
		sum("harmless", "a + b", "b + a", "TestSum"),
		sum("sets-result", "return steps", "steps, more := steps+1, 1; defer func() { steps -= more }(); return steps", "TestSteps"),
		sum("signature", "Sum(a, b int) int { return a + b", "Sum(a, _ int) int { return a", "TestSum"),
		sum("bad-test", "a + b", "a * b", "TestAlwaysFails"),
	}
	var out bytes.Buffer
	s := &trial{root: toyModule(t), timeout: time.Minute, out: &out}
	shared, err := newSharedBuild(s.root, t.TempDir(), mutants)
	if err == nil {
		err = s.sharedBaseline(t.Context(), shared)
	}
	if err != nil || !slices.Equal(shared.mutants, mutants[:3]) {
		t.Fatalf("want the first three mutants in the build: %v\n%s", err, &out)
	}
	for _, m := range mutants {
		if killed, err := shared.kills(t.Context(), s.root, m, s.timeout); err != nil || killed != (m.name == "killed") {
			t.Errorf("%s: killed is %v (error %v), want true only for the mutant named killed", m.name, killed, err)
		}
	}
	if v, err := s.try(t.Context(), shared, mutants[3]); err != nil || v.err != nil || v.survived != nil {
		t.Errorf("a mutant with a build of its own got the verdict %+v (error %v), want it killed", v, err)
	}
	if _, err := s.try(t.Context(), shared, mutants[4]); err == nil {
		t.Error("a test that always fails has killed a mutant")
	}
}

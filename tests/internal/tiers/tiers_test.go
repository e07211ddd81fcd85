package tiers

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// load returns the plan for a toy repository. The columns of the rows are separated by " | ".
func load(files map[string]string, rows ...string) (*Plan, error) {
	root := fstest.MapFS{tablePath: {Data: []byte(strings.ReplaceAll(strings.Join(rows, "\n"), " | ", "\t"))}}
	for name, text := range files {
		root[name] = &fstest.MapFile{Data: []byte(text)}
	}
	return Load(root)
}

func TestATestBelongsToTheFirstRowThatSelectsIt(t *testing.T) {
	plan, err := load(map[string]string{
		"a/a_test.go":            "package a; func TestMain(); func TestQuick(); func TestSlow(); func TestShared(); func Testament()",
		"a/long_test.go":         "//go:build long\n\npackage a; func TestLong()",
		"a/testdata/x_test.go":   "no Go",
		"b/b.go":                 "package b\nfunc f() {\n\tgo f()\n}",
		"b/b_test.go":            "package b; func TestShared(); func FuzzB(); func ExampleB() {\n// Output:\n}",
		"c/c_test.go":            "package c; func TestC()",
		"other/go.mod":           "",
		"other/other_test.go":    "package other; func TestOther()",
		"other/sub/sub_test.go":  "package sub; func TestSub()",
		"bin/tools/tool_test.go": "package tool; func TestTool()",
	},
		"full | - | - | test ./a -run Quick | - | - | x",
		"race | gate | 1 | retest -race ./... -skip Fuzz | - | - | x",
		"slow | gate | 1 | test ./a ./c -run ^Test(Slow|Shared|C)$ | - | - | x",
		"unit | test | 1 | test ./b ./... | - | - | x",
		"again | 1 | 1 | retest ./a | - | - | x",
		"long | 1 | 1 | test -tags long ./... | - | - | x",
		"other | 1 | 1 | test ./other/... | - | - | x",
	)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, job := range plan.Jobs {
		got = append(got, strings.TrimSpace(fmt.Sprintln(job.Name, job.ModuleDir, job.Packages, job.Skip)))
	}
	want := []string{
		"full . [./a]",
		"race . [./b] ^(FuzzB)$",
		"slow . [./a ./c]",
		"unit . [./b ./a] ^(TestSlow)$", // To skip TestShared of a would skip that of b too.
		"again . [./a]",
		"long . [./a] ^(TestQuick|TestSlow|TestShared)$",
		"other other [. ./sub]",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got the jobs\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if problems := plan.Problems(); len(problems) > 0 {
		t.Errorf("got the problems %q, want none", problems)
	}
}

func TestProblems(t *testing.T) {
	const (
		unit     = "unit | test | 1 | test ./... | - | - | x"
		testB    = "package a; func TestB()"
		withFlag = `package a; var size = flag.Int("size", 0, ""); `
		needs    = withFlag + "func TestB() { need() }; func need() { if *size == 0 { t.Skip() } }"
		notRun   = "no tier runs TestB of a"
		skipped  = "no tier runs TestB of a with -size, so it is skipped"
	)
	for _, c := range []struct{ name, file, source, table, want string }{
		{"an unknown tag", "b_test.go", "//go:build rare\n\n" + testB, unit, notRun},
		{"one of two tags", "b_test.go", "//go:build x && y\n\n" + testB, "x | 1 | 1 | test -tags x ./... | - | - | x", notRun},
		{"both tags", "b_test.go", "//go:build x && y && unix\n\n" + testB, "x | 1 | 1 | test -tags x,y ./... | - | - | x", ""},
		{"another system", "b_darwin_test.go", testB, unit, notRun},
		{"outside -run", "b_test.go", testB, "x | 1 | 1 | test ./a -run TestA | - | - | x", notRun},
		{"within -skip", "b_test.go", testB, "x | 1 | 1 | test ./a -skip TestB | - | - | x", notRun},
		{"only a full size", "b_test.go", testB, "x | - | - | test ./a | - | - | x\ny | 1 | 1 | test ./a -run TestA | - | - | x", notRun},
		{"no flag", "b_test.go", needs, unit, skipped},
		{"a flag in a case", "b_test.go", withFlag + "func TestB() { switch { case *size < 1: t.Skipf() } }", unit, skipped},
		{"a flag at full size", "b_test.go", needs, "x | 1 | 1 | test ./a | - | -size 9 | x", skipped},
		{"a flag at small size", "b_test.go", needs, "x | 1 | 1 | test ./a | -size 1 | - | x", ""},
		{"a flag that skips nothing", "b_test.go", withFlag + "func TestB() { if *size == 0 { t.Log() } }", unit, ""},
		{"a renamed test", "b_test.go", testB, "x | 1 | 1 | test ./a -run ^Test(A|B|C)$ | - | - | x", "the row x runs no test that matches ^TestC$"},
		{"a renamed skip", "b_test.go", testB, "x | 1 | 1 | test ./a -skip ^Test(C)$ | - | - | x", "the row x skips no test that matches ^TestC$"},
		{"a moved package", "b_test.go", testB, "x | 1 | 1 | test ./a ./gone | - | - | x", "the row x runs no test of ./gone"},
		{"a row that comes too late", "b_test.go", testB, unit + "\nx | 1 | 1 | test ./a | - | - | x", "the row x runs no test"},
		{"a long part", "b_test.go", testB, "x | 1 | 20 | test ./a | - | - | x\ny | 1 | 6 | shell true | - | - | x", "part 1 takes 26 minutes, want at most 25"},
	} {
		plan, err := load(map[string]string{"a/a_test.go": "package a; func TestA()", "a/" + c.file: c.source}, c.table)
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		if got := strings.Join(plan.Problems(), "\n"); got != c.want {
			t.Errorf("%s: got the problems %q, want %q", c.name, got, c.want)
		}
	}
}

func TestDotsDoNotReachIntoOtherModules(t *testing.T) {
	files := map[string]string{"a/a_test.go": "package a; func TestA()", "a/m/go.mod": "", "a/m/m_test.go": "package m; func TestM()"}
	plan, err := load(files, "unit | test | 1 | test ./... ./a/... | - | - | x")
	if err != nil {
		t.Fatal(err)
	}
	if got, want := plan.Problems(), []string{"no tier runs TestM of a/m"}; !slices.Equal(got, want) {
		t.Errorf("got the problems %q, want %q", got, want)
	}
	if got := plan.Problems("a/m"); len(got) > 0 {
		t.Errorf("got the problems %q for a folder that other tests run", got)
	}
	if _, err := load(files, "both | test | 1 | test ./a ./a/m | - | - | x"); err == nil {
		t.Error("a row with two modules is accepted")
	}
}

func TestBadTables(t *testing.T) {
	for table, want := range map[string]string{
		"# comment\nx | test | 1":                                 "runs.tsv:2: got 3 columns",
		"x | nightly | 1 | test ./a | - | - | x":                  `the tier is "nightly"`,
		"x | 1 | - | test ./a | - | - | x":                        `the minutes are "-"`,
		"x | 1 | 1 | go test ./a | - | - | x":                     `begins with "go"`,
		"x | 1 | 1 | test | - | - | x":                            "names no package",
		"x | 1 | 1 | test ./a -run=A | - | - | x":                 "-run must stand in the command",
		"x | 1 | 1 | test ./a | -skip A | - | x":                  "-skip must stand in the command",
		"x | 1 | 1 | test ./a -run A/b | - | - | x":               "selects subtests",
		"x | 1 | 1 | test ./a -skip ( | - | - | x":                "missing closing",
		strings.Repeat("x | - | - | shell true | - | - | x\n", 2): "also named x",
	} {
		if _, err := load(nil, table); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got the error %v, want %q", table, err, want)
		}
	}
}

package tiers

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func wantJobs(t *testing.T, jobs []Job, want ...string) {
	t.Helper()
	var got []string
	for _, job := range jobs {
		got = append(got, fmt.Sprint(job.Name, job.Packages, job.Tests()))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got the jobs\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func mustLoad(t *testing.T, files map[string]string, rows ...string) *Plan {
	t.Helper()
	plan, err := load(files, rows...)
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func TestTheGateRunsOnlySteadyTestsOfWholeNodes(t *testing.T) {
	plan := mustLoad(t, map[string]string{
		"a/a_test.go": `package a
			type world struct{}
			func (w *world) start() { nodetest.Virtual() }
			var cases = []func(){func() { new(world).start() }}
			func TestMain() { node.Start() }
			func TestPure() { x.world(node.Options{}); t.Parallel() }
			func TestIndirect() { run(cases) }
			func TestSteady() { run(cases) }
			func ExampleOnlyCompiled() {}
			func ExampleA() {
				// Output:
			}`,
		"a/process_test.go": "//go:build process\n\npackage a; func TestBinary()",
		"node/node_test.go": "package node; func TestOwn() { Start() }",
		steadyPath:          "# comment\r\n\r\na TestSteady\r\na TestPure\na TestGone\n",
	},
		"unit | test | 1 | test ./... | - | - | x",
		"again | gate | 1 | retest -tags process ./... | - | - | x",
		"race | gate | 1 | retest -race ./a | - | - | x",
		"rest | 1 | 1 | test -tags process ./... | - | - | x",
	)
	wantJobs(t, plan.Jobs, "unit[./a] [TestPure TestSteady]", "again[./a] [TestPure TestSteady]",
		"race[./a] [TestPure]", "rest[./a ./node] [TestIndirect ExampleA TestBinary TestOwn]")
	if got, want := plan.Jobs[0].Skip, "^(TestIndirect|ExampleA)$"; got != want {
		t.Errorf("make test skips %s, want %s", got, want)
	}
	if got := plan.Problems(); len(got) != 2 || !strings.Contains(got[0], "a TestPure") || !strings.Contains(got[1], "a TestGone") {
		t.Errorf("got the problems %q, want the two needless lines", got)
	}
	steady, err := plan.Steady()
	if err != nil {
		t.Fatal(err)
	}
	wantJobs(t, steady, "unit[./a] [TestSteady]", "again[./a] [TestSteady]")
	if _, err := plan.Steady("TestSteady", "TestIndirect"); err == nil {
		t.Error("a test that is not listed is accepted as steady")
	}
}

func TestANamesakeCannotBringWholeNodesIntoTheGate(t *testing.T) {
	plan := mustLoad(t, map[string]string{
		"a/a_test.go": "package a; func TestA(); func TestSame() { node.Start() }",
		"b/b_test.go": "package b; func TestSame()",
	}, "unit | test | 1 | test ./... | - | - | x", "rest | 1 | 1 | test ./... | - | - | x")
	if got := plan.Problems(); len(got) != 1 || !strings.Contains(got[0], "cannot leave out TestSame of a") {
		t.Errorf("got the problems %q, want one about TestSame", got)
	}
}

func TestEachTestIsInOneShare(t *testing.T) {
	plan := mustLoad(t, map[string]string{
		"a/a_test.go": "package a; func TestA(); func TestSame(); func TestC(); func TestD()",
		"b/b_test.go": "package b; func TestSame()",
	}, "few | 1 | 1 | test ./a -split 3 -run D | - | - | x", "x | 1 | 1 | test -split 2 ./... | - | - | x")
	wantJobs(t, plan.Jobs[0].Shares(), "few[./a] [TestD]")
	shares := plan.Jobs[1].Shares()
	wantJobs(t, shares, "x[./a] [TestA TestC]", "x[./a ./b] [TestSame TestSame]")
	if got, want := strings.Join(shares[0].Args, " "), "-run ^(TestA|TestC)$"; got != want {
		t.Errorf("a share has the arguments %s, want %s", got, want)
	}
}

func TestTheTestsOfAChange(t *testing.T) {
	plan := mustLoad(t, map[string]string{
		"a/a_test.go": `package a
			func TestSame() { t.Parallel() }
			func TestEdited() { check(2) }
			func TestUser() { check(1) }
			func TestNode() { node.Start() }
			func TestNewNode() { node.Start() }
			func check(int) { use(limit) }
			const limit = 2`,
		"a/moved_test.go": "package a; func TestMoved() {}",
		"a/long_test.go":  "//go:build long\n\npackage a; func TestLong() {}",
		"b/b_test.go":     "package b; func TestB() { t.Parallel() }",
		"c/c_test.go":     "package c; func TestC() { t.Parallel() }",
	},
		"unit | test | 1 | test ./... | - | - | x",
		"again | gate | 1 | retest ./... | - | - | x",
		"long | 1 | 1 | test -tags long ./... | - | - | x",
	)
	change := plan.Change(map[string][]byte{
		"a/a_test.go": []byte(`package a
			// This comment is gone.
			func TestSame() { t.Parallel() }
			func TestEdited() { check(1) }
			func TestUser() { check(1) }
			func TestNode() { node.Start() }
			func check(int) { use(limit) }
			const limit = 1`),
		"a/deleted_test.go": []byte("package a; func TestMoved() {}; func TestDeleted() {}"),
		"a/moved_test.go":   nil,
		"a/long_test.go":    nil,
		"b/b.go":            []byte("package b"),
		"gone/gone.go":      []byte("package gone"),
	})
	wantJobs(t, change.Edited, "unit[./a] [TestEdited]", "long[./a] [TestNewNode TestLong]")
	wantJobs(t, change.Affected, "unit[./a] [TestUser]")
	wantJobs(t, change.Race, "race[./a] [TestSame TestEdited TestUser TestMoved TestNewNode]", "race[./b] [TestB]")
}

func TestAChangeOfWhatTestMainUsesAffectsAllTests(t *testing.T) {
	const source = "package a; func TestA(); func TestMain() { start(limit) }; const limit = "
	plan := mustLoad(t, map[string]string{"a/a_test.go": source + "2"}, "unit | test | 1 | test ./... | - | - | x")
	wantJobs(t, plan.Change(map[string][]byte{"a/a_test.go": []byte(source + "1")}).Affected, "unit[./a] [TestA]")
}

package main

import (
	"context"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/tiers"
)

// repeatOptions holds the flags of "gate repeat".
type repeatOptions struct {
	// base is the commit that the working tree is compared with.
	base   string
	times  int
	budget time.Duration
}

// repeat repeats the tests that a change has added or edited, and then runs the race detector on the changed packages.
// It stops at the first failure.
func (g *gate) repeat(ctx context.Context, plan *tiers.Plan, o repeatOptions) error {
	before, err := g.changedSince(ctx, o.base)
	if err != nil {
		return err
	}
	if len(before) == 0 {
		return fmt.Errorf("no Go file differs from %s. For a change that is already committed, add BASE=COMMIT", o.base)
	}
	change := plan.Change(before)
	s := newSchedule(change, o.times, o.budget)
	defer func() {
		skips, _ := summarize(g.skips, nil, false /* strict */)
		s.print(g.stdout)
		fmt.Fprint(g.stdout, skips)
	}()
	for r, count := s.next(); r != nil; r, count = s.next() {
		took, err := g.runBesideLoad(ctx, r.job, count)
		if err != nil {
			return err
		}
		s.record(r, count, took)
	}
	for _, job := range change.Race {
		if err := g.runTimes(ctx, job, 1); err != nil {
			return err
		}
	}
	return nil
}

// runBesideLoad runs a job while it keeps one core busy, because an idle machine hides bugs. The time that it returns
// does not include compiling.
func (g *gate) runBesideLoad(ctx context.Context, job tiers.Job, count int) (time.Duration, error) {
	if err := g.compile(ctx, job); err != nil {
		return 0, err
	}
	if job.Kind != tiers.Measure {
		busy, stop := context.WithCancel(ctx)
		defer stop()
		go func() {
			for busy.Err() == nil {
			}
		}()
	}
	began := time.Now()
	err := g.runTimes(ctx, job, count)
	return time.Since(began), err
}

// runTimes runs the small size of a job of one package several times.
func (g *gate) runTimes(ctx context.Context, job tiers.Job, count int) error {
	fmt.Fprintf(g.stdout, "== %s, count %d\n", describe(job), count)
	if err := g.runJob(ctx, job, options{isSmall: true, count: count}); err != nil {
		return fmt.Errorf("%s: %w", describe(job), err)
	}
	return nil
}

// describe names the row, the package and the first tests of a job of one package.
func describe(job tiers.Job) string {
	const namesMax = 3
	names := job.Tests()
	if len(names) > namesMax {
		names = append(names[:namesMax], fmt.Sprintf("and %d more", len(names)-namesMax))
	}
	return fmt.Sprintf("%s: %s %s", job.Name, path.Join(job.ModuleDir, job.Packages[0]), strings.Join(names, " "))
}

// changedSince returns the Go files of the working tree that differ from a commit, each with its text in that commit.
// If base has gone on since this branch left it, the last common commit counts.
func (g *gate) changedSince(ctx context.Context, base string) (map[string][]byte, error) {
	git := func(args ...string) ([]byte, error) {
		cmd := g.child(ctx, nil, append([]string{"git"}, args...)...)
		cmd.Stdout = nil
		out, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("comparing with %s: git %s: %w", base, args[0], err)
		}
		return out, nil
	}
	fields := func(list []byte) []string {
		return strings.FieldsFunc(string(list), func(r rune) bool { return r == 0 })
	}
	untracked, err := git("ls-files", "-z", "--others", "--exclude-standard", "--", "*.go")
	if err != nil {
		return nil, err
	}
	before := make(map[string][]byte)
	for _, file := range fields(untracked) {
		before[file] = nil
	}
	forkLine, err := git("merge-base", "--end-of-options", base, "HEAD")
	if err != nil {
		return nil, err
	}
	fork := strings.TrimSpace(string(forkLine))
	differences, err := git("diff", "-z", "--name-status", "--no-renames", fork, "--", "*.go")
	if err != nil {
		return nil, err
	}
	for pairs := fields(differences); len(pairs) >= 2; pairs = pairs[2:] {
		status, file := pairs[0], pairs[1]
		if status == "A" {
			before[file] = nil
		} else if before[file], err = git("show", fork+":"+file); err != nil {
			return nil, err
		}
	}
	return before, nil
}

package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

// verdict is the result for a mutant.
type verdict struct {
	// survived lists the tests that passed despite the bug.
	survived []string
	// err reports an error in the mutant's table row.
	err error
}

// errTable returns an error about a row of the table.
func errTable(m *mutant, k killer, what string, r result) error {
	return fmt.Errorf("the row of %s has to be adapted: %s: %s\n%s", m.name, k, what, r.tail())
}

// judge runs the tests of m with the bug. It returns an error only if they could
// not be run.
func judge(ctx context.Context, root string, m *mutant, timeout time.Duration) (verdict, error) {
	var v verdict
	dir, err := os.MkdirTemp("", "mutant-")
	if err != nil {
		return v, err
	}
	defer os.RemoveAll(dir)
	overlay, err := m.overlay(root, dir)
	if err != nil {
		return verdict{err: err}, nil
	}
	for _, k := range m.killers {
		test := k.run(root, timeout)
		test.overlay = overlay
		r, err := test.do(ctx)
		if err != nil {
			return v, err
		}
		switch k.outcome(r) {
		case passed:
			v.survived = append(v.survived, k.String())
		case failed:
		case failedOtherwise:
			v.err = errTable(m, k, fmt.Sprintf("the test fails without saying %q", k.says), r)
		case hung:
			if !m.hangs {
				v.err = errTable(m, k, "the test hangs; if that is how the bug shows, set hangs in the row", r)
			}
		case notBuilt:
			v.err = errTable(m, k, "the changed code does not compile", r)
		case notRun:
			v.err = errTable(m, k, "the test did not run; was it renamed?", r)
		}
	}
	return v, nil
}

// kills reports whether all tests of m fail in the shared build. If they do not, the function judge has to find out
// why.
func (b *sharedBuild) kills(ctx context.Context, root string, m *mutant, timeout time.Duration) (bool, error) {
	if !slices.Contains(b.mutants, m) {
		return false, nil
	}
	for _, k := range m.killers {
		r, err := b.use(k.run(root, timeout), m.name).do(ctx)
		if got := k.outcome(r); err != nil || got != failed && (got != hung || !m.hangs) {
			return false, err
		}
	}
	return true, nil
}

// run returns the command that runs the test until its first failure.
func (k killer) run(root string, timeout time.Duration) run {
	args := append([]string{"-failfast"}, k.args...)
	return run{root: root, pkg: k.pkg, pattern: exactly(k.test), args: args, timeout: timeout}
}

// outcome returns how the test ended, taking k.says into account.
func (k killer) outcome(r result) outcome {
	got := r.outcomeOf(k.test)
	if got == failed && !strings.Contains(r.output, k.says) {
		return failedOtherwise
	}
	return got
}

// try returns the verdict on a mutant. It builds the mutant by itself unless the shared build kills it.
func (s *trial) try(ctx context.Context, shared *sharedBuild, m *mutant) (verdict, error) {
	if killed, err := shared.kills(ctx, s.root, m, s.timeout); killed || err != nil {
		return verdict{}, err
	}
	if err := s.baseline(ctx, m); err != nil {
		return verdict{}, err
	}
	return judge(ctx, s.root, m, s.timeout)
}

// baseline runs a mutant's tests on the unchanged source, unless they have already run. They must pass, or their
// failure with the bug would prove nothing.
func (s *trial) baseline(ctx context.Context, m *mutant) error {
	for _, k := range m.killers {
		if slices.ContainsFunc(s.passed, k.equal) {
			continue
		}
		r, err := k.run(s.root, s.timeout).do(ctx)
		if err != nil {
			return err
		}
		if r.outcomeOf(k.test) != passed {
			return fmt.Errorf("%s does not pass even without a mutant; fix it first:\n%s", k, r.tail())
		}
		s.passed = append(s.passed, k)
	}
	return nil
}

// sharedBaseline runs the tests of the shared build with no mutant active. If a test fails, its mutants are removed
// from that build. This can happen because the inserted branches change what a function allocates.
func (s *trial) sharedBaseline(ctx context.Context, b *sharedBuild) error {
	for _, tests := range byCommand(b.mutants) {
		var names []string
		for _, k := range tests {
			names = append(names, k.test)
		}
		start, pkg, timeout := time.Now(), tests[0].pkg, time.Duration(len(names))*s.timeout
		r, err := b.use(run{root: s.root, pkg: pkg, pattern: exactly(names...), args: tests[0].args, timeout: timeout}, "").do(ctx)
		if err != nil {
			return err
		}
		failing := slices.DeleteFunc(tests, func(k killer) bool { return r.outcomeOf(k.test) == passed })
		s.printf("without a mutant: %d tests of %s pass in %.1f s\n", len(names)-len(failing), pkg, time.Since(start).Seconds())
		if len(failing) > 0 {
			s.printf("%v do not pass in the shared build, so their mutants are built one by one:\n%s\n", failing, r.tail())
		}
		for _, k := range failing {
			b.mutants = slices.DeleteFunc(b.mutants, func(m *mutant) bool { return slices.ContainsFunc(m.killers, k.equal) })
		}
	}
	return nil
}

// byCommand returns the distinct tests of the mutants, grouped so that one go test command can run each group.
func byCommand(mutants []*mutant) (commands [][]killer) {
	for _, m := range mutants {
		for _, k := range m.killers {
			switch i := slices.IndexFunc(commands, func(tests []killer) bool { return k.sameCommand(tests[0]) }); {
			case i < 0:
				commands = append(commands, []killer{k})
			case !slices.ContainsFunc(commands[i], k.equal):
				commands[i] = append(commands[i], k)
			}
		}
	}
	return commands
}

func (k killer) sameCommand(other killer) bool {
	return k.pkg == other.pkg && slices.Equal(k.args, other.args)
}

func (k killer) equal(other killer) bool { return k.test == other.test && k.sameCommand(other) }

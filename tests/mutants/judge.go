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

// rowError returns an error about a row of the table.
func rowError(m *mutant, k killer, problem string, r result) error {
	return fmt.Errorf("the row of %s has to be adapted: %s: %s\n%s", m.name, k, problem, r.tail())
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
	overlay, err := m.writeOverlay(root, dir)
	if err != nil {
		return verdict{err: err}, nil
	}
	for _, k := range m.killers {
		test := k.command(root, timeout)
		test.overlay = overlay
		r, err := test.run(ctx)
		if err != nil {
			return v, err
		}
		switch k.outcome(r) {
		case passed:
			v.survived = append(v.survived, k.String())
		case failed:
		case failedOtherwise:
			v.err = rowError(m, k, fmt.Sprintf("the test fails without saying %q", k.wantOutput), r)
		case hung:
			if !m.mayHang {
				v.err = rowError(m, k, "the test hangs; if that is how the bug shows, set mayHang in the row", r)
			}
		case notBuilt:
			v.err = rowError(m, k, "the changed code does not compile", r)
		case notRun:
			v.err = rowError(m, k, "the test did not run; was it renamed?", r)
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
		r, err := b.use(k.command(root, timeout), m.name).run(ctx)
		got := k.outcome(r)
		survives := got != failed && (got != hung || !m.mayHang)
		if err != nil || survives {
			return false, err
		}
	}
	return true, nil
}

// command returns the command that runs the test until its first failure.
func (k killer) command(root string, timeout time.Duration) testCommand {
	args := append([]string{"-failfast"}, k.args...)
	return testCommand{root: root, pkg: k.pkg, pattern: exactPattern(k.test), args: args, timeout: timeout}
}

// outcome returns how the test ended, taking k.wantOutput into account.
func (k killer) outcome(r result) outcome {
	got := r.outcomeOf(k.test)
	if got == failed && !strings.Contains(r.output, k.wantOutput) {
		return failedOtherwise
	}
	return got
}

// try returns the verdict on a mutant. Unless the mutant is killed in the shared build, it gets a build of its own.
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
		if slices.ContainsFunc(s.passedTests, k.equal) {
			continue
		}
		r, err := k.command(s.root, s.timeout).run(ctx)
		if err != nil {
			return err
		}
		if r.outcomeOf(k.test) != passed {
			return fmt.Errorf("%s does not pass even without a mutant; fix it first:\n%s", k, r.tail())
		}
		s.passedTests = append(s.passedTests, k)
	}
	return nil
}

// sharedBaseline runs the tests of the shared build with no mutant active. If a test fails, its mutants are removed
// from that build. This can happen because the inserted branches change what a function allocates.
func (s *trial) sharedBaseline(ctx context.Context, b *sharedBuild) error {
	for _, tests := range groupByCommand(b.mutants) {
		var names []string
		for _, k := range tests {
			names = append(names, k.test)
		}
		start, pkg, timeout := time.Now(), tests[0].pkg, time.Duration(len(names))*s.timeout
		r, err := b.use(testCommand{root: s.root, pkg: pkg, pattern: exactPattern(names...), args: tests[0].args, timeout: timeout}, "" /* mutant */).run(ctx)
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

// groupByCommand returns the distinct tests of the mutants, grouped so that one go test command can run each group.
func groupByCommand(mutants []*mutant) (commands [][]killer) {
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

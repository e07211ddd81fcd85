package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/flotilla-kv/flotilla/tests/internal/tiers"
)

// options says how to run rows.
type options struct {
	isSmall, isStrict bool
	// count is how often each test runs. With 0 it runs once, and go test may use a cached result.
	count int
	// args is added to each command. A flag in it overrides the row's.
	args []string
}

func (o options) sizeOf(job tiers.Job) []string {
	if o.isSmall {
		return job.Small
	}
	return job.Full
}

// usesProduct reports whether the tests run bin/flotilla instead of the binary that is quick to compile.
func (o options) usesProduct(job tiers.Job) bool { return job.Kind == tiers.Measure && !o.isSmall }

func (g *gate) runJob(ctx context.Context, job tiers.Job, o options) error {
	if job.Kind == tiers.Shell {
		script := strings.Join(slices.Concat(job.Args, o.sizeOf(job), []string{`"$@"`}), " ")
		return g.child(ctx, []string{"ROOT=" + g.root}, append([]string{"sh", "-c", script, "sh"}, o.args...)...).Run()
	}
	if len(job.Packages) == 0 {
		return errors.New("the row selects no test")
	}
	if o.usesProduct(job) {
		if err := g.child(ctx, nil, "make", "build").Run(); err != nil {
			return err
		}
	}
	shares := job.Shares()
	if len(o.args) > 0 {
		// The arguments may select other tests, which each share would then run.
		shares = []tiers.Job{job}
	}
	if job.IsRace() || len(shares) > 1 {
		if err := g.compile(ctx, job); err != nil {
			return err
		}
	}
	reports, errs := make([]report, len(shares)), make([]error, len(shares))
	var running sync.WaitGroup
	for i, share := range shares {
		env, args := testCommand(g.root, share, o)
		if len(shares) > 1 {
			args = append(args, "-p", "1")
		}
		running.Go(func() { reports[i], errs[i] = g.test(ctx, job.ModuleDir, env, args) })
	}
	running.Wait()
	for _, r := range reports {
		g.skips = append(g.skips, r.skips...)
		g.timings = append(g.timings, r.timings...)
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return g.repeatExamples(ctx, job, o)
}

// repeatExamples gives a job's examples their remaining runs, because go test runs them once whatever -count says.
func (g *gate) repeatExamples(ctx context.Context, job tiers.Job, o options) error {
	once := o
	once.count = 1
	for range o.count - 1 {
		for _, examples := range job.Examples() {
			if err := g.runJob(ctx, examples, once); err != nil {
				return err
			}
		}
	}
	return nil
}

// compile puts a job's tests into the build cache. Shares then do not compile the same code side by side. And only the
// compiler gets a larger heap, which matters because the race detector multiplies a test's memory.
func (g *gate) compile(ctx context.Context, job tiers.Job) error {
	env := []string{"GOGC=400"}
	args := []string{"go", "list", "-C", job.ModuleDir, "-test", "-export", "-tags", strings.Join(job.Tags, ",")}
	if job.IsRace() {
		env = append(env, "CGO_ENABLED=1")
		args = append(args, "-race")
	}
	cmd := g.child(ctx, env, append(args, job.Packages...)...)
	cmd.Stdout = nil
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("compiling the tests: %w", err)
	}
	return nil
}

// assignment matches a word that sets an environment variable.
var assignment = regexp.MustCompile(`^[A-Z_]+=`)

// testCommand returns the environment variables and the arguments of go test for a row.
func testCommand(root string, job tiers.Job, o options) (env, args []string) {
	env, args = defaults(job, o)
	if o.usesProduct(job) {
		env = append(env, "FLOTILLA_BIN="+filepath.Join(root, "bin", "flotilla"))
	}
	// The packages must come before the first flag that only the tests know.
	args = append(args, job.Packages...)
	for _, word := range slices.Concat(job.Args, o.sizeOf(job)) {
		word = strings.ReplaceAll(word, "$ROOT", root)
		if assignment.MatchString(word) {
			env = append(env, word)
		} else {
			args = append(args, word)
		}
	}
	if job.Skip != "" {
		args = append(args, "-skip", job.Skip)
	}
	if o.count > 0 {
		args = append(args, "-count", strconv.Itoa(o.count))
	}
	return env, append(args, o.args...)
}

// defaults returns the settings that follow from a row's tags and size.
func defaults(job tiers.Job, o options) (env, args []string) {
	isLong := slices.Contains(job.Tags, "long")
	startsProcesses := job.ModuleDir != "." || slices.ContainsFunc(job.Tags, func(tag string) bool { return tag != "long" })
	if o.isSmall {
		args = append(args, "-timeout", fmt.Sprintf("%dm", 30*max(1, o.count)))
	} else {
		args = append(args, "-timeout", "24h")
	}
	if hasResults := len(job.Full) > 0 || job.Kind == tiers.Measure; hasResults && !o.isSmall {
		args = append(args, "-v")
	}
	if startsProcesses {
		// The cache of go test does not notice that a binary has changed.
		return nil, append(args, "-count=1", "-p", "1")
	}
	// Many tests wait for clocks and disks, so more of them run at once than the machine has cores.
	args = append(args, "-p", strconv.Itoa(runtime.NumCPU()+1), "-parallel", "4")
	if !o.isSmall || job.IsPartOfCI() {
		args = append(args, "-count=1")
	}
	if o.isSmall && !isLong {
		// Property tests (package rapid) draw a fifth of their usual cases, and half of the steps.
		env = append(env, "RAPID_CHECKS=20", "RAPID_STEPS=15")
	}
	if job.IsRace() {
		env = append(env, "CGO_ENABLED=1")
	} else if !isLong {
		// With a larger heap the compiler and the quick tests need a fifth less CPU. The limit is for each process.
		env = append(env, "GOGC=400", "GOMEMLIMIT=1500MiB")
	}
	return env, args
}

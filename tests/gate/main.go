package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/tiers"
)

var errUsage = errors.New(`usage:
  gate tier [-strict] TIER
  gate run [-small] NAME [ARGUMENTS]
  gate repeat [-base COMMIT] [-times N] [-budget DURATION]
  gate steady [-times N] [TEST...]
  gate list`)

// stopTimeout is how long an interrupted command has to exit before it is killed.
const stopTimeout = 30 * time.Second

func main() {
	root, err := os.Getwd()
	if err != nil {
		fmt.Fprintln(os.Stderr, "gate:", err)
		os.Exit(1)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	g := gate{root: root, expectedText: expectedFile, isRoot: os.Geteuid() == 0, stdout: os.Stdout, stderr: os.Stderr}
	status := g.run(ctx, os.Args[1:])
	stop()
	os.Exit(status)
}

// gate is one invocation of the program.
type gate struct {
	// root is the absolute path of the repository.
	root string
	// expectedText is the text of expected.txt.
	expectedText string
	isRoot       bool
	// stdout and stderr must be safe for concurrent use if a row has -split.
	stdout, stderr io.Writer

	// skips and timings collect the results of all rows.
	skips   []skip
	timings []timing
}

// run runs the program and returns its exit status.
func (g *gate) run(ctx context.Context, args []string) int {
	err := g.dispatch(ctx, args)
	switch {
	case err == nil:
		return 0
	case errors.Is(err, errUsage):
		fmt.Fprintln(g.stderr, err)
		return 2
	}
	fmt.Fprintln(g.stderr, "gate: FAIL:", err)
	return 1
}

func (g *gate) dispatch(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return errUsage
	}
	flags := flag.NewFlagSet("gate", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	strict, small := flags.Bool("strict", false, ""), flags.Bool("small", false, "")
	var repeat repeatOptions
	flags.StringVar(&repeat.base, "base", "HEAD", "")
	flags.IntVar(&repeat.times, "times", 20, "")
	flags.DurationVar(&repeat.budget, "budget", 5*time.Minute, "")
	if err := flags.Parse(args[1:]); err != nil {
		return fmt.Errorf("%w\n%w", err, errUsage)
	}
	if repeat.times < 1 || repeat.budget <= 0 {
		return fmt.Errorf("-times and -budget must be positive\n%w", errUsage)
	}
	plan, err := tiers.Load(os.DirFS(g.root))
	if err != nil {
		return err
	}
	name := flags.Arg(0)
	switch {
	case args[0] == "list" && flags.NArg() == 0:
		return list(g.stdout, plan.Jobs)
	case args[0] == "tier" && flags.NArg() == 1:
		jobs := slices.DeleteFunc(plan.Jobs, func(job tiers.Job) bool { return !isInTier(job, name) })
		return g.runAll(ctx, jobs, options{isSmall: true, isStrict: *strict})
	case args[0] == "run" && flags.NArg() > 0:
		jobs := slices.DeleteFunc(plan.Jobs, func(job tiers.Job) bool { return !job.IsNamed(name) })
		return g.runAll(ctx, jobs, options{isSmall: *small, isStrict: *strict, args: flags.Args()[1:]})
	case args[0] == "repeat" && flags.NArg() == 0:
		return g.repeat(ctx, plan, repeat)
	case args[0] == "steady":
		jobs, err := plan.Steady(flags.Args()...)
		if err != nil {
			return err
		}
		return g.runAll(ctx, jobs, options{isSmall: true, isStrict: true, count: repeat.times})
	}
	return errUsage
}

func isInTier(job tiers.Job, tier string) bool {
	if tier == "ci" {
		return job.IsPartOfCI()
	}
	return job.Tier == tier
}

func list(out io.Writer, jobs []tiers.Job) error {
	slices.SortFunc(jobs, func(a, b tiers.Job) int { return strings.Compare(a.Name, b.Name) })
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "NAME\tTIER\tWHAT")
	for _, job := range jobs {
		fmt.Fprintf(table, "%s\t%s\t%s\n", job.Name, job.Tier, job.What)
	}
	return table.Flush()
}

// runAll runs each job, even if an earlier one has failed, and then prints the summary.
func (g *gate) runAll(ctx context.Context, jobs []tiers.Job, o options) error {
	if len(jobs) == 0 {
		return fmt.Errorf("tests/runs.tsv has no such row or tier; \"make run\" lists them\n%w", errUsage)
	}
	expected, err := parseExpected(g.expectedText, g.isRoot)
	if err != nil {
		return err
	}
	var failures []error
	for _, job := range jobs {
		fmt.Fprintf(g.stdout, "== %s\n", job.Name)
		began := time.Now()
		if err := g.runJob(ctx, job, o); err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", job.Name, err))
		}
		fmt.Fprintf(g.stdout, "== %s: %.0f s\n", job.Name, time.Since(began).Seconds())
		if ctx.Err() != nil {
			failures = append(failures, ctx.Err())
			break
		}
	}
	text, unexpectedCount := summarize(g.skips, expected, o.isStrict)
	fmt.Fprint(g.stdout, slowest(g.timings), text)
	if o.isStrict && unexpectedCount > 0 {
		failures = append(failures, fmt.Errorf("unexpected skips: %d. Provide what these tests need, or list them in tests/gate/expected.txt", unexpectedCount))
	}
	return errors.Join(failures...)
}

// child returns a command that runs in the repository's root, with further environment variables.
func (g *gate) child(ctx context.Context, env []string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = g.root
	cmd.Env = append(cmd.Environ(), env...)
	cmd.Stdout, cmd.Stderr = g.stdout, g.stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = stopTimeout
	return cmd
}

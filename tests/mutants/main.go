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
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	os.Exit(runProgram(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// runProgram runs the program and returns its exit status.
func runProgram(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	flags := flag.NewFlagSet("mutants", flag.ContinueOnError)
	flags.SetOutput(stderr)
	pattern := flags.String("run", "", "only run mutants whose name matches this `regexp`")
	list := flags.Bool("list", false, "print the table and exit")
	seeds := flags.Int("sim", 0, "also run this `number` of seeds of each simulation on each mutant")
	if flags.Parse(args) != nil {
		return 2
	}
	nameRegexp, err := regexp.Compile(*pattern)
	if err != nil || flags.NArg() > 0 {
		fmt.Fprintln(stderr, "mutants: usage: mutants [-run REGEXP] [-list] [-sim SEEDS]")
		return 2
	}
	var selected []*mutant
	for _, m := range allMutants() {
		if nameRegexp.MatchString(m.name) {
			selected = append(selected, m)
		}
	}
	if len(selected) == 0 {
		fmt.Fprintf(stderr, "mutants: no mutant matches %q; -list prints all names\n", *pattern)
		return 2
	}
	if *list {
		for _, m := range selected {
			fmt.Fprintln(stdout, listRow(m))
		}
		return 0
	}
	root, err := moduleRoot()
	if err == nil {
		err = (&trial{root: root, mutants: selected, seeds: *seeds, timeout: killerTimeout, out: stdout}).run(ctx)
	}
	if err != nil {
		fmt.Fprintln(stderr, "mutants:", err)
		return 1
	}
	return 0
}

// listRow returns the mutant's row for -list.
func listRow(m *mutant) string {
	return fmt.Sprintf("| %s | %s | %s |", m.name, m.breaks, "`"+strings.ReplaceAll(m.killerNames(), ", ", "`, `")+"`")
}

// moduleRoot returns the directory of the module's go.mod.
func moduleRoot() (string, error) {
	out, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOMOD: %w", err)
	}
	mod := strings.TrimSpace(string(out))
	if mod == "" || mod == os.DevNull {
		return "", errors.New("not in a Go module; run it in the repository")
	}
	return filepath.Dir(mod), nil
}

// trial is one run of the program over a selection of mutants.
type trial struct {
	root    string
	mutants []*mutant
	// seeds is the number of seeds per simulation, or 0 to skip the simulations.
	seeds   int
	timeout time.Duration
	out     io.Writer
	// passedTests lists the tests that have passed on the unchanged source.
	passedTests []killer
}

func (s *trial) printf(format string, args ...any) { fmt.Fprintf(s.out, format, args...) }

// run prints a row for each mutant when it is finished. It returns an error if a
// mutant survived or the table is wrong.
func (s *trial) run(ctx context.Context) error {
	start := time.Now()
	dir, err := os.MkdirTemp("", "mutants-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	shared, err := newSharedBuild(s.root, dir, s.mutants)
	if err == nil {
		err = shared.compile(ctx, s.root)
	}
	if err != nil {
		return err
	}
	s.printf("%d of %d mutants share a build\n", len(shared.mutants), len(s.mutants))
	if err := s.sharedBaseline(ctx, shared); err != nil {
		return err
	}
	sims := s.simulations()
	rows := newTableFormat(s.mutants, sims)
	s.printf("\n%s", rows.header())
	var survivors []string
	var rowErrs []error
	for _, m := range s.mutants {
		began := time.Now()
		v, err := s.try(ctx, shared, m)
		if err != nil {
			return err
		}
		cells := []string{m.name, m.killerNames(), fmt.Sprintf("%.1f", time.Since(began).Seconds())}
		switch {
		case v.err != nil:
			rowErrs = append(rowErrs, v.err)
			cells[1] = "ERROR: see below"
		case len(v.survived) > 0:
			survivors = append(survivors, m.name)
			cells[1] = "SURVIVED: " + strings.Join(v.survived, ", ") + " passes"
		}
		for i := range sims {
			seedsNeeded, err := sims[i].seedsToKill(ctx, s.root, m, s.seeds)
			if err != nil {
				return err
			}
			cells = append(cells, seedsNeeded)
		}
		s.printf("%s", rows.row(cells))
	}
	s.printf("\n%d mutants, %d killed, %.0f s\n", len(s.mutants), len(s.mutants)-len(survivors)-len(rowErrs), time.Since(start).Seconds())
	if len(survivors) > 0 {
		rowErrs = append(rowErrs, fmt.Errorf("survived: %s\nThese tests passed although the code was wrong. Improve them; -run NAME runs a single mutant", strings.Join(survivors, ", ")))
	}
	return errors.Join(rowErrs...)
}

// simulations returns the simulations to run. It prints which ones do not exist
// in this tree.
func (s *trial) simulations() (sims []simulation) {
	if s.seeds <= 0 {
		return nil
	}
	for _, sim := range simulations {
		if sim.exists(s.root) {
			sims = append(sims, sim)
		} else {
			s.printf("no column %q: %s does not exist\n", sim.column, sim.pkg)
		}
	}
	return sims
}

// tableFormat formats aligned columns.
type tableFormat struct {
	titles []string
	widths []int
}

func newTableFormat(mutants []*mutant, sims []simulation) *tableFormat {
	r := &tableFormat{titles: []string{"mutant", "killed by", "seconds"}}
	for _, s := range sims {
		r.titles = append(r.titles, "seeds: "+s.column)
	}
	for _, t := range r.titles {
		r.widths = append(r.widths, len(t))
	}
	for _, m := range mutants {
		r.widths[0], r.widths[1] = max(r.widths[0], len(m.name)), max(r.widths[1], len(m.killerNames()))
	}
	return r
}

func (r *tableFormat) header() string { return r.row(r.titles) }

func (r *tableFormat) row(cells []string) string {
	padded := slices.Clone(cells)
	for i := range padded {
		padded[i] = fmt.Sprintf("%-*s", r.widths[i], cells[i])
	}
	return strings.TrimRight(strings.Join(padded, "  "), " ") + "\n"
}

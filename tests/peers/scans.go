package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// scanOptions holds the flags of the sub-command scans. runScans describes them.
type scanOptions struct {
	binary, baseline string
	sides            []string
	setups           []scanSetup
	rows             []scanRow
	keys, records    int
	duration         time.Duration
	profileDir       string
}

// scanSetup is a cluster and its data.
type scanSetup struct {
	name  string
	nodes int
	// isYCSB is true if the data is that of YCSB, and false if it is orders.
	isYCSB bool
}

var scanSetups = []scanSetup{{"one", 1, false}, {"three", 3, false}, {"ycsb", 1, true}, {"ycsb-three", 3, true}}

// runScans measures the CPU time that the servers use for scans.
func runScans(ctx context.Context, args []string) error {
	o, err := parseScanOptions(args)
	if err != nil {
		return err
	}
	builds, err := findBuilds(o.sides, o.binary, o.baseline)
	if err != nil {
		return err
	}
	describeBuilds(os.Stdout, builds)
	var errs []error
	for _, setup := range o.setups {
		rows := slices.DeleteFunc(slices.Clone(o.rows), func(r scanRow) bool { return r.isYCSB != setup.isYCSB })
		if len(rows) == 0 || ctx.Err() != nil {
			continue
		}
		lines, err := setup.measure(ctx, o, builds, rows)
		printTable(os.Stdout, fmt.Sprintf("Scans, %s. Each cell has the sides: %s.", setup.name, strings.Join(o.sides, "; ")),
			[]string{"work", "servers' CPU ms for a call", "gain", "calls/s", "p99 ms", "p99 ms of a Get beside them", "MB of cached names"}, lines)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", setup.name, err))
		}
	}
	return errors.Join(errs...)
}

func parseScanOptions(args []string) (o scanOptions, err error) {
	flags := flag.NewFlagSet("scans", flag.ContinueOnError)
	flags.StringVar(&o.binary, "flotilla", "../../bin/test/flotilla", "the binary to measure; it gets the client of this source tree")
	flags.StringVar(&o.baseline, "before", "", "a binary of "+latestRelease().Version+" (default: built from git history without PGO)")
	sides := flags.String("sides", "*", "before, new, or both")
	setups := flags.String("setups", "one,three,ycsb", "names or patterns, separated by commas; there is also ycsb-three")
	rows := flags.String("rows", "*", "names or patterns, separated by commas; scans_rows.go lists the rows")
	flags.IntVar(&o.keys, "keys", 1_000_000, "the number of keys in the setups one and three")
	flags.IntVar(&o.records, "records", 8*cacheMiB<<20/ycsbRecordBytes, "the number of records of YCSB")
	flags.DurationVar(&o.duration, "duration", 2*time.Second, "the time for each row and side; rows that write take three times as long")
	flags.StringVar(&o.profileDir, "profiles", "", "save CPU profiles of the new side as `DIR`/SETUP-ROW-NODE-PIECE.pprof")
	if err := flags.Parse(args); err != nil {
		return o, err
	}
	if flags.NArg() > 0 || o.keys < keysMin || o.records < 1 || o.duration <= 0 {
		return o, fmt.Errorf("want only flags, with at least %d keys, and positive records and duration", keysMin)
	}
	o.keys -= o.keys % keysOfPrefix
	var errs [3]error
	o.sides, errs[0] = pickNames(*sides, sideBefore, sideNew)
	o.setups, errs[1] = pick(scanSetups, func(s scanSetup) string { return s.name }, *setups)
	o.rows, errs[2] = pick(scanRows, func(r scanRow) string { return r.name }, *rows)
	return o, errors.Join(errs[:]...)
}

// measure starts a cluster for each side, and returns the lines of their table. After an error it returns those that it
// has.
func (setup scanSetup) measure(ctx context.Context, o scanOptions, builds map[string]build, rows []scanRow) (lines [][]string, err error) {
	dir, err := os.MkdirTemp("", "flotilla-peers-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	var sides []*scanSide
	for _, name := range o.sides {
		s := &scanSide{name: name, setup: setup, options: o, singleServer: new(singleServer)}
		defer s.stop()
		sides = append(sides, s)
	}
	// forEach calls f for all sides at the same time.
	forEach := func(f func(s *scanSide) error) error {
		return inParallel(len(sides), func(i int) (err error) {
			defer catchFatal(&err)
			return f(sides[i])
		})
	}
	began := time.Now()
	if err := forEach(func(s *scanSide) error { return s.startAndLoad(ctx, builds[s.name], dir) }); err != nil {
		return nil, err
	}
	for _, row := range rows {
		if err := forEach(func(s *scanSide) error { return s.enter(ctx, row.state) }); err != nil {
			return lines, fmt.Errorf("before %s: %w", row.name, err)
		}
		costs, err := row.measure(ctx, sides)
		if err != nil {
			return lines, fmt.Errorf("%s: %w", row.name, err)
		}
		lines = append(lines, row.cells(costs))
		fmt.Fprintf(os.Stderr, "%4.0f s  %s\n", time.Since(began).Seconds(), strings.Join(lines[len(lines)-1], " | "))
	}
	return lines, nil
}

// scanCost is what was measured for one row and side.
type scanCost struct {
	numbers
	// neighbourP99ms is 0 unless the row has neighbours.
	neighbourP99ms float64
	cachedNamesMB  float64
}

// measure runs the sides in turn. Writes run on both sides at the same time, because their costs differ by less than the
// machine's speed drifts.
func (r scanRow) measure(ctx context.Context, sides []*scanSide) ([]scanCost, error) {
	costs := make([]scanCost, len(sides))
	var turn sync.Mutex
	err := inParallel(len(sides), func(i int) (err error) {
		defer catchFatal(&err)
		if !r.writes {
			turn.Lock()
			defer turn.Unlock()
		}
		if costs[i], err = sides[i].measure(ctx, r); err != nil {
			return fmt.Errorf("%s: %w", sides[i].name, err)
		}
		return nil
	})
	return costs, err
}

// cells returns the row's line of its table.
func (r scanRow) cells(costs []scanCost) []string {
	each := func(format string, number func(scanCost) float64) string {
		var texts []string
		for _, c := range costs {
			texts = append(texts, formatOrDash(format, number(c)))
		}
		return strings.Join(texts, "; ")
	}
	gain := ""
	if len(costs) == 2 {
		gain = fmt.Sprintf("%.2f", ratio(costs[0].ServerCPUus, costs[1].ServerCPUus))
	}
	return []string{
		r.title, each("%.4g", func(c scanCost) float64 { return c.ServerCPUus / 1000 }), gain,
		each("%.1f", func(c scanCost) float64 { return c.OpsPerS }), each("%.1f", func(c scanCost) float64 { return c.P99ms }),
		each("%.1f", func(c scanCost) float64 { return c.neighbourP99ms }), each("%.1f", func(c scanCost) float64 { return c.cachedNamesMB }),
	}
}

package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/tests/peers/zones"
)

// The links of the sub-command links.
var (
	longLinks   = zones.Shape{RoundTrip: 60 * time.Millisecond, BitsPerSecond: 200e6}
	shortLinks  = zones.Shape{BitsPerSecond: longLinks.BitsPerSecond}
	narrowLinks = zones.Shape{RoundTrip: 20 * time.Millisecond, BitsPerSecond: 50e6}
)

const (
	sideEtcd = "etcd"

	caseShard   = "shard"
	caseReplica = "replica"
	caseBytes   = "bytes"
	casePuts    = "puts"
)

// linkOptions holds the flags of the sub-command links. parseLinkOptions describes them.
type linkOptions struct {
	binary, baseline  string
	cases, sides      []string
	megabytes         int
	duration, timeout time.Duration
}

func parseLinkOptions(args []string) (o linkOptions, err error) {
	flags := flag.NewFlagSet("links", flag.ContinueOnError)
	flags.StringVar(&o.binary, "flotilla", "../../bin/test/flotilla", "the binary to measure")
	flags.StringVar(&o.baseline, "before", "", "an earlier binary to measure too, as the side before")
	cases := flags.String("cases", "*", "some of shard, replica, bytes and puts, separated by commas")
	sides := flags.String("sides", "*", "some of stream, etcd, before and new")
	flags.IntVar(&o.megabytes, "mb", 40, "the size of a copy in MB")
	flags.DurationVar(&o.duration, "duration", 5*time.Second, "how long each latency is measured")
	flags.DurationVar(&o.timeout, "timeout", 10*time.Minute, "how long one side may take")
	if err := flags.Parse(args); err != nil {
		return o, err
	}
	if flags.NArg() > 0 || o.megabytes <= 0 || o.duration <= 0 || o.timeout <= 0 {
		return o, errors.New("want only flags, with a positive size, duration and timeout")
	}
	if o.cases, err = pickNames(*cases, caseShard, caseReplica, caseBytes, casePuts); err != nil {
		return o, err
	}
	available := []string{sideStream, sideEtcd, sideNew}
	if o.baseline != "" {
		available = []string{sideStream, sideEtcd, sideBefore, sideNew}
	}
	o.sides, err = pickNames(*sides, available...)
	return o, err
}

// runLinks measures copies, latencies and bytes between distant zones. If a side fails, it goes on with the next one and
// returns the error at the end.
func runLinks(ctx context.Context, args []string) error {
	o, err := parseLinkOptions(args)
	if err != nil {
		return err
	}
	if err := zones.Isolate(); err != nil {
		return err
	}
	builds, err := findBuilds(o.sides, o.binary, o.baseline)
	if err != nil {
		return err
	}
	describeBuilds(os.Stdout, builds)
	table := &linkTable{cells: make(map[[2]string]string)}
	var errs []error
	for _, side := range o.sides {
		r := &linkRun{linkOptions: o, side: side, table: table}
		if err := r.measure(ctx, builds[side]); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", side, err))
		}
		if ctx.Err() != nil {
			break
		}
	}
	table.print(os.Stdout, o.sides)
	return errors.Join(errs...)
}

// linkRun measures one side on a network of its own.
type linkRun struct {
	linkOptions
	system
	side    string
	network *zones.Network
	table   *linkTable
}

func (r *linkRun) measure(ctx context.Context, b build) (err error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	if r.network, err = zones.New(); err != nil {
		return err
	}
	defer r.network.Close()
	defer func() {
		if err != nil {
			// Reporting an error makes the harness print the servers' logs.
			r.harness.Errorf("%s has failed", r.side)
		}
		r.stop()
	}()
	defer catchFatal(&err)
	switch r.side {
	case sideStream:
		return r.measureStreams(ctx)
	case sideEtcd:
		return r.measureEtcd(ctx)
	}
	return r.measureFlotilla(ctx, b)
}

func (r *linkRun) has(caseName string) bool { return slices.Contains(r.cases, caseName) }

// record adds a result of this side to the table.
func (r *linkRun) record(row, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	fmt.Fprintf(os.Stderr, "%s %s: %s: %s\n", time.Now().Format(time.TimeOnly), r.side, row, text)
	if !slices.Contains(r.table.rows, row) {
		r.table.rows = append(r.table.rows, row)
	}
	r.table.cells[[2]string{row, r.side}] = text
}

// linkTable holds the results by row and side.
type linkTable struct {
	rows  []string
	cells map[[2]string]string
}

func (t *linkTable) print(out io.Writer, sides []string) {
	var lines [][]string
	for _, row := range t.rows {
		line := []string{row}
		for _, side := range sides {
			line = append(line, cmp.Or(t.cells[[2]string{row, side}], "-"))
		}
		lines = append(lines, line)
	}
	printTable(out, "Links. In parentheses: the rate of a copy with its set-up.", append([]string{""}, sides...), lines)
}

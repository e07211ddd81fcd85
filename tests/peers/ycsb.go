package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// The workloads follow Cooper et al., "Benchmarking Cloud Serving Systems with YCSB" (2010). A record is one value,
// so an update writes all of it.
const (
	ycsbRecordBytes = 1000
	ycsbScanMax     = 100
)

// ycsbWorkload is a mix of two operations.
type ycsbWorkload struct {
	name string
	// firstPercent is the share of calls that run the first operation. The rest run the second.
	firstPercent  int
	first, second func(*ycsbRun, context.Context) error
	usesScan      bool
}

// ycsbWorkloads lists the workloads in the order in which they run. Those that insert records come last.
var ycsbWorkloads = []ycsbWorkload{
	{name: "A", firstPercent: 50, first: (*ycsbRun).readPopular, second: (*ycsbRun).update},
	{name: "B", firstPercent: 95, first: (*ycsbRun).readPopular, second: (*ycsbRun).update},
	{name: "C", firstPercent: 100, first: (*ycsbRun).readPopular},
	{name: "F", firstPercent: 50, first: (*ycsbRun).readPopular, second: (*ycsbRun).readAndUpdate},
	{name: "D", firstPercent: 95, first: (*ycsbRun).readLatest, second: (*ycsbRun).insert},
	ycsbWorkloadE,
}

var ycsbWorkloadE = ycsbWorkload{name: "E", firstPercent: 95, first: (*ycsbRun).shortScan, second: (*ycsbRun).insert, usesScan: true}

// runYCSB prints a table of all workloads on single servers.
func runYCSB(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("ycsb", flag.ContinueOnError)
	binary := flags.String("flotilla", "../../bin/flotilla", "the binary to measure")
	earlierBinary := flags.String("before", "", "an earlier binary to measure too")
	kvrocks := flags.String("kvrocks", "kvrocks", "the Kvrocks server, or empty to leave it out")
	withEtcd := flags.Bool("etcd", true, "measure etcd too")
	records := flags.Int("records", 8*cacheMiB<<20/ycsbRecordBytes, "the number of records; the default fills the caches eight times")
	duration := flags.Duration("duration", time.Minute, "the time for each workload")
	names := flags.String("workloads", "*", "the workloads to run, separated by commas")
	if err := flags.Parse(args); err != nil {
		return err
	}
	selected, err := pick(ycsbWorkloads, func(w ycsbWorkload) string { return w.name }, *names)
	if err != nil {
		return fmt.Errorf("-workloads: %w", err)
	}
	if *records < 1 || *duration <= 0 {
		return errors.New("records and duration must be positive")
	}
	peersToMeasure := singleNodes(*binary, *earlierBinary)
	if *kvrocks != "" {
		peersToMeasure = append(peersToMeasure, singleKvrocks(*kvrocks))
	}
	if *withEtcd {
		peersToMeasure = append(peersToMeasure, singlePeer{"etcd", startSingleEtcd})
	}
	fmt.Print("| operations/s (p99) | load |")
	for _, w := range selected {
		fmt.Printf(" %s |", w.name)
	}
	fmt.Printf("\n|%s\n", strings.Repeat("---|", 2+len(selected)))
	var errs []error
	for _, p := range peersToMeasure {
		fmt.Printf("| %s |", p.name)
		errs = append(errs, p.withServer(ctx, func(s *singleServer) error { return newYCSBRun(s, *records).printRow(ctx, selected, *duration) }))
		fmt.Println()
	}
	return errors.Join(errs...)
}

// ycsbRun is the state of the workloads on one server.
type ycsbRun struct {
	*singleServer
	// ranks is the distribution of the records' popularity. Its length is the number of loaded records.
	ranks zipfian
	// insertsBegun counts the inserts that have begun.
	insertsBegun atomic.Int64

	// mu guards inserted, which lists the acknowledged inserts from the oldest to the newest.
	mu       sync.Mutex
	inserted []int
}

func newYCSBRun(s *singleServer, records int) *ycsbRun {
	return &ycsbRun{singleServer: s, ranks: newZipfian(records)}
}

func (r *ycsbRun) printRow(ctx context.Context, selected []ycsbWorkload, duration time.Duration) error {
	took, err := r.load(ctx, len(r.ranks), ycsbRecordBytes)
	if err != nil {
		return err
	}
	fmt.Printf(" %.0f |", float64(len(r.ranks))/took.Seconds())
	if r.servers.awaitIdle(ctx) {
		fmt.Fprintln(os.Stderr, "the server is still busy after the load")
	}
	for _, w := range selected {
		if w.usesScan && r.scan == nil {
			fmt.Print(" |")
			continue
		}
		callers := singleCallers
		if w.usesScan {
			callers = scanCallers
		}
		n, err := repeatCalls(ctx, callers, duration, func() error { return r.operate(ctx, w) })
		if err != nil {
			return fmt.Errorf("workload %s: %w", w.name, err)
		}
		if n.Failed > 0 {
			fmt.Printf(" %d failed,", n.Failed)
		}
		fmt.Printf(" %.0f (%.0f ms) |", n.OpsPerS, n.P99ms)
	}
	return nil
}

func (r *ycsbRun) operate(ctx context.Context, w ycsbWorkload) error {
	if rand.N(100) < w.firstPercent {
		return w.first(r, ctx)
	}
	return w.second(r, ctx)
}

// popularKey returns the key of a random loaded record. Some records are far more likely than others, regardless of
// their age.
func (r *ycsbRun) popularKey() string {
	return recordKey(int(scramble(r.ranks.rank(rand.Float64())) % uint64(len(r.ranks))))
}

// latestKey returns the key of a random record. The newer a record is, the more likely it is.
func (r *ycsbRun) latestKey() string {
	age := r.ranks.rank(rand.Float64())
	r.mu.Lock()
	defer r.mu.Unlock()
	if age < len(r.inserted) {
		return recordKey(r.inserted[len(r.inserted)-1-age])
	}
	return recordKey(len(r.ranks) + len(r.inserted) - 1 - age)
}

func (r *ycsbRun) readPopular(ctx context.Context) error { return r.read(ctx, r.popularKey()) }

func (r *ycsbRun) readLatest(ctx context.Context) error { return r.read(ctx, r.latestKey()) }

func (r *ycsbRun) update(ctx context.Context) error {
	return r.write(ctx, newRecordValues(ycsbRecordBytes), r.popularKey())
}

func (r *ycsbRun) readAndUpdate(ctx context.Context) error {
	key := r.popularKey()
	if err := r.read(ctx, key); err != nil {
		return err
	}
	return r.write(ctx, newRecordValues(ycsbRecordBytes), key)
}

func (r *ycsbRun) insert(ctx context.Context) error {
	record := len(r.ranks) + int(r.insertsBegun.Add(1)) - 1
	if err := r.write(ctx, newRecordValues(ycsbRecordBytes), recordKey(record)); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inserted = append(r.inserted, record)
	return nil
}

func (r *ycsbRun) shortScan(ctx context.Context) error {
	return r.scan(ctx, r.popularKey(), 1+rand.N(ycsbScanMax))
}

// Run simulates clusters. It replays one seed, or runs many.
//
//	run -seed 7               replay seed 7 and print its timeline; the last line is the trace hash
//	run -first 1 -seeds 1000  run seeds 1 to 1000
//	run -for 2h               run seeds until the time is over or it is interrupted
//	run -transactions ...     small clusters that run mostly transactions
//	run -races ...            small clusters in which Redis scripts and plain writes use the same keys
//	run -reads ...            small clusters in which read-only scripts meet the locks of transactions
//	run -scans ...            clusters that serve merged pages of scans
//	run -unreadable ...       parts of the states become unreadable
//
// Each violation is printed as "seed <n>: violation: <name>: <detail>", with the
// command that replays it. Its timeline is stored in a file. The exit status is
// then 1. See package sim for how to read a timeline.
//
// After SIGINT or SIGTERM, running seeds have five seconds to end. If one does
// not, its number is printed, and the exit status is 1.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/flotilla-kv/flotilla/tests/sim"
)

// gcPercent makes the garbage collector run rarely. There is little live data, and with the default setting collection
// takes a sixth of the time.
const gcPercent = 800

func main() {
	var o options
	flag.Uint64Var(&o.seed, "seed", 0, "replay this `seed` and print its timeline")
	flag.BoolVar(&o.transactions, "transactions", false, "run small clusters that run mostly transactions")
	flag.BoolVar(&o.races, "races", false, "run small clusters in which Redis scripts and plain writes use the same keys")
	flag.BoolVar(&o.reads, "reads", false, "run small clusters in which read-only scripts meet the locks of transactions")
	flag.BoolVar(&o.shared, "shared", false, "like -views, but most writes on several groups are shared transactions")
	flag.BoolVar(&o.views, "views", false, "run small clusters in which nodes open views beside transactions")
	flag.BoolVar(&o.scans, "scans", false, "run clusters that serve merged pages of scans instead of clients")
	flag.BoolVar(&o.unreadable, "unreadable", false, "let parts of the states become unreadable")
	flag.BoolVar(&o.logs, "logs", false, "with -seed: include the nodes' log lines in the timeline")
	flag.Uint64Var(&o.first, "first", 1, "the first `seed`")
	flag.Uint64Var(&o.seeds, "seeds", 0, "the `number` of seeds; 0 means until the time is over")
	flag.DurationVar(&o.duration, "for", 0, "stop after this `duration`; 0 means when all seeds are done, or at an interrupt")
	flag.IntVar(&o.workers, "workers", runtime.NumCPU(), "the `number` of seeds that run in parallel")
	flag.StringVar(&o.timelineDir, "keep", "sim-failures", "`directory` for the timelines of failed seeds")
	flag.StringVar(&o.replayCommand, "called", "make sim", "the `command` to print for replaying a seed")
	flag.Parse()
	debug.SetGCPercent(gcPercent)
	hasSeed := false
	flag.Visit(func(f *flag.Flag) { hasSeed = hasSeed || f.Name == "seed" })
	if flag.NArg() > 0 || o.workers < 1 {
		flag.Usage()
		os.Exit(2)
	}
	if hasSeed {
		os.Exit(o.replay())
	}
	os.Exit(o.run())
}

type options struct {
	seed          uint64
	logs          bool
	transactions  bool
	races         bool
	reads         bool
	views         bool
	shared        bool
	unreadable    bool
	scans         bool
	first         uint64
	seeds         uint64
	duration      time.Duration
	workers       int
	timelineDir   string
	replayCommand string
}

// simOptions returns the simulation options for a seed.
func (o *options) simOptions(seed uint64) sim.Options {
	return sim.Options{Seed: seed, Transactions: o.transactions, Races: o.races, Reads: o.reads, Views: o.views, Shared: o.shared, Unreadable: o.unreadable, Scans: o.scans}
}

// replay runs a seed and prints its timeline.
func (o *options) replay() (status int) {
	out := bufio.NewWriter(os.Stdout)
	defer out.Flush()
	simOptions := o.simOptions(o.seed)
	simOptions.Logs = o.logs
	simOptions.Timeline = func(line string) { fmt.Fprintln(out, line) }
	r := sim.Run(simOptions)
	fmt.Fprintf(out, "profile: %s\n", r.Profile)
	fmt.Fprintf(out, "counts: %+v\n", r.Counts)
	if r.Violation != nil {
		status = 1
		fmt.Fprintf(out, "seed %d: violation: %v\n", o.seed, r.Violation)
	}
	fmt.Fprintf(out, "trace hash: %016x\n", r.Hash)
	return status
}

// run runs seeds on all workers until the seeds are done, the time is over, or the process is interrupted.
func (o *options) run() (status int) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	began, cpuBefore, total := time.Now(), cpuTime(), tally{options: o}
	abandoned := o.eachSeed(ctx, func(seed uint64) { total.add(sim.Run(o.simOptions(seed)), seed) })
	if len(abandoned) > 0 {
		fmt.Printf("seeds %v have not ended %v after the interrupt; to see where one hangs, replay it and send SIGQUIT\n",
			abandoned, stopGrace)
		return 1
	}
	cpuSpent := cpuTime() - cpuBefore
	fmt.Printf("%d seeds from %d in %v: %d violations\n", total.seeds, o.first, time.Since(began).Round(time.Second), total.violations)
	fmt.Printf("simulated %.1f h in %.2f CPU hours: %.0f h per CPU hour\n", total.simulated.Hours(), cpuSpent.Hours(), total.simulated.Hours()/cpuSpent.Hours())
	fmt.Printf("counts: %+v\n", total.counts)
	if total.violations > 0 {
		return 1
	}
	return 0
}

// stopGrace is how long the seeds that are running may take after an interrupt.
const stopGrace = 5 * time.Second

// eachSeed calls runSeed for each seed until all are done, the time is up, or ctx is canceled. A bug can make a seed
// run forever. So once ctx is canceled, eachSeed waits at most for stopGrace, and returns the seeds that still run.
func (o *options) eachSeed(ctx context.Context, runSeed func(seed uint64)) (abandoned []uint64) {
	var (
		next atomic.Uint64
		// running is the set of seeds in progress.
		running sync.Map
		workers sync.WaitGroup
	)
	began := time.Now()
	for range o.workers {
		workers.Go(func() {
			for ctx.Err() == nil && (o.duration <= 0 || time.Since(began) < o.duration) {
				n := next.Add(1) - 1
				if o.seeds != 0 && n >= o.seeds {
					return
				}
				running.Store(o.first+n, nil)
				runSeed(o.first + n)
				running.Delete(o.first + n)
			}
		})
	}
	done := make(chan struct{})
	go func() { workers.Wait(); close(done) }()
	select {
	case <-done:
	case <-ctx.Done():
	}
	select {
	case <-done:
	case <-time.After(stopGrace):
	}
	for seed := range running.Range {
		abandoned = append(abandoned, seed.(uint64))
	}
	return abandoned
}

// cpuTime returns the CPU time that the process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// tally sums up the results of all runs.
type tally struct {
	options *options

	// mu guards the fields below.
	mu         sync.Mutex
	seeds      int
	violations int
	simulated  time.Duration
	counts     sim.Counts
}

// progressEvery is the number of seeds after which a progress line is printed.
const progressEvery = 1000

func (t *tally) add(r sim.Result, seed uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.seeds++
	t.simulated += r.Took
	t.counts.Add(r.Counts)
	if r.Violation != nil {
		t.violations++
		replayCommand := t.options.replayCommand
		if t.options.transactions {
			replayCommand += " ONLY=transactions"
		}
		if t.options.scans {
			replayCommand += " ONLY=scans"
		}
		if t.options.unreadable {
			replayCommand += " ONLY=unreadable"
		}
		if t.options.reads {
			replayCommand += " ONLY=reads"
		}
		if t.options.shared {
			replayCommand += " ONLY=shared"
		}
		if t.options.views {
			replayCommand += " ONLY=views"
		}
		if t.options.races {
			replayCommand += " ONLY=races"
		}
		fmt.Printf("seed %d: violation: %v\nreplay: %s SEED=%d\n", seed, r.Violation, replayCommand, seed)
		if err := t.options.keepTimeline(seed); err != nil {
			fmt.Fprintf(os.Stderr, "could not store the timeline of seed %d: %v\n", seed, err)
		}
	}
	if t.seeds%progressEvery == 0 {
		fmt.Printf("%d seeds, %d violations, %.1f h simulated\n", t.seeds, t.violations, t.simulated.Hours())
	}
}

// keepTimeline runs the seed again and stores its timeline.
func (o *options) keepTimeline(seed uint64) error {
	if err := os.MkdirAll(o.timelineDir, 0o755); err != nil {
		return err
	}
	path := filepath.Join(o.timelineDir, fmt.Sprintf("seed-%d.txt", seed))
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	out := bufio.NewWriter(file)
	simOptions := o.simOptions(seed)
	simOptions.Logs = true
	simOptions.Timeline = func(line string) { fmt.Fprintln(out, line) }
	r := sim.Run(simOptions)
	fmt.Fprintf(out, "profile: %s\nviolation: %v\ntrace hash: %016x\n", r.Profile, r.Violation, r.Hash)
	if err := out.Flush(); err != nil {
		return err
	}
	fmt.Printf("timeline: %s (\"go doc ./tests/sim\" explains how to read it)\n", path)
	return file.Close()
}

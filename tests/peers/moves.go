package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// moveOptions holds the flags of the sub-command moves. runMoves describes them.
type moveOptions struct {
	binary, baseline, serversDir string
	cases                        []moveCase
	sides                        []string
	valueSizes, rates            []int
	shards, rounds               int
	megabytes                    float64
	nodeFlags                    []string
	profileDir                   string
	timeout                      time.Duration
}

// The sides of the sub-command moves.
const (
	sideBefore = "before"
	sideNew    = "new"
	sideRedis  = "redis"
	sideValkey = "valkey"
	sideStream = "stream"
)

// moveCase is a kind of move.
type moveCase struct {
	name string
	// prepare starts and fills a cluster of Flotilla.
	prepare func(*flotillaMover, context.Context) error
	// isOneShard is true if all data is in one shard. Such a case runs at each of the rates.
	isOneShard bool
	// isHot is true if the clients send as fast as they can.
	isHot bool
	// hasPeers is true if Redis, Valkey and the bare stream are measured too.
	hasPeers bool
	// dataFactor scales the default amount of data, so that all cases take a similar time.
	dataFactor float64
	// megabytes, if set, is the default amount of data instead. With less, the fixed costs of moves would hide the rest.
	megabytes float64
	// leastCopied is how much any plan must store anew, as a multiple of the data. It is set if the planner chooses the copies.
	leastCopied float64
}

var moveCases = []moveCase{
	{name: "same", prepare: (*flotillaMover).prepareSameNodes, isOneShard: true, dataFactor: 1},
	{name: "different", prepare: (*flotillaMover).prepareDifferentNodes, isOneShard: true, hasPeers: true, dataFactor: 1},
	{name: "growth", prepare: (*flotillaMover).prepareGrowth, megabytes: 300, leastCopied: 1.5},
	{name: "drain", prepare: (*flotillaMover).prepareDrainOfThree, megabytes: 300, leastCopied: 1.5},
	{name: "drain-one", prepare: (*flotillaMover).prepareDrainOfOne, megabytes: 300, leastCopied: 0.5},
	{name: "replica", prepare: (*flotillaMover).prepareNewReplica, dataFactor: 2},
	{name: "hot", prepare: (*flotillaMover).prepareSameNodes, isOneShard: true, isHot: true, dataFactor: 0.25},
}

// mover is a system that is ready to move its data.
type mover interface {
	// begin orders the move.
	begin(ctx context.Context) error
	// poll returns what the system is doing.
	poll(ctx context.Context) (moveState, error)
	// summary describes what has moved so far.
	summary() string
	// processes returns the servers that run.
	processes() servers
}

// moveState is how far a move has got.
type moveState struct {
	// stage is empty while the system waits without anything to copy.
	stage string
	// isPlaced is true if the new nodes have their share of the data, or the drained ones have none. The planner may go on.
	isPlaced bool
	isDone   bool
	// copied is how much the planner has had stored anew, as a multiple of the data.
	copied float64
}

// runMoves measures how fast data moves, what that costs, and what clients notice. If a run fails, it goes on with the
// next one and returns the error at the end.
func runMoves(ctx context.Context, args []string) error {
	o, err := parseMoveOptions(args)
	if err != nil {
		return err
	}
	builds, err := findBuilds(o.sides, o.binary, o.baseline)
	if err != nil {
		return err
	}
	describeBuilds(os.Stdout, builds)
	var results []moveResult
	var errs []error
	for _, r := range slices.Repeat(o.runs(builds), o.rounds) {
		began := time.Now()
		measured, err := r.measure(ctx)
		for _, result := range measured {
			fmt.Fprintln(os.Stderr, strings.Join(result.cells(nil), " | "))
		}
		results = append(results, measured...)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", r.name(), err))
			fmt.Fprintln(os.Stderr, "FAILED:", errs[len(errs)-1])
		}
		fmt.Fprintf(os.Stderr, "%s took %.0f s with its set-up\n", r.name(), time.Since(began).Seconds())
		if ctx.Err() != nil {
			break
		}
	}
	printMoveResults(os.Stdout, mediansOfMoves(results))
	return errors.Join(errs...)
}

func parseMoveOptions(args []string) (o moveOptions, err error) {
	flags := flag.NewFlagSet("moves", flag.ContinueOnError)
	flags.StringVar(&o.binary, "flotilla", "../../bin/test/flotilla", "the binary to measure")
	flags.StringVar(&o.baseline, "before", "", "the binary to compare it with (default: "+latestRelease().Version+", built from git history without PGO)")
	flags.StringVar(&o.serversDir, "servers", "../../bin/servers", "the `DIR` in which .ci/install has put Redis and Valkey")
	cases := flags.String("cases", "same,different,growth,drain,replica,hot", "names or patterns, separated by commas; there is also drain-one")
	sides := flags.String("sides", "*", "some of before, new, redis, valkey and stream; the last three run only in the case different")
	values := flags.String("values", "100,1000,100000", "the sizes of values in bytes")
	rates := flags.String("rates", "200,0", "the clients' requests a second; cases with more than one shard use only the first")
	flags.Float64Var(&o.megabytes, "mb", 0, "the size of all keys and values in MB (default: 300 for growth and drains, otherwise 5 to 300)")
	flags.IntVar(&o.rounds, "rounds", 3, "how often each run is repeated, with a new cluster; the results are the medians")
	flags.IntVar(&o.shards, "shards", 1024, "the number of shards in the cases growth, drain and replica")
	nodeFlags := flags.String("node-flags", "", "further `FLAGS` for all Flotilla nodes, separated by spaces")
	flags.StringVar(&o.profileDir, "profiles", "", "save CPU profiles of Flotilla's nodes as `DIR`/CASE-VALUES-SIDE-RATE-NODE-PIECE.pprof")
	flags.DurationVar(&o.timeout, "timeout", 20*time.Minute, "how long one move may take")
	if err := flags.Parse(args); err != nil {
		return o, err
	}
	if flags.NArg() > 0 || o.megabytes < 0 || o.rounds <= 0 || o.timeout <= 0 {
		return o, errors.New("want only flags, with a positive size, number of rounds and timeout")
	}
	o.nodeFlags = strings.Fields(*nodeFlags)
	var errs [4]error
	o.cases, errs[0] = pick(moveCases, func(c moveCase) string { return c.name }, *cases)
	o.sides, errs[1] = pickNames(*sides, sideBefore, sideNew, sideRedis, sideValkey, sideStream)
	o.valueSizes, errs[2] = parseNumbers(*values, 1, 1_000_000)
	o.rates, errs[3] = parseNumbers(*rates, 0, 100_000)
	return o, errors.Join(errs[:]...)
}

func pickNames(patterns string, names ...string) ([]string, error) {
	return pick(names, func(name string) string { return name }, patterns)
}

// parseNumbers parses numbers that are separated by commas.
func parseNumbers(text string, lowest, highest int) (all []int, _ error) {
	for word := range strings.SplitSeq(text, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < lowest || n > highest {
			return nil, fmt.Errorf("%q: want a number from %d to %d", word, lowest, highest)
		}
		all = append(all, n)
	}
	return all, nil
}

// moveRun is one case with one size of values on one side.
type moveRun struct {
	moveCase
	options moveOptions
	side    string
	// build is set only for Flotilla.
	build build
	data  dataset
	// rate is the clients' requests a second. Each rate gets a new cluster, because the first move of a cluster writes half as
	// much again as later ones.
	rate int
}

// runs lists what the options select. Runs that are compared follow each other, because the machine's speed drifts.
func (o moveOptions) runs(builds map[string]build) (runs []moveRun) {
	for _, c := range o.cases {
		for _, valueBytes := range o.valueSizes {
			for i, rate := range c.rates(o.rates) {
				for _, side := range o.sides {
					isRepeated := side == sideStream && i > 0 // The stream has no clients.
					if b, isFlotilla := builds[side]; isFlotilla || (c.hasPeers && !isRepeated) {
						runs = append(runs, moveRun{moveCase: c, options: o, side: side, build: b, data: c.dataset(valueBytes, o.megabytes), rate: rate})
					}
				}
			}
		}
	}
	return runs
}

// movedTag puts keys into one shard or slot.
const movedTag = "{moved}"

// dataset returns the data of a case. If megabytes is 0, it chooses an amount.
func (c moveCase) dataset(valueBytes int, megabytes float64) dataset {
	d := dataset{valueBytes: valueBytes, key: func(record int) string { return fmt.Sprintf("record:%09d", record) }}
	if c.isOneShard {
		d.key = func(record int) string { return fmt.Sprintf(movedTag+"%09d", record) }
	}
	// Small values take longer for each byte.
	recordBytes := len(d.key(0)) + valueBytes
	defaultMegabytes := c.dataFactor * 150 * float64(recordBytes) / float64(recordBytes+750)
	d.records = max(1, int(cmp.Or(megabytes, c.megabytes, defaultMegabytes)*1e6)/recordBytes)
	return d
}

func (r moveRun) name() string {
	return fmt.Sprintf("%s-%d-%s-%s", r.moveCase.name, r.data.valueBytes, r.side, rateText(r.rate))
}

// rates returns those of the given rates at which the case runs.
func (c moveCase) rates(given []int) []int {
	switch {
	case c.isHot:
		return []int{fullLoad}
	case c.isOneShard:
		return given
	}
	return given[:1]
}

func (r moveRun) newResult(rate int) moveResult {
	return moveResult{moveRow: moveRow{r.moveCase.name, r.data.valueBytes, rate}, side: r.side, bytes: r.data.bytes()}
}

// measure starts the side, moves its data, and checks the data.
func (r moveRun) measure(ctx context.Context) (results []moveResult, err error) {
	dir, err := os.MkdirTemp("", "flotilla-peers-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if r.side == sideStream {
		result := r.newResult(0 /* rate */)
		if err := measureStream(dir, r.data, &result); err != nil {
			return nil, err
		}
		result.elapsed = result.took
		return []moveResult{result}, nil
	}
	s := new(system)
	defer s.stop()
	defer func() {
		if err != nil {
			// Reporting an error makes the harness print the servers' logs.
			s.harness.Errorf("%s has failed", r.name())
		}
	}()
	defer catchFatal(&err)
	start := startFlotillaMover
	if slices.Contains([]string{sideRedis, sideValkey}, r.side) {
		start = startRedisMover
	}
	m, load, err := start(ctx, r, dir, s)
	if err != nil {
		return nil, err
	}
	if results, err = r.measureMove(ctx, m, load); err != nil {
		return nil, err
	}
	if err := load.check(ctx); err != nil {
		return nil, err
	}
	return results, nil
}

// measureMove moves the data, while clients send requests. Growth and drains have two results: until the data
// is in place, and until the planner rests.
func (r moveRun) measureMove(ctx context.Context, m mover, load *moveLoad) (results []moveResult, _ error) {
	m.processes().awaitIdle(ctx)
	ctx, cancel := context.WithTimeout(ctx, r.options.timeout)
	defer cancel()
	stopLoad := load.start(ctx, r.rate)
	defer stopLoad()
	undisturbed := load.warmUp(ctx, r.rate)
	if err := m.begin(ctx); err != nil {
		return nil, err
	}
	stopProfiles := func() error { return nil }
	if f, isFlotilla := m.(*flotillaMover); isFlotilla && r.options.profileDir != "" {
		stopProfiles = startProfiles(ctx, f.nodes, r.options.profileDir, r.name())
	}
	untilPlaced, untilDone, followErr := follow(ctx, m)
	requests, loadErr := stopLoad()
	if err := errors.Join(followErr, loadErr, stopProfiles()); err != nil {
		return nil, err
	}
	resultOf := func(work moveWork, nameSuffix string) moveResult {
		result, latencies := r.newResult(r.rate), requests.latenciesDuring(work.periods)
		result.caseName += nameSuffix
		result.took, result.cpu, result.bytesWritten, result.p99 = work.periods.total(), work.cpu, work.bytesWritten, p99Of(latencies)
		result.elapsed, result.copiedToLeast = work.elapsed, ratio(work.copied, r.leastCopied)
		result.notes = work.stagesText()
		if r.isHot {
			rateBefore := float64(len(requests.latenciesDuring(undisturbed))) / undisturbed.total().Seconds()
			result.throughput = float64(len(latencies)) / result.took.Seconds()
			result.notes = fmt.Sprintf("keeps %.0f %% of %.0f requests/s; %s", 100*ratio(result.throughput, rateBefore), rateBefore, result.notes)
		}
		return result
	}
	results = []moveResult{resultOf(untilDone, "")}
	if r.leastCopied > 0 {
		results = []moveResult{resultOf(untilPlaced, ""), resultOf(untilDone, ", until rest")}
	}
	last := &results[len(results)-1]
	last.notes = m.summary() + "; " + last.notes
	return results, nil
}

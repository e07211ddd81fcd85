package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// sideOptions holds the flags of the sub-command side-by-side. runSideBySide describes them.
type sideOptions struct {
	binary, baseline string
	rows             string
	warmUp, duration time.Duration
	rounds           int
	pins             bool
	nodeFlags        string
	profileDir       string
}

// runSideBySide measures the rows that args select, and prints their tables. If a row fails, it goes on with the next one
// and returns the error at the end.
func runSideBySide(ctx context.Context, args []string) error {
	var o sideOptions
	flags := flag.NewFlagSet("side-by-side", flag.ContinueOnError)
	flags.StringVar(&o.binary, "flotilla", "../../bin/test/flotilla", "the binary to measure")
	flags.StringVar(&o.baseline, "before", "", "the binary to compare it with (default: "+latestRelease().Version+", built from git history without PGO)")
	flags.StringVar(&o.rows, "rows", "*", "the rows to measure: names or patterns such as gain-*, separated by commas")
	flags.DurationVar(&o.warmUp, "warm-up", time.Second, "how long the load runs before the first round, once all callers have a response")
	flags.DurationVar(&o.duration, "duration", 4*time.Second, "the duration of each round")
	flags.IntVar(&o.rounds, "rounds", 3, "the number of rounds of each row; the results are the medians")
	flags.BoolVar(&o.pins, "pin", true, "run servers and clients on separate cores if there are enough; needs taskset")
	flags.StringVar(&o.nodeFlags, "node-flags", "", "further `FLAGS` for all Flotilla nodes, separated by spaces")
	flags.StringVar(&o.profileDir, "profiles", "", "save CPU profiles as `DIR`/ROW-NODE.pprof, and those of the baseline or of a small cluster as base-ROW-NODE.pprof; this costs some CPU")
	lists := flags.Bool("list", false, "only list the rows")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 || o.rounds < 1 || o.duration <= 0 || o.warmUp < 0 {
		return errors.New("want only flags, with positive rounds and durations")
	}
	rows, err := pick(allRows(), func(r sideRow) string { return r.name }, o.rows)
	if err != nil {
		return fmt.Errorf("-rows: %w", err)
	}
	if *lists {
		for _, r := range rows {
			fmt.Printf("%-34s %s\n", r.name, r.title)
		}
		return nil
	}
	b, err := newTestbed(o, rows)
	if err != nil {
		return err
	}
	defer b.close()
	b.describe(os.Stdout)
	var results []rowResult
	var errs []error
	for _, r := range rows {
		result, err := b.measureRow(ctx, r)
		if ctx.Err() != nil {
			errs = append(errs, ctx.Err())
			break
		}
		if err != nil {
			err = fmt.Errorf("%s: %w", r.name, err)
			b.logf("FAILED: %v", err)
			b.stopAfterFailure()
			errs = append(errs, err)
			continue
		}
		b.logf("%s", result.summary())
		results = append(results, result)
	}
	printResults(os.Stdout, results)
	return errors.Join(errs...)
}

// measureRow loads both sides of a row at the same time.
func (b *testbed) measureRow(ctx context.Context, r sideRow) (_ rowResult, err error) {
	defer catchFatal(&err)
	sides, err := b.provide(ctx, r.sides)
	if err != nil {
		return rowResult{}, err
	}
	b.logf("%s: the clusters have settled", r.name)
	clusters := slices.Concat(sides[:]...)
	if r.clients.kind == transactorClient {
		if err := inParallel(len(clusters), func(i int) error { return clusters[i].buildTransactor() }); err != nil {
			return rowResult{}, err
		}
	}
	var loads [2]sideLoad
	for i, clusters := range sides {
		for _, c := range clusters {
			senders, closeClients, err := r.clients.connect(ctx, c, r.mix)
			if err != nil {
				return rowResult{}, err
			}
			defer closeClients()
			loads[i].senders = append(loads[i].senders, senders...)
			loads[i].servers = append(loads[i].servers, c.servers...)
		}
	}
	layoutsBefore := layoutsOf(clusters)
	rounds, err := measureTogether(ctx, b.options, loads, func(ctx context.Context) error {
		prefixes := [2]string{"base-" + r.name, r.name}
		return inParallel(len(sides), func(i int) error { return b.saveProfiles(ctx, prefixes[i], sides[i][0]) })
	})
	if err != nil {
		return rowResult{}, err
	}
	return rowResult{sideRow: r, rounds: rounds, isDisturbed: !slices.Equal(layoutsBefore, layoutsOf(clusters))}, nil
}

// saveProfiles records a CPU profile of each node for the duration of all rounds, if the options ask for that.
func (b *testbed) saveProfiles(ctx context.Context, prefix string, c *testCluster) error {
	o := b.options
	if o.profileDir == "" || c.nodes == nil {
		return nil
	}
	if err := os.MkdirAll(o.profileDir, 0o755); err != nil {
		return err
	}
	seconds := cmp.Or(o.rounds*int(o.duration)/int(time.Second), 1)
	return inParallel(len(c.nodes.Nodes), func(i int) error {
		name := fmt.Sprintf("%s-%s.pprof", prefix, c.nodes.Nodes[i].Name)
		return saveProfile(ctx, c.nodes.HTTP(i), seconds, filepath.Join(o.profileDir, name))
	})
}

// saveProfile records a CPU profile of the node with the given HTTP address.
func saveProfile(ctx context.Context, addr string, seconds int, path string) error {
	profile, err := download(ctx, fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", addr, seconds))
	if err != nil {
		return err
	}
	return os.WriteFile(path, profile, 0o644)
}

func download(ctx context.Context, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", url, response.Status)
	}
	return io.ReadAll(response.Body)
}

// inParallel calls f for each number below n at the same time, and returns the first of the errors.
func inParallel(n int, f func(i int) error) error {
	errs := make([]error, n)
	var group sync.WaitGroup
	for i := range n {
		group.Go(func() { errs[i] = f(i) })
	}
	group.Wait()
	return cmp.Or(errs...)
}

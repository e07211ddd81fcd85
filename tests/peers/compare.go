package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

// compare measures all systems in turn, for each round. It records a failure
// and continues with the next measurement.
func compare(ctx context.Context, o options) error {
	systems, err := pickPeers(o.systems)
	if err != nil {
		return fmt.Errorf("-systems: %w", err)
	}
	selected, err := pickWorkloads(o.workloads)
	if err != nil {
		return fmt.Errorf("-workloads: %w", err)
	}
	r := newReport()
	systems = slices.DeleteFunc(systems, func(p peer) bool { return p.usesEarlierBinary && o.earlierBinary == "" })
	systems = slices.DeleteFunc(systems, func(p peer) bool { return !r.checkInstalled(p.name, p.requiredProgram) })
	selected = slices.DeleteFunc(selected, func(w workload) bool { return !r.checkInstalled(w.name, w.requiredProgram) })
	dir, err := os.MkdirTemp("", "flotilla-peers-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	for round := range o.rounds {
		for _, p := range systems {
			t := &trial{options: o, peer: p, round: round, report: r}
			t.run(ctx, selected, filepath.Join(dir, fmt.Sprintf("%s-%d", p.name, round)))
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}
	}
	return r.finish(o.jsonFile)
}

// trial is the measurement of one system in one round.
type trial struct {
	options options
	peer    peer
	round   int
	report  *report
	system  system
	// maxOpsPerSecond is the throughput that the system reached in basisWorkload, or 0 if it is unknown. Paced
	// workloads run at half of it.
	maxOpsPerSecond float64
}

// run starts the system, measures the workloads that it supports, and stops it.
func (t *trial) run(ctx context.Context, all []workload, dir string) {
	selected := t.peer.supported(all)
	if len(selected) == 0 {
		return
	}
	// Removing the directory also drops dirty pages, which the kernel would
	// otherwise write during the next measurement.
	defer os.RemoveAll(dir)
	defer t.system.stop()
	if err := t.peer.start(ctx, t.options, dir, &t.system); err != nil {
		t.fail("start", err)
		// Reporting an error makes the harness print the servers' logs.
		t.system.harness.Errorf("%s does not start", t.peer.name)
		return
	}
	t.report.addSystem(t.peer, t.system.version)
	var clientWorkloads, respWorkloads []workload
	for _, w := range selected {
		if w.usesRESP() {
			respWorkloads = append(respWorkloads, w)
		} else {
			clientWorkloads = append(clientWorkloads, w)
		}
	}
	t.measure(ctx, clientWorkloads, fill, measure)
	t.measure(ctx, respWorkloads, fillRESP, measureRESP)
}

// measure loads the keys into the system with the function fill, and then runs the function measure for each workload.
func (t *trial) measure(ctx context.Context, selected []workload, fill func(context.Context, options, *system) error,
	measure func(ctx context.Context, o options, s *system, w workload, rate float64) (numbers, error)) {
	if len(selected) == 0 {
		return
	}
	if err := fill(ctx, t.options, &t.system); err != nil {
		t.fail("fill", err)
		return
	}
	for _, w := range selected {
		rate := 0.0
		if w.paced {
			rate = t.maxOpsPerSecond / 2
			if rate == 0 {
				t.fail(w.name, errors.New("the system's maximum is not known"))
				continue
			}
		}
		if w.needsIdleServers() && t.system.servers.awaitIdle(ctx) {
			fmt.Fprintf(os.Stderr, "round %d  %-15s has not come to rest before %s\n", t.round+1, t.peer.name, w.name)
		}
		n, err := measure(ctx, t.options, &t.system, w, rate)
		if err != nil {
			t.fail(w.name, err)
			continue
		}
		if w.name == basisWorkload {
			t.maxOpsPerSecond = n.OpsPerS
		}
		t.report.add(t.peer, w, t.round, n)
	}
}

func (t *trial) fail(what string, err error) {
	t.report.fail(failure{System: t.peer.name, What: what, Round: t.round, Error: err.Error()})
}

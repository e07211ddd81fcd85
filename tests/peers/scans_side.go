package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// scanSide is the cluster of one build, with the Go client of the same version.
type scanSide struct {
	*singleServer
	name    string
	setup   scanSetup
	options scanOptions
	// memoryFlags apply from the next start of the nodes on.
	memoryFlags []string
	// state is 0 until the first row.
	state    cacheState
	scanners scanners
	// ycsb is nil unless the setup has that data.
	ycsb *ycsbRun
}

func (s *scanSide) startAndLoad(ctx context.Context, b build, dir string) error {
	harness := rowHarness{&s.harness}
	program, err := buildWithClient(harness, "scanner", s.name)
	if err != nil {
		return err
	}
	flags := quietFlags
	if s.options.profileDir != "" {
		flags = append(slices.Clone(flags), "--pprof")
	}
	if s.setup.isYCSB {
		s.memoryFlags = []string{fmt.Sprintf("--memory=%dMiB", memoryMiB)}
	}
	s.nodes = newNodes(harness, b.path, filepath.Join(dir, s.name), s.setup.nodes)
	s.nodes.Adjust = func(_ int, line []string) []string { return slices.Concat(line, flags, s.memoryFlags) }
	s.nodes.WaitForPreferredLeaders = true
	s.nodes.Bootstrap(s.setup.nodes, cluster.Shape{Shards: 1024, Groups: 4, Replicas: s.setup.nodes})
	s.nodes.SetSetting("balancing", "off")
	if s.scanners, err = startScanners(harness, program, s.nodes.Servers()); err != nil {
		return err
	}
	s.scan = func(_ context.Context, from string, limit int) error {
		_, err := s.scanners.call("range", from, limit)
		return err
	}
	if err := s.connectRedis(ctx, s.nodes.RESP(0)); err != nil {
		return err
	}
	if s.setup.isYCSB {
		s.ycsb = newYCSBRun(s.singleServer, s.options.records)
		_, err := s.load(ctx, s.options.records, ycsbRecordBytes)
		return err
	}
	return errors.Join(
		dataset{records: s.options.keys, valueBytes: orderValueBytes, key: orderKey}.load(ctx, s.redis),
		dataset{records: unscannedKeys, valueBytes: orderValueBytes, key: unscannedKey}.load(ctx, s.redis))
}

// enter brings the nodes into the state that a row needs, and waits until they are idle.
func (s *scanSide) enter(ctx context.Context, state cacheState) error {
	if state == tight {
		s.memoryFlags = []string{"--memory=128MiB"}
	}
	isNewState := state != s.state
	needsRestart := s.state == 0 || state == tight
	s.state = state
	if isNewState && needsRestart {
		if err := s.restart(ctx); err != nil {
			return err
		}
	}
	if isNewState && state != cold {
		if err := s.warmUp(ctx); err != nil {
			return err
		}
	}
	s.awaitCompactions(ctx)
	return nil
}

func (s *scanSide) restart(ctx context.Context) error {
	s.nodes.KillAll()
	s.nodes.StartAll()
	s.nodes.Settle()
	s.servers = nil
	for i := range s.nodes.Nodes {
		s.servers = append(s.servers, s.nodes.Process(i))
	}
	key := recordKey(0)
	if !s.setup.isYCSB {
		key = orderKey(0)
	}
	// Let each client connect again, so that no row pays for that.
	for range cap(s.scanners) {
		if err := s.scanners.expect(1, "get", key); err != nil {
			return err
		}
	}
	return retry(ctx, "PING", func(ctx context.Context) error { return s.redis.Ping(ctx).Err() })
}

// warmUp scans at random places. If the names do not fit into their cache, scans stay slow, so it makes only a few.
func (s *scanSide) warmUp(ctx context.Context) error {
	call, keys := s.listShortRange, s.options.keys
	if s.setup.isYCSB {
		call, keys = s.workloadE, s.options.records
	}
	scans := max(keys/1000, 100)
	if s.state == tight {
		scans = 100
	}
	for range scans {
		if err := errors.Join(call(ctx), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

func (s *scanSide) measure(ctx context.Context, r scanRow) (cost scanCost, err error) {
	callers, duration := 1, s.options.duration
	switch {
	case r.writes:
		callers, duration = 8, 3*duration
	case r.isYCSB:
		callers, duration = scanCallers, 3*duration
	}
	for i := 0; i < r.calls && r.prepare != nil; i++ {
		if err := r.prepare(s); err != nil {
			return cost, err
		}
	}
	if s.options.profileDir != "" && s.name == sideNew {
		stopProfiles := startProfiles(ctx, s.nodes, s.options.profileDir, s.setup.name+"-"+r.name)
		defer func() { err = errors.Join(err, stopProfiles()) }()
	}
	callsCtx, endCalls := context.WithCancelCause(ctx)
	defer endCalls(nil)
	var neighbours sync.WaitGroup
	if r.hasNeighbours {
		neighbours.Go(func() {
			p99, err := s.readBeside(callsCtx)
			cost.neighbourP99ms = p99.Seconds() * 1000
			endCalls(err)
		})
	}
	if r.hasViews && s.name == sideNew {
		kv := s.nodes.Client()
		neighbours.Go(func() { endCalls(openViews(callsCtx, kv)) })
	}
	if r.calls > 0 {
		duration = time.Hour
	}
	errEnough := errors.New("enough calls")
	var calls atomic.Int64
	before, beforeErr := s.servers.sampleUsage()
	began := time.Now()
	n, callsErr := repeatCalls(callsCtx, callers, duration, func() error {
		err := r.call(s, ctx)
		if err != nil {
			endCalls(err)
		} else if calls.Add(1) == int64(r.calls) {
			endCalls(errEnough)
		}
		return err
	})
	after, afterErr := s.servers.sampleUsage()
	took := time.Since(began)
	endCalls(errEnough)
	neighbours.Wait()
	if cause := context.Cause(callsCtx); cause != errEnough {
		return cost, cause
	}
	if err := errors.Join(beforeErr, callsErr, afterErr); err != nil {
		return cost, err
	}
	n.recordUsage(before, after, took)
	cost.numbers = n
	for i := range s.nodes.Nodes {
		_, page := s.nodes.HTTPGet(i, "/metrics")
		bytes, _ := cluster.MetricIn(page, "flotilla_name_cache_bytes")
		cost.cachedNamesMB += bytes / 1e6
	}
	return cost, nil
}

// openViews opens 20 views a second until ctx ends.
func openViews(ctx context.Context, kv *client.Client) error {
	for ticks := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-ticks {
		if err := kv.View(ctx, func(*client.View) error { return nil }); err != nil {
			return err
		}
	}
	return nil
}

// readBeside reads 100 keys a second until ctx ends, and returns their p99.
func (s *scanSide) readBeside(ctx context.Context) (time.Duration, error) {
	plan := &schedule{begin: time.Now(), end: time.Now().Add(time.Hour), rate: 100}
	latencies := make([][]time.Duration, 16)
	err := inParallel(len(latencies), func(caller int) error {
		for due, _ := plan.next(); ctx.Err() == nil; due, _ = plan.next() {
			if err := s.read(context.WithoutCancel(ctx), s.randomOrder()); err != nil {
				return err
			}
			latencies[caller] = append(latencies[caller], time.Since(due))
		}
		return nil
	})
	return p99Of(slices.Concat(latencies...)), err
}

// scanners holds the idle processes of testdata/scanner. Each makes one call at a time.
type scanners chan scanner

type scanner struct {
	calls   io.Writer
	answers *bufio.Reader
}

func startScanners(harness rowHarness, program string, addrs []string) (scanners, error) {
	all := make(scanners, scanCallers)
	for range cap(all) {
		command := exec.Command(program, strings.Join(addrs, ","))
		command.Stderr = os.Stderr
		calls, inErr := command.StdinPipe()
		answers, outErr := command.StdoutPipe()
		if err := errors.Join(inErr, outErr, command.Start()); err != nil {
			return nil, err
		}
		harness.Cleanup(func() {
			command.Process.Kill()
			command.Wait()
		})
		all <- scanner{calls, bufio.NewReader(answers)}
	}
	return all, nil
}

// call returns the number of keys that a call has found.
func (all scanners) call(words ...any) (keys int, _ error) {
	s := <-all
	defer func() { all <- s }()
	if _, err := fmt.Fprintln(s.calls, words...); err != nil {
		return 0, err
	}
	answer, err := s.answers.ReadString('\n')
	if err != nil {
		return 0, fmt.Errorf("the scanner has ended: %w", err)
	}
	answer = strings.TrimSpace(answer)
	if keys, err = strconv.Atoi(answer); err != nil {
		return 0, fmt.Errorf("%v: %s", words, answer)
	}
	return keys, nil
}

// expect makes a call that must find the given number of keys.
func (all scanners) expect(want int, words ...any) error {
	found, err := all.call(words...)
	return checkFound(found, want, err)
}

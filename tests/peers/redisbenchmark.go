package main

import (
	"bytes"
	"context"
	"encoding/csv"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// benchmarkProgram generates the load for all systems that speak the Redis
// protocol.
const benchmarkProgram = "redis-benchmark"

// fillRESP writes random keys, so that most keys that a GET may ask for exist. It sends three times as many writes as
// there are keys, but at most o.requests.
func fillRESP(ctx context.Context, o options, s *system) error {
	o.requests = min(o.requests, 3*o.keys)
	_, err := benchmarkCommand(ctx, o, s, workload{kind: respSet}).Output()
	return explainExit(err)
}

// measureRESP runs redis-benchmark for one command. Each command has a separate
// run, so that its costs can be measured separately.
func measureRESP(ctx context.Context, o options, s *system, w workload, _ float64) (numbers, error) {
	before, err := s.servers.sampleUsage()
	if err != nil {
		return numbers{}, err
	}
	o.requests = max(1, o.requests/max(1, w.requestDivisor))
	if w.command == mixedCommands {
		return measureMixed(ctx, o, s, before)
	}
	cmd := benchmarkCommand(ctx, o, s, w)
	begin := time.Now()
	out, err := cmd.Output()
	took := time.Since(begin)
	if err != nil {
		return numbers{}, explainExit(err)
	}
	after, err := s.servers.sampleUsage()
	if err != nil {
		return numbers{}, err
	}
	after.clientCPU = before.clientCPU + cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	n, err := parseBenchmark(out)
	if err != nil {
		return numbers{}, err
	}
	n.Ops = o.requests
	n.recordUsage(before, after, took)
	return n, nil
}

func benchmarkCommand(ctx context.Context, o options, s *system, w workload) *exec.Cmd {
	host, port := splitAddr(s.resp)
	args := []string{"-h", host, "-p", strconv.Itoa(port), "-c", "64", "-P", "16",
		"-d", strconv.Itoa(o.valueSize), "-r", strconv.Itoa(o.keys), "-n", strconv.Itoa(o.requests), "--csv"}
	switch w.kind {
	case respSet:
		args = append(args, "-t", "set")
	case respGet:
		args = append(args, "-t", "get")
	default:
		// The replacer tries KEYS first and leaves it unchanged, so that the KEYS[1] of a script is not mistaken for the
		// placeholder KEY.
		placeholders := strings.NewReplacer("KEYS", "KEYS", "KEY", "__rand_int__", "VALUE", strings.Repeat("v", o.valueSize))
		args = append(args, strings.Fields(placeholders.Replace(w.command))...)
	}
	return exec.CommandContext(ctx, benchmarkProgram, args...)
}

// explainExit adds the standard error output of redis-benchmark to its exit error.
func explainExit(err error) error {
	if exit, ok := err.(*exec.ExitError); ok {
		return fmt.Errorf("%s: %w: %s", benchmarkProgram, err, exit.Stderr)
	}
	return err
}

// parseBenchmark parses the output of redis-benchmark: a CSV header and one row. The output has no p99.9.
func parseBenchmark(out []byte) (numbers, error) {
	var n numbers
	rows, err := csv.NewReader(bytes.NewReader(out)).ReadAll()
	if err != nil || len(rows) != 2 {
		return n, fmt.Errorf("%s said %q: %v", benchmarkProgram, out, err)
	}
	for i, column := range rows[0] {
		var field *float64
		switch column {
		case "rps":
			field = &n.OpsPerS
		case "p50_latency_ms":
			field = &n.P50ms
		case "p99_latency_ms":
			field = &n.P99ms
		case "max_latency_ms":
			field = &n.MaxMs
		default:
			continue
		}
		*field, err = strconv.ParseFloat(rows[1][i], 64)
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

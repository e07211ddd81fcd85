package main

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"os"
	"os/signal"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// inVirtualTime runs a test in virtual time. The test must run its commands with runCommand or runWithIO.
func inVirtualTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	// The first call of NotifyContext starts goroutines that never end, so it must happen outside the synctest
	// bubble.
	_, stop := signal.NotifyContext(t.Context(), os.Interrupt)
	stop()
	loopback.Virtual(t, test)
}

// runWithIO is like run, but dials through the test's network.
func runWithIO(ctx context.Context, t *testing.T, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	return execute(ctx, rootCommandOf(&cli.Globals{Cluster: admin.Client{Dial: loopback.Dialer(t)}}), args, stdin, stdout, stderr)
}

// runCommand runs a command line, and returns its exit code and output.
func runCommand(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, err bytes.Buffer
	code = runWithIO(t.Context(), t, args, strings.NewReader(""), &out, &err)
	return code, out.String(), err.String()
}

func TestBenchPrintsTheFieldsOfItsContract(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := newKVStub(t)
		code, out, stderr := runCommand(t, "bench", "--server", s.addr, "--duration", "300ms", "--clients", "4", "--pipeline", "3", "--keys", "10", "--keep", "-o", "json")
		if code != exitOK {
			t.Fatalf("bench exits with %d, want success: %s", code, stderr)
		}
		var got map[string]float64
		if err := json.Unmarshal([]byte(out), &got); err != nil {
			t.Fatalf("invalid JSON: %v: %s", err, out)
		}
		for _, field := range []string{"ops", "failed", "seconds", "ops_per_s", "p50_us", "p99_us", "max_us"} {
			if _, ok := got[field]; !ok {
				t.Errorf("no field %s in %s", field, out)
			}
		}
		if len(got) != 7 || got["ops"] < 10 || got["failed"] != 0 || got["p50_us"] <= 0 || got["max_us"] < got["p99_us"] {
			t.Errorf("got %s, want 7 fields with plausible values", out)
		}
		if s.reads == 0 || len(s.items) != 10 {
			t.Errorf("got %d reads and %d keys, want some reads and 10 keys", s.reads, len(s.items))
		}
	})
}

// TestBenchDeletesItsKeys checks that bench deletes exactly its own keys, for any workload and after an interrupt.
func TestBenchDeletesItsKeys(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for _, args := range [][]string{{"--reads", "90", "--duration", "200ms"}, {"--reads", "0", "--duration", "200ms"}, {"--reads", "0", "--duration", "1h"}} {
			s := newKVStub(t)
			s.write([]byte("bench-other"), nil)
			s.write([]byte("bench-99999999"), nil)
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			go func() { // Only the last workload runs long enough to be interrupted.
				for ctx.Err() == nil && s.writes() < 20_000 {
					time.Sleep(time.Millisecond)
				}
				interrupt()
			}()
			var out, stderr bytes.Buffer
			code := runWithIO(ctx, t, append([]string{"bench", "--server", s.addr, "--keys", "1000"}, args...), strings.NewReader(""), &out, &stderr)
			s.mu.Lock()
			if code != exitOK || s.writeCount < 100 || len(s.items) != 2 || strings.Contains(stderr.String(), "still in the store") {
				t.Errorf("%v: exit %d, %d writes, %d keys are left; want success, at least 100 writes, and 2 keys: %s%s", args, code, s.writeCount, len(s.items), &out, &stderr)
			}
			s.mu.Unlock()
		}
	})
}

func (s *kvStub) writes() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.writeCount
}

func TestBenchPrintsATableAndProgressInPlainLines(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := newKVStub(t)
		code, out, stderr := runCommand(t, "bench", "--server", s.addr, "--duration", "1200ms", "--rate", "200", "--reads", "0")
		if code != exitOK || !strings.Contains(out, "OPS/S") {
			t.Fatalf("bench exits with %d, want success and a table: %s%s", code, out, stderr)
		}
		if !strings.Contains(stderr, "ops/s") || strings.Contains(stderr, "\r") {
			t.Errorf("got %q, want progress in plain lines", stderr)
		}
	})
}

func TestBenchFailsWithOneLine(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := newKVStub(t)
		for name, test := range map[string]struct {
			args []string
			code int
		}{
			"no clients":   {[]string{"--clients", "0"}, exitUsage},
			"bad reads":    {[]string{"--reads", "101"}, exitUsage},
			"many shards":  {[]string{"--txn", "2"}, exitUsage},
			"hot alone":    {[]string{"--hot"}, exitUsage},
			"bad output":   {[]string{"-o", "xml"}, exitUsage},
			"an argument":  {[]string{"now"}, exitUsage},
			"unknown flag": {[]string{"--fast"}, exitUsage},
		} {
			code, out, stderr := runCommand(t, append([]string{"bench", "--server", s.addr}, test.args...)...)
			if code != test.code || out != "" || strings.Count(stderr, "\n") != 1 {
				t.Errorf("%s: exit %d, stdout %q, stderr %q; want exit %d and one line on stderr", name, code, out, stderr, test.code)
			}
		}
		s.mu.Lock()
		s.code = flotillav1.Code_INVALID
		s.mu.Unlock()
		code, out, stderr := runCommand(t, "bench", "--server", s.addr, "--duration", "100ms", "--reads", "0")
		if code != exitFailed || out != "" || !strings.Contains(stderr, "no request succeeded") {
			t.Errorf("with a cluster that refuses: exit %d, stdout %q, stderr %q; want a failure because no request succeeded", code, out, stderr)
		}
	})
}

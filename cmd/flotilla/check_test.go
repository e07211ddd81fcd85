package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/measurecmd"
)

func TestCheckOfASoundCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := newKVStub(t)
		code, out, stderr := runCommand(t, "check", "--server", s.addr, "--duration", "300ms", "--follower", "-o", "json")
		if code != exitOK {
			t.Fatalf("check exits with %d, want success: %s%s", code, out, stderr)
		}
		var got measurecmd.CheckJSON
		if err := json.Unmarshal([]byte(out), &got); err != nil {
			t.Fatalf("invalid JSON: %v: %s", err, out)
		}
		// There may be more than 8 keys, because each key takes a limited number of operations.
		if got.Verdict != "linearizable" || got.Ops < 50 || got.Keys < 8 || got.Unknown != 0 || got.Failed != 0 || got.Key != "" {
			t.Errorf("got %+v, want a linearizable history without failures", got)
		}
		if len(s.items) != 0 {
			t.Errorf("%d keys are left behind", len(s.items))
		}
	})
}

func TestCheckFindsStaleReadsAndShowsThem(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s := newKVStub(t)
		s.stale = true
		page := filepath.Join(t.TempDir(), "page.html")
		code, out, stderr := runCommand(t, "check", "--server", s.addr, "--duration", "300ms", "--html", page)
		if code != exitFailed || !strings.Contains(out, "not linearizable") || !strings.Contains(out, "key check-") || !strings.Contains(out, "OPERATION") {
			t.Fatalf("check exits with %d, want a failure that lists the operations: %s%s", code, out, stderr)
		}
		if lines := strings.Count(out, "\n"); lines > 120 {
			t.Errorf("got %d lines, want at most 120", lines)
		}
		if html, err := os.ReadFile(page); err != nil || !strings.Contains(string(html), "<html") {
			t.Errorf("got %d bytes, %v; want an HTML page", len(html), err)
		}
	})
}

func TestCheckRefusesBadFlags(t *testing.T) {
	for _, args := range [][]string{{"--clients", "0"}, {"--keys", "0"}, {"--duration", "0s"}, {"--search", "0s"}, {"--timeout", "-1s"}} {
		if code, _, stderr := runCommand(t, append([]string{"check"}, args...)...); code != exitUsage || strings.Count(stderr, "\n") != 1 {
			t.Errorf("%v: exit %d, %q; want a usage error of one line", args, code, stderr)
		}
	}
}

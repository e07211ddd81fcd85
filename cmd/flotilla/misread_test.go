package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Each of these commands warns, and then fails for an unrelated reason before it opens a port or a connection.
func TestCommandsPrintTheirWarnings(t *testing.T) {
	dir := t.TempDir()
	config := filepath.Join(dir, "conf")
	if err := os.WriteFile(config, []byte("name = n\ndata-dir = d\nlisten = none\nmemory = 0.8\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for line, want := range map[string]string{
		"start --config " + config:                           "--memory 0.8 has no unit",
		"dev --nodes 0 --memory 0.8":                         "--memory 0.8 has no unit",
		"backup create --keep x --rate 0.5 " + dir:           "--rate 0.5 has no unit, and counts as 0 bytes",
		"backup archive --keep x --rate 50 " + dir:           "--rate 50 has no unit, and counts as 50 bytes",
		"etcd create a --max-rate 0 --max-bytes 2048":        "--max-bytes 2048 has no unit",
		"etcd create a --max-rate 0 --max-request-bytes 1.5": "--max-request-bytes 1.5 has no unit, and counts as 1 byte:",
	} {
		var stderr strings.Builder
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if code := run(ctx, strings.Fields(line), nil, &stderr, &stderr); code != exitUsage || !strings.Contains(stderr.String(), want) {
			t.Errorf("%s: exit %d, %q; want the warning %q", line, code, &stderr, want)
		}
	}
}

// TestNumbersInAllFlags tries each numeric flag of each command.
func TestNumbersInAllFlags(t *testing.T) {
	tried := 0
	var try func(c *cobra.Command)
	try = func(c *cobra.Command) {
		c.Flags().VisitAll(func(f *pflag.Flag) {
			kind, flag := f.Value.Type(), fmt.Sprint(c.CommandPath(), " --", f.Name)
			isInteger := strings.Contains(kind, "int") || kind == "revisions"
			if !isInteger && kind != "duration" {
				return
			}
			tried++
			for _, text := range []string{"0.8", "1.5", "1,5", "1\xfc"} {
				if f.Value.Set(text) == nil {
					t.Errorf("%s reads %q as %s", flag, text, f.Value)
				}
			}
			switch err := f.Value.Set("010"); {
			case isInteger && (err != nil || f.Value.String() != "10"):
				t.Errorf("%s reads 010 as %s: %v", flag, f.Value, err)
			case !isInteger && err == nil:
				t.Errorf("%s reads a time without a unit as %s", flag, f.Value)
			}
		})
		for _, sub := range c.Commands() {
			try(sub)
		}
	}
	try(newRootCommand())
	if tried < 40 {
		t.Errorf("found only %d flags: the test is probably broken", tried)
	}
}

func TestAnEmptyVariableRemovesNoProtection(t *testing.T) {
	for _, line := range []string{
		"start --resp-password", "start --resp-password-file", "start --http-password-file", "start --gossip-key-file",
		"backup create dir --key-file", "backup archive dir --key-file", "backup restore dir --cluster", "backup verify dir --backup",
	} {
		args := strings.Fields(line)
		want := args[len(args)-1] + " is empty"
		if code, _, stderr := runCommand(t, append(args, "", "--server", closedPort)...); code != exitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, %q; want %q", line, code, stderr, want)
		}
	}
}

func TestAnUnknownClientZoneGetsAWarning(t *testing.T) {
	for zone, want := range map[string]string{`"a"`: `FLOTILLA_CLIENT_ZONE="\"a\"" has no effect`, " ": ""} {
		t.Setenv("FLOTILLA_CLIENT_ZONE", zone)
		inVirtualTime(t, func(t *testing.T) {
			var out, stderr strings.Builder
			code := runWithIO(t.Context(), t, []string{"put", "--server", newKVStub(t).addr, "k", "v"}, nil, &out, &stderr)
			if got := stderr.String(); code != exitOK || !strings.Contains(got, want) || (want == "") != (got == "") {
				t.Errorf("zone %q: got exit %d and %q, want success and %q", zone, code, got, want)
			}
		})
	}
	t.Setenv("FLOTILLA_CLIENT_ZONE", "a\n")
	var stderr strings.Builder
	if cli.WarnOfClientZone(&stderr, &shardmap.Map{Nodes: []shardmap.Node{{Zone: "a"}}}); stderr.Len() > 0 {
		t.Errorf("the zone of a node gets %q", &stderr)
	}
}

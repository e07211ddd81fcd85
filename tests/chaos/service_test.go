//go:build chaos

package chaos

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestServiceRestarts checks that the systemd unit restarts a node after any exit, except after a requested stop or
// invalid settings.
func TestServiceRestarts(t *testing.T) {
	unit := readUnit(t)
	port := porttest.ReserveBlock(t)
	validArgs := []string{"--name", "n1", "--listen", fmt.Sprintf("127.0.0.1:%d", port), "--data-dir"}
	const startMessage = "flotilla: waiting for init"
	for _, test := range []struct {
		name     string
		settings chaos.Settings
		// args, if set, replaces validArgs.
		args        []string
		signal      syscall.Signal
		wantOutput  string
		wantRestart bool
	}{
		{name: "a panic", settings: chaos.Settings{Panics: true}, wantOutput: "panic: planted by a test", wantRestart: true},
		{name: "a fatal error of Go's runtime", signal: syscall.SIGABRT, wantOutput: "SIGABRT: abort", wantRestart: true},
		{name: "kill -9, as by the kernel when memory runs out", signal: syscall.SIGKILL, wantRestart: true},
		{name: "a disk error", settings: chaos.Settings{SyncFails: true}, wantOutput: "input/output error", wantRestart: true},
		{name: "a stop", signal: syscall.SIGTERM},
		{name: "a missing setting", args: []string{"--name", "n1"}, wantOutput: "missing --data-dir"},
		{name: "an unknown setting", args: []string{"--nam", "n1"}, wantOutput: "unknown flag"},
		{name: "a malformed setting", args: []string{"--name", "n1", "--data-dir", t.TempDir(), "--listen", "here"}, wantOutput: "want HOST:PORT"},
	} {
		t.Run(test.name, func(t *testing.T) {
			dir := t.TempDir()
			control := filepath.Join(dir, "settings")
			test.settings.Number = 1
			if err := test.settings.Write(control); err != nil {
				t.Fatal(err)
			}
			args := test.args
			if args == nil {
				args = append(slices.Clip(validArgs), filepath.Join(dir, "data"))
			}
			line := slices.Concat(unit["Environment"], []string{chaos.Environment + "=" + control, binary, "start"}, args)
			p := processes.Launch(t, "env", "n1", line...)
			if test.signal != 0 {
				p.WaitLine(startMessage, wait.Deadline)
				p.Signal(test.signal)
			}
			p.WaitExit(wait.Deadline)
			if !p.HasPrinted(test.wantOutput) {
				t.Errorf("it did not print %q", test.wantOutput)
			}
			if got := restarts(t, unit, p.Cmd.ProcessState); got != test.wantRestart {
				t.Errorf("%v: systemd starts it again: %v, want %v", p.Cmd.ProcessState, got, test.wantRestart)
			}
		})
	}
}

// readUnit returns the settings of the systemd unit. A setting may occur several times.
func readUnit(t *testing.T) map[string][]string {
	text, err := os.ReadFile("../../deploy/flotilla.service")
	if err != nil {
		t.Fatal(err)
	}
	unit := make(map[string][]string)
	for line := range strings.Lines(string(text)) {
		if name, value, found := strings.Cut(strings.TrimSpace(line), "="); found && !strings.HasPrefix(line, "#") {
			unit[name] = append(unit[name], value)
		}
	}
	if !slices.Equal(unit["Restart"], []string{"on-failure"}) {
		t.Fatalf("the unit has Restart=%s, and the test knows on-failure", unit["Restart"])
	}
	return unit
}

// restarts reports whether systemd would restart the process under Restart=on-failure; see systemd.service(5).
func restarts(t *testing.T, unit map[string][]string, state *os.ProcessState) bool {
	status := state.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return !slices.Contains([]syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGPIPE}, status.Signal())
	}
	for _, prevented := range strings.Fields(strings.Join(unit["RestartPreventExitStatus"], " ")) {
		number, err := strconv.Atoi(prevented)
		if err != nil {
			t.Fatal(err)
		}
		if status.ExitStatus() == number {
			return false
		}
	}
	return status.ExitStatus() != 0
}

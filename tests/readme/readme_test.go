//go:build process

package readme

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
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// A command that a page shows: what follows "$ " in a console block, and
// the output below it. An ellipsis in a shown line stands for anything.
type command struct {
	page  string
	line  int
	text  string
	shown []string
}

// servers are the commands of the README that do not end by themselves. Both do
// the same: each replaces the one before, and the other commands run beside the last.
var servers = []string{"bin/flotilla dev", "CGO_ENABLED=0 go run ./cmd/flotilla dev"}

func TestCommandsOfTheReadme(t *testing.T) {
	commands := consoleCommands(t, filepath.Join(root, "README.md"))
	if len(commands) < 8 {
		t.Fatalf("found only %d commands in the README", len(commands))
	}
	ports := newPorts(t, devPort)
	at := ports.terminal(root)
	started := 0
	stop := func() {}
	defer func() { stop() }()
	for _, c := range commands {
		switch {
		case slices.Contains(servers, c.text):
			stop()
			stop = startServer(t, at, ports.translate(c))
			started++
		case strings.HasPrefix(c.text, "make "), strings.HasPrefix(c.text, "git "): // make test is what runs this test
		default:
			runCommand(t, at, ports.translate(c))
		}
	}
	if started != len(servers) {
		t.Errorf("the README shows %d of %q", started, servers)
	}
}

// terminal is where the commands of a page are typed.
type terminal struct {
	dir     string
	env     []string // added to the test's own, whose settings for flotilla are left out
	through []string // a program that runs the shell, if there is one
}

func (at terminal) shell(ctx context.Context, line string) *exec.Cmd {
	args := append(slices.Clone(at.through), "bash", "-c", line)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = at.dir
	cmd.Env = append(slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "FLOTILLA_") }), at.env...)
	return cmd
}

// timeout is how long a command may take. One that compiles has only the timeout of go test.
func (c command) timeout() time.Duration {
	if strings.Contains(c.text, " go ") {
		return time.Hour
	}
	return wait.Deadline
}

// consoleCommands reads the console blocks.
func consoleCommands(t *testing.T, path string) []command {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var commands []command
	inside := false
	for i, line := range strings.Split(string(content), "\n") {
		switch {
		case strings.HasPrefix(line, "```"):
			inside = line == "```console"
		case inside && strings.HasPrefix(line, "$ "):
			commands = append(commands, command{page: filepath.Base(path), line: i + 1, text: line[2:]})
		case inside && len(commands) > 0:
			last := &commands[len(commands)-1]
			last.shown = append(last.shown, line)
		}
	}
	return commands
}

// startServer runs the command in the background until it has printed all that
// the page shows and is ready, and returns what ends it as Ctrl-C would.
func startServer(t *testing.T, at terminal, c command) (stop func()) {
	t.Helper()
	cmd := at.shell(context.Background(), c.text)         // stop ends it
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // go run and what it started
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	printed := make(chan string, 1000)
	go func() {
		defer close(printed)
		scanner := bufio.NewScanner(stdout)
		for scanner.Scan() {
			printed <- scanner.Text()
		}
		io.Copy(io.Discard, stdout)
	}()
	stop = func() { endGroup(t, cmd) }
	deadline := time.After(c.timeout())
	ready := c.isJob()
	for i := 0; i < len(c.shown) || !ready; i++ {
		want := "…"
		if i < len(c.shown) {
			want = c.shown[i]
		}
		select {
		case got, open := <-printed:
			if !open || !matches(want, got) {
				stop()
				t.Fatalf("%s:%d: %s printed %q, the page shows %q", c.page, c.line, c.text, got, want)
			}
			ready = ready || got == "flotilla: ready"
		case <-deadline:
			stop()
			t.Fatalf("%s:%d: %s did not print %q in time", c.page, c.line, c.text, want)
		}
	}
	return stop
}

// endGroup interrupts the process group this test started and waits for it.
func endGroup(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	syscall.Kill(-cmd.Process.Pid, syscall.SIGINT)
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	select {
	case <-done:
	case <-time.After(wait.Deadline):
		syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		<-done
		t.Error("the server did not stop after an interrupt")
	}
}

// runCommand runs a command, and compares what it prints with what the page shows.
func runCommand(t *testing.T, at terminal, c command) {
	t.Helper()
	switch {
	case strings.Contains(c.text, "redis-cli "):
		t.Run("redis-cli", func(t *testing.T) {
			if _, err := exec.LookPath("redis-cli"); err != nil {
				t.Skip("SKIPPED: redis-cli is not installed")
			}
			c.text = strings.ReplaceAll(c.text, "redis-cli ", "redis-cli --no-raw ") // as on a terminal
			if err := c.try(t.Context(), at); err != nil {
				t.Error(err)
			}
		})
	case strings.HasSuffix(c.text, "flotilla status"), // the page shows a cluster that has settled
		strings.HasPrefix(c.text, "flotilla import finish "): // it refuses while the lag is high
		wait.NoError(t, func() error { return c.try(t.Context(), at) })
	default:
		if err := c.try(t.Context(), at); err != nil {
			t.Error(err)
		}
	}
}

func (c command) try(ctx context.Context, at terminal) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout())
	defer cancel()
	out, err := at.shell(ctx, c.text).CombinedOutput()
	if err != nil && (ctx.Err() != nil || !errors.As(err, new(*exec.ExitError))) {
		return fmt.Errorf("%s:%d: %s: %w\n%s", c.page, c.line, c.text, errors.Join(err, ctx.Err()), out)
	}
	got, want := strings.TrimRight(string(out), "\n"), strings.TrimRight(strings.Join(c.shown, "\n"), "\n")
	if !matchesAll(strings.Split(want, "\n"), strings.Split(got, "\n")) {
		return fmt.Errorf("%s:%d: %s printed\n%s\nthe page shows\n%s", c.page, c.line, c.text, got, want)
	}
	return nil
}

// matchesAll compares line by line. A shown line that is only an ellipsis leaves the rest out.
func matchesAll(shown, printed []string) bool {
	for i, line := range shown {
		if line == "…" {
			return true
		}
		if i >= len(printed) || !matches(line, printed[i]) {
			return false
		}
	}
	return len(shown) == len(printed)
}

// matches compares a printed line with a shown one: blanks count as one, and
// an ellipsis stands for anything.
func matches(shown, printed string) bool {
	shown = strings.Join(strings.Fields(shown), " ")
	printed = strings.Join(strings.Fields(printed), " ")
	parts := strings.Split(shown, "…")
	if len(parts) == 1 {
		return shown == printed
	}
	if !strings.HasPrefix(printed, parts[0]) || !strings.HasSuffix(printed, parts[len(parts)-1]) {
		return false
	}
	for _, part := range parts {
		at := strings.Index(printed, part)
		if at < 0 {
			return false
		}
		printed = printed[at+len(part):]
	}
	return true
}

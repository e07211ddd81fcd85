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

// command is a command that a page shows after "$ " in a console block, together with the output below it. An ellipsis
// in that output matches anything.
type command struct {
	page        string
	line        int
	text        string
	shownOutput []string
	// isWait is true if the command must exit with 0, and only its standard output is compared; see withoutProgress.
	isWait bool
}

// profileFlag lets a reader's build reuse that of the first command. Tests build without a profile, so they leave it out.
const profileFlag = "-pgo=cmd/flotilla/default.pgo "

func TestCommandsOfTheReadme(t *testing.T) {
	commands := withoutProgress(consoleCommands(t, filepath.Join(root, "README.md")))
	if len(commands) < 8 || commands[0].text != "CGO_ENABLED=0 go run ./cmd/flotilla dev" || commands[1].text != "make test" {
		t.Fatalf("the README has %d commands, want the two main ones and a tour", len(commands))
	}
	ports := newPorts(t, devPort)
	term := ports.terminal(root)
	defer startServer(t, term, ports.translate(commands[0]))()
	for _, c := range commands[2:] { // make test is what runs this test.
		if strings.Contains(c.text, " go ") && !strings.Contains(c.text, profileFlag) {
			t.Errorf("%s compiles all packages again, because it lacks %s", c.text, profileFlag)
		}
		c.text = strings.Replace(c.text, profileFlag, "", 1)
		runCommand(t, term, ports.translate(c))
		if c.text == "bin/flotilla status" {
			wait.NoError(t, func() error { return checkAllNodesLead(t.Context(), term) })
		}
	}
}

// checkAllNodesLead returns an error unless six nodes lead groups that have keys.
func checkAllNodesLead(ctx context.Context, term terminal) error {
	const leaders = `bin/flotilla status | awk '$1 > 1 && /:leader/ { print $2 }' | sort -u | xargs`
	return command{page: "README.md", text: leaders, shownOutput: []string{"1 2 3 4 5 6"}}.runAndCompare(ctx, term)
}

// terminal is the environment in which the commands of a page run.
type terminal struct {
	dir string
	// env is added to the test's environment, from which the FLOTILLA_ variables are removed.
	env []string
	// wrapper is an optional command prefix that runs the shell.
	wrapper []string
}

func (term terminal) shell(ctx context.Context, line string) *exec.Cmd {
	args := append(slices.Clone(term.wrapper), "bash", "-c", line)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir = term.dir
	cmd.Env = append(slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "FLOTILLA_") }), term.env...)
	return cmd
}

// timeout returns how long a command may take. A command that compiles Go code is in effect limited only by the timeout
// of go test.
func (c command) timeout() time.Duration {
	if strings.Contains(c.text, " go ") {
		return time.Hour
	}
	return wait.Deadline
}

// consoleCommands returns the commands in the console blocks of a page.
func consoleCommands(t *testing.T, path string) []command {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var commands []command
	inConsoleBlock := false
	for i, line := range strings.Split(string(content), "\n") {
		switch {
		case strings.HasPrefix(line, "```"):
			inConsoleBlock = line == "```console"
		case inConsoleBlock && strings.HasPrefix(line, "$ "):
			commands = append(commands, command{page: filepath.Base(path), line: i + 1, text: line[2:]})
		case inConsoleBlock && len(commands) > 0:
			last := &commands[len(commands)-1]
			last.shownOutput = append(last.shownOutput, line)
		}
	}
	return commands
}

// withoutProgress marks the commands that wait, unless the page shows that they fail. Their lines of progress depend on the
// speed of the machine, so they are not compared. The exit code is checked instead, because an ellipsis would match an error.
func withoutProgress(commands []command) []command {
	for i, c := range commands {
		showsError := len(c.shownOutput) > 0 && strings.HasPrefix(c.shownOutput[0], "flotilla: ")
		commands[i].isWait = strings.Contains(c.text, "wait") && !showsError
	}
	return commands
}

// startServer starts a command in the background, and waits until it is ready and has printed everything that the page
// shows. The returned function interrupts it, as Ctrl-C would.
func startServer(t *testing.T, term terminal, c command) (stop func()) {
	t.Helper()
	cmd := term.shell(context.Background(), c.text)       // stop ends it
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // so that stop also reaches the child of go run
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	printedLines := make(chan string, 1000)
	go func() {
		defer close(printedLines)
		scanner := bufio.NewScanner(stdout)
		for scanner.Scan() {
			printedLines <- scanner.Text()
		}
		io.Copy(io.Discard, stdout)
	}()
	stop = func() { endGroup(t, cmd) }
	deadline := time.After(c.timeout())
	isReady := c.isJob()
	for i := 0; i < len(c.shownOutput) || !isReady; i++ {
		want := "…"
		if i < len(c.shownOutput) {
			want = c.shownOutput[i]
		}
		select {
		case got, ok := <-printedLines:
			if !ok || !matches(want, got) {
				stop()
				t.Fatalf("%s:%d: %s printed %q, the page shows %q", c.page, c.line, c.text, got, want)
			}
			isReady = isReady || got == "flotilla: ready"
		case <-deadline:
			stop()
			t.Fatalf("%s:%d: %s did not print %q in time", c.page, c.line, c.text, want)
		}
	}
	return stop
}

// endGroup interrupts the process group of cmd, and waits for cmd to exit.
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
func runCommand(t *testing.T, term terminal, c command) {
	t.Helper()
	switch {
	case strings.Contains(c.text, "redis-cli "):
		t.Run("redis-cli", func(t *testing.T) {
			if _, err := exec.LookPath("redis-cli"); err != nil {
				t.Skip("SKIPPED: redis-cli is not installed")
			}
			c.text = strings.ReplaceAll(c.text, "redis-cli ", "redis-cli --no-raw ") // as on a terminal
			if err := c.runAndCompare(t.Context(), term); err != nil {
				t.Error(err)
			}
		})
	case strings.HasSuffix(c.text, "flotilla status"), // the page shows a cluster that has settled
		strings.HasSuffix(c.text, "flotilla node list"),
		strings.HasSuffix(c.text, "flotilla events --people"),  // the event of a clear follows the clear
		strings.HasSuffix(c.text, "--keep-existing --dry-run"), // the archive must first cover the time
		strings.HasPrefix(c.text, "flotilla import finish "):   // this command is refused while the lag is high
		wait.NoError(t, func() error { return c.runAndCompare(t.Context(), term) })
	default:
		if err := c.runAndCompare(t.Context(), term); err != nil {
			t.Error(err)
		}
	}
}

func (c command) runAndCompare(ctx context.Context, term terminal) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout())
	defer cancel()
	var out, progress strings.Builder
	cmd := term.shell(ctx, c.text)
	cmd.Stdout, cmd.Stderr = &out, &out
	if c.isWait {
		cmd.Stderr = &progress
	}
	err := cmd.Run()
	if err != nil && (c.isWait || ctx.Err() != nil || !errors.As(err, new(*exec.ExitError))) {
		return fmt.Errorf("%s:%d: %s: %w\n%s%s", c.page, c.line, c.text, errors.Join(err, ctx.Err()), &out, &progress)
	}
	got, want := strings.TrimRight(out.String(), "\n"), strings.TrimRight(strings.Join(c.shownOutput, "\n"), "\n")
	if !matchesAll(strings.Split(want, "\n"), strings.Split(got, "\n")) {
		return fmt.Errorf("%s:%d: %s printed\n%s\nthe page shows\n%s", c.page, c.line, c.text, got, want)
	}
	return nil
}

// matchesAll compares the output line by line. A shown line that is only an ellipsis matches all remaining lines.
func matchesAll(shownLines, printedLines []string) bool {
	for i, line := range shownLines {
		if line == "…" {
			return true
		}
		if i >= len(printedLines) || !matches(line, printedLines[i]) {
			return false
		}
	}
	return len(shownLines) == len(printedLines)
}

// matches compares a printed line with a shown one. Runs of spaces count as one space, and an ellipsis matches
// anything.
func matches(shownLine, printedLine string) bool {
	shownLine = strings.Join(strings.Fields(shownLine), " ")
	printedLine = strings.Join(strings.Fields(printedLine), " ")
	parts := strings.Split(shownLine, "…")
	if len(parts) == 1 {
		return shownLine == printedLine
	}
	if !strings.HasPrefix(printedLine, parts[0]) || !strings.HasSuffix(printedLine, parts[len(parts)-1]) {
		return false
	}
	for _, part := range parts {
		index := strings.Index(printedLine, part)
		if index < 0 {
			return false
		}
		printedLine = printedLine[index+len(part):]
	}
	return true
}

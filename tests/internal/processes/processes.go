// Package processes runs the product and its commands as real processes, for tests.
package processes

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Process is a long-running program, such as a node. Its output can be read while it runs.
type Process struct {
	Name string
	Cmd  *exec.Cmd
	// Exited is closed when the process has exited.
	Exited chan struct{}

	t testing.TB

	// mu guards the fields below.
	mu    sync.Mutex
	lines []string
	// lineAdded is closed and replaced whenever a line is added.
	lineAdded chan struct{}
}

// childCommand returns a command whose process does not outlive the test's process.
func childCommand(path string, args []string) *exec.Cmd {
	cmd := exec.Command(path, args...)
	cmd.SysProcAttr = endsWithTest()
	return cmd
}

// Launch starts the binary at path with args. name identifies the process in messages. The process is killed when the
// test ends.
func Launch(t testing.TB, path, name string, args ...string) *Process {
	t.Helper()
	p := &Process{t: t, Name: name, Exited: make(chan struct{}), lineAdded: make(chan struct{})}
	p.Cmd = childCommand(path, args)
	stdout, err := p.Cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	stderr, err := p.Cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var readers sync.WaitGroup
	readers.Go(func() { p.read(stdout) })
	readers.Go(func() { p.read(stderr) })
	go func() {
		readers.Wait()
		p.Cmd.Wait() // the result is in ProcessState
		close(p.Exited)
	}()
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("last lines of %s:\n%s", name, p.Tail(40))
		}
	})
	return p
}

// LaunchTo is like Launch, but sends the output to a file, such as a pipe that the test reads.
func LaunchTo(t testing.TB, out *os.File, path, name string, args ...string) *Process {
	t.Helper()
	p := &Process{t: t, Name: name, Cmd: childCommand(path, args), Exited: make(chan struct{}), lineAdded: make(chan struct{})}
	p.Cmd.Stdout, p.Cmd.Stderr = out, out
	if err := p.Cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		p.Cmd.Wait() // the result is in ProcessState
		close(p.Exited)
	}()
	t.Cleanup(p.Kill)
	return p
}

func (p *Process) read(output io.Reader) {
	scanner := bufio.NewScanner(output)
	scanner.Buffer(nil, 1<<20)
	logFile := p.openLog()
	defer logFile.Close()
	for scanner.Scan() {
		if logFile != nil {
			fmt.Fprintln(logFile, scanner.Text())
		}
		p.mu.Lock()
		p.lines = append(p.lines, scanner.Text())
		close(p.lineAdded)
		p.lineAdded = make(chan struct{})
		p.mu.Unlock()
	}
}

// openLog opens a file for a copy of all output, in the directory that FLOTILLA_LOGS names. It returns nil if that
// variable is not set.
func (p *Process) openLog() *os.File {
	dir := os.Getenv("FLOTILLA_LOGS")
	if dir == "" {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(dir, p.Name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		p.t.Error(err)
	}
	return f
}

// Tail returns the last n lines that the process printed.
func (p *Process) Tail(n int) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.lines[max(0, len(p.lines)-n):], "\n")
}

// HasPrinted reports whether the process has printed a line that contains text.
func (p *Process) HasPrinted(text string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.lines, func(line string) bool { return strings.Contains(line, text) })
}

// WaitLine waits until the process has printed a line that contains text.
func (p *Process) WaitLine(text string, timeout time.Duration) {
	p.t.Helper()
	deadline := time.After(timeout)
	for seen := 0; ; {
		p.mu.Lock()
		lines, lineAdded := p.lines, p.lineAdded
		p.mu.Unlock()
		for ; seen < len(lines); seen++ {
			if strings.Contains(lines[seen], text) {
				return
			}
		}
		select {
		case <-lineAdded:
		case <-p.Exited:
			// The line may have arrived since the last scan. All output is read before Exited is closed.
			if p.HasPrinted(text) {
				return
			}
			p.t.Fatalf("%s exited before it printed %q:\n%s", p.Name, text, p.Tail(20))
		case <-deadline:
			p.t.Fatalf("%s did not print %q within %s:\n%s", p.Name, text, timeout, p.Tail(20))
		}
	}
}

// Kill ends the process with SIGKILL and waits for it.
func (p *Process) Kill() {
	select {
	case <-p.Exited:
		return
	default:
	}
	if err := p.Cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.t.Errorf("kill %s: %v", p.Name, err)
	}
	<-p.Exited
}

// Signal sends a signal to the process.
func (p *Process) Signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.Cmd.Process.Signal(s); err != nil {
		p.t.Fatalf("%s to %s: %v", s, p.Name, err)
	}
}

// Terminate asks the process to stop and checks that it exits with 0.
func (p *Process) Terminate(timeout time.Duration) {
	p.t.Helper()
	p.Signal(syscall.SIGTERM)
	if code := p.WaitExit(timeout); code != 0 {
		p.t.Fatalf("%s exited with %d after SIGTERM:\n%s", p.Name, code, p.Tail(20))
	}
}

// WaitExit waits until the process has ended and returns its exit code.
func (p *Process) WaitExit(timeout time.Duration) (code int) {
	p.t.Helper()
	select {
	case <-p.Exited:
	case <-time.After(timeout):
		p.t.Fatalf("%s still runs after %s:\n%s", p.Name, timeout, p.Tail(20))
	}
	return p.Cmd.ProcessState.ExitCode()
}

// Command is a program that runs in the background and exits by itself. Its output is available after it has exited.
type Command struct {
	t      testing.TB
	cmd    *exec.Cmd
	stdout strings.Builder
	stderr strings.Builder
	exited chan struct{}
}

// StartCommand starts the binary at path with args, and does not wait for it. The command is killed when the test ends.
func StartCommand(t testing.TB, path string, args ...string) *Command {
	t.Helper()
	c := &Command{t: t, cmd: childCommand(path, args), exited: make(chan struct{})}
	c.cmd.Stdout, c.cmd.Stderr = &c.stdout, &c.stderr
	if err := c.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		c.cmd.Wait() // the result is in ProcessState
		close(c.exited)
	}()
	t.Cleanup(c.Kill)
	return c
}

// Kill ends the command with SIGKILL, if it has not ended, and waits for it.
func (c *Command) Kill() {
	c.cmd.Process.Kill() // fails only if it has ended
	<-c.exited
}

// IsRunning reports whether the command has not ended yet.
func (c *Command) IsRunning() bool {
	select {
	case <-c.exited:
		return false
	default:
		return true
	}
}

// Wait waits for the command to exit, and returns its output and exit code.
func (c *Command) Wait(timeout time.Duration) (stdout, stderr string, code int) {
	c.t.Helper()
	select {
	case <-c.exited:
	case <-time.After(timeout):
		c.t.Fatalf("%s still runs after %s", c.cmd, timeout)
	}
	return c.stdout.String(), c.stderr.String(), c.cmd.ProcessState.ExitCode()
}

// Interrupt sends SIGINT, as Ctrl-C does.
func (c *Command) Interrupt() {
	c.t.Helper()
	if err := c.cmd.Process.Signal(os.Interrupt); err != nil {
		c.t.Fatalf("SIGINT to %s: %v", c.cmd, err)
	}
}

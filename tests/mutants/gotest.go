package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/overlay"
)

// outcome says how a test ended.
type outcome int

const (
	passed outcome = iota
	// failed means that the test failed or crashed.
	failed
	// failedOtherwise means that the test failed without printing killer.wantOutput.
	failedOtherwise
	// hung means that the test timed out.
	hung
	// notBuilt means that the test's package or one of its imports does not
	// compile.
	notBuilt
	// notRun means that the test does not exist or was skipped.
	notRun
)

// testCommand is one go test command.
type testCommand struct {
	root string
	// overlay is the file for go's -overlay flag, if any.
	overlay string
	// mutant names the mutant to activate in a shared build.
	mutant string
	// binary, if set, is the path at which to keep the test binary, so that the
	// next run need not link it again.
	binary string
	pkg    string
	// pattern is the value of -run.
	pattern string
	args    []string
	timeout time.Duration
}

// event is a line from go test -json.
type event struct {
	Action      string
	Test        string
	Output      string
	FailedBuild string
}

// result is the output of a run.
type result struct {
	events []event
	output string
}

// buildTimeout is the extra time that a run gets for compiling.
const buildTimeout = 10 * time.Minute

// run runs the command. A failing test is not an error; a command that cannot run
// is.
func (r testCommand) run(ctx context.Context) (result, error) {
	args := []string{"test", "-json", "-vet=off", "-tags", "long", "-count=1", "-timeout", r.timeout.String(), "-run", r.pattern}
	if r.overlay != "" {
		args = append(args, "-overlay", r.overlay)
	}
	if r.binary != "" {
		args = append(args, "-o", r.binary)
	}
	args = append(append(args, r.pkg), r.args...)
	ctx, cancel := context.WithTimeout(ctx, r.timeout+buildTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = r.root
	// Nobody reads the failing case, so package rapid need not spend half a minute
	// on shrinking it.
	cmd.Env = append(cmd.Environ(), overlay.EnvVar+"="+r.overlay, switchVariable+"="+r.mutant, "RAPID_SHRINKTIME=0s")
	// The go command forwards the signal to the test.
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = 10 * time.Second
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	if ctx.Err() != nil {
		return result{}, fmt.Errorf("go %s: %w", strings.Join(args, " "), ctx.Err())
	}
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		return result{}, fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	return parseOutput(stdout.Bytes(), stderr.String()), nil
}

// parseOutput decodes the events. Other output, such as errors of the go command, is
// kept as text.
func parseOutput(stdout []byte, stderr string) result {
	var r result
	var text strings.Builder
	for line := range bytes.Lines(stdout) {
		var e event
		if json.Unmarshal(line, &e) != nil {
			text.Write(line)
			continue
		}
		r.events = append(r.events, e)
		text.WriteString(e.Output)
	}
	text.WriteString(stderr)
	r.output = text.String()
	return r
}

// outcomeOf returns the outcome of a top-level test. If the test binary crashes, the
// test that was running has failed.
func (r result) outcomeOf(test string) outcome {
	ran, ended, crashed := false, false, false
	final := notRun
	for _, e := range r.events {
		switch {
		case e.FailedBuild != "" || e.Action == "build-fail":
			return notBuilt
		case e.Test == test && e.Action == "run":
			ran = true
		case e.Test == test && e.Action == "pass":
			ended, final = true, passed
		case e.Test == test && e.Action == "fail":
			ended, final = true, failed
		case e.Test == test && e.Action == "skip":
			ended, final = true, notRun
		case e.Test == "" && e.Action == "fail":
			crashed = true
		}
	}
	switch {
	case !ran, ended && final == notRun, !ended && !crashed:
		return notRun
	case ended && final == passed:
		return passed
	case strings.Contains(r.output, "panic: test timed out after"):
		return hung
	}
	return failed
}

// tail returns the end of the output, for error messages.
func (r result) tail() string {
	lines := strings.Split(strings.TrimSpace(r.output), "\n")
	return strings.Join(lines[max(0, len(lines)-20):], "\n")
}

// exactPattern returns a pattern that matches only these top-level tests.
func exactPattern(tests ...string) string { return "^(" + strings.Join(tests, "|") + ")$" }

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"
)

const usage = "usage: gate test [-C DIR] ARGUMENTS, or gate run [-strict] COMMAND"

// skipFileVariable names the file in which a run collects its skips.
const skipFileVariable = "GATE_SKIPS"

// stopTimeout is how long an interrupted command has to exit before it is killed.
const stopTimeout = 30 * time.Second

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	g := gate{skipFile: os.Getenv(skipFileVariable), expectedText: expectedFile, isRoot: os.Geteuid() == 0, stdout: os.Stdout, stderr: os.Stderr}
	status := g.run(ctx, os.Args[1:])
	stop()
	os.Exit(status)
}

// gate is one invocation of the program.
type gate struct {
	// skipFile is the file that collects skips. It is "" until the outermost gate creates it.
	skipFile string
	// expectedText is the text of expected.txt.
	expectedText   string
	isRoot         bool
	stdout, stderr io.Writer
}

// run runs the program and returns its exit status.
func (g gate) run(ctx context.Context, args []string) int {
	var err error
	switch {
	case len(args) > 0 && args[0] == "test":
		err = g.withSkipList(false /* strict */, func(g gate) error { return g.test(ctx, args[1:]) })
	case len(args) > 2 && args[0] == "run" && args[1] == "-strict":
		err = g.withSkipList(true /* strict */, func(g gate) error { return g.child(ctx, args[2:]).Run() })
	case len(args) > 1 && args[0] == "run" && args[1] != "-strict":
		err = g.withSkipList(false /* strict */, func(g gate) error { return g.child(ctx, args[1:]).Run() })
	default:
		fmt.Fprintln(g.stderr, usage)
		return 2
	}
	if err != nil {
		fmt.Fprintln(g.stderr, "gate: FAIL:", err)
		return 1
	}
	return 0
}

// withSkipList calls the function work. The outermost gate then lists the skips, even after a failure. A strict gate
// fails on unexpected skips even if it runs inside another gate.
func (g gate) withSkipList(strict bool, work func(gate) error) error {
	expected, err := parseExpected(g.expectedText, g.isRoot)
	if err != nil {
		return err
	}
	isOutermost := g.skipFile == ""
	if isOutermost {
		file, err := os.CreateTemp("", "gate-skips-")
		if err != nil {
			return err
		}
		g.skipFile = file.Name()
		defer os.Remove(g.skipFile)
		if err := file.Close(); err != nil {
			return err
		}
	}
	workErr := work(g)
	skips, err := readSkips(g.skipFile)
	if err != nil {
		return errors.Join(workErr, err)
	}
	text, unexpectedCount := summarize(skips, expected, strict)
	if isOutermost {
		fmt.Fprint(g.stdout, text)
	}
	if strict && unexpectedCount > 0 {
		return errors.Join(workErr, fmt.Errorf("unexpected skips: %d. Provide what these tests need, or list them in tests/gate/expected.txt", unexpectedCount))
	}
	return workErr
}

// child returns a command whose nested gates add their skips to this gate's skipFile.
func (g gate) child(ctx context.Context, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = append(os.Environ(), skipFileVariable+"="+g.skipFile)
	cmd.Stdout, cmd.Stderr = g.stdout, g.stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = stopTimeout
	return cmd
}

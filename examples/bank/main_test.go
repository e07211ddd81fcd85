//go:build process

package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const runAsBankEnv = "RUN_AS_BANK"

func TestMain(m *testing.M) {
	if os.Getenv(runAsBankEnv) != "" {
		main()
		return
	}
	m.Run()
}

// bank is one process of the example.
type bank struct {
	cmd *exec.Cmd
	in  io.Writer
	out *bufio.Scanner
}

func start(t *testing.T, args ...string) *bank {
	ctx, cancel := context.WithTimeout(t.Context(), 2*wait.Deadline)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, os.Args[0], args...)
	cmd.Env, cmd.Stderr = append(os.Environ(), runAsBankEnv+"=1"), os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	b := &bank{cmd, in, bufio.NewScanner(out)}
	t.Cleanup(b.kill)
	return b
}

func (b *bank) kill() {
	// The process may already have ended.
	_ = b.cmd.Process.Kill()
	_ = b.cmd.Wait()
}

func (b *bank) expectAnswer(t *testing.T, line, answer string) {
	t.Helper()
	fmt.Fprintln(b.in, line)
	b.out.Scan()
	if b.out.Text() != answer {
		t.Fatalf("%s: got %q, want %q", line, b.out.Text(), answer)
	}
}

func TestTheBankSurvivesKills(t *testing.T) {
	dir, port := t.TempDir(), porttest.ReserveBlock(t)
	addr := func(i int) string { return fmt.Sprint("127.0.0.1:", port+i) }
	open := func(i int) *bank {
		return start(t, filepath.Join(dir, fmt.Sprint(i)), fmt.Sprint(i+1), addr(0), addr(1), addr(2))
	}
	banks := []*bank{open(0), open(1), open(2)}
	for i := range banks {
		sum := 10 * (i + 1)
		for branch := 1; branch <= 4; branch++ {
			banks[i].expectAnswer(t, fmt.Sprint(branch, " mint shop 10"), fmt.Sprintf("mint has %d, shop has %d", -sum, sum))
		}
		banks[i].kill()
		banks[(i+1)%3].expectAnswer(t, "1 shop rent 100", fmt.Sprint("error: shop lacks ", 100-sum))
		banks[i] = open(i)
	}
	banks[2].expectAnswer(t, "4 shop rent 30", "shop has 0, rent has 30")
	banks[2].expectAnswer(t, "5 shop rent 30", "error: want a branch from 1 to 4")
}

//go:build process && long

package upgrade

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
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestTheBankIsUpgradedAndGoesBack replaces the processes of examples/bank one by one: from the first release that has
// package rsm to the current build, back, and forward again. While one process is down, the other two must work
// together.
func TestTheBankIsUpgradedAndGoesBack(t *testing.T) {
	firstRelease := releases.Named("0.4.0")
	old := firstRelease.BuildProgram(t, filepath.Join(firstRelease.Source(t), "examples/bank"))
	current := filepath.Join(t.TempDir(), "bank")
	if out, err := exec.Command("go", "build", "-o", current, "../../examples/bank").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	dir, port := t.TempDir(), porttest.ReserveBlock(t)
	addr := func(i int) string { return fmt.Sprint("127.0.0.1:", port+i) }
	start := func(program string, i int) *bank {
		return startBank(t, program, filepath.Join(dir, fmt.Sprint(i)), fmt.Sprint(i+1), addr(0), addr(1), addr(2))
	}
	payments := 0
	pay := func(b *bank) {
		t.Helper()
		payments++
		for branch := 1; branch <= 4; branch++ {
			fmt.Fprintln(b.in, branch, "mint shop 1")
			want := fmt.Sprintf("mint has %d, shop has %d", -payments, payments)
			b.out.Scan()
			if b.out.Text() != want {
				t.Fatalf("branch %d: got %q, want %q", branch, b.out.Text(), want)
			}
		}
	}
	banks := []*bank{start(old, 0), start(old, 1), start(old, 2)}
	pay(banks[0])
	for _, program := range []string{current, old, current} {
		for i := range banks {
			banks[i].kill()
			pay(banks[(i+1)%3])
			pay(banks[(i+2)%3])
			banks[i] = start(program, i)
			pay(banks[i])
		}
	}
}

// bank is a process of examples/bank.
type bank struct {
	cmd *exec.Cmd
	in  io.Writer
	out *bufio.Scanner
}

func startBank(t *testing.T, program string, args ...string) *bank {
	ctx, cancel := context.WithTimeout(t.Context(), 4*wait.Deadline)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = os.Stderr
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
	_ = b.cmd.Process.Kill() // It may have ended.
	_ = b.cmd.Wait()
}

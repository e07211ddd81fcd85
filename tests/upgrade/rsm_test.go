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

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestDirectoriesOfRSM kills all processes of examples/bank of a release, and starts those of the current build.
func TestDirectoriesOfRSM(t *testing.T) {
	current := currentBank(t)
	forEachRelease(t, func(t *testing.T, r releases.Release) {
		if r.Level < protocol.Level4 {
			t.Skip("this release has no package rsm")
		}
		c := newBanks(t, releasedBank(t, r))
		for i := range c.processes {
			c.pay(i)
		}
		for _, b := range c.processes {
			b.kill()
		}
		for i := range c.processes {
			c.start(i, current)
		}
		for i := range c.processes {
			c.pay(i)
		}
	})
}

// TestTheBankIsUpgradedAndGoesBack replaces the processes of examples/bank one by one: from the last release to the
// current build, back, and forward again. While one process is down, the other two must work together.
func TestTheBankIsUpgradedAndGoesBack(t *testing.T) {
	old, current := releasedBank(t, releases.Latest()), currentBank(t)
	c := newBanks(t, old)
	c.pay(0)
	for _, program := range []string{current, old, current} {
		for i := range c.processes {
			c.processes[i].kill()
			c.pay((i + 1) % 3)
			c.pay((i + 2) % 3)
			c.start(i, program)
			c.pay(i)
		}
	}
}

func releasedBank(t *testing.T, r releases.Release) string {
	return r.BuildProgram(t, filepath.Join(r.Source(t), "examples/bank"))
}

func currentBank(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "bank")
	if out, err := exec.Command("go", "build", "-o", path, "../../examples/bank").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

// banks is a cluster of examples/bank.
type banks struct {
	t         *testing.T
	dir       string
	firstPort int
	processes [3]*bank
	payments  int
}

func newBanks(t *testing.T, program string) *banks {
	c := &banks{t: t, dir: t.TempDir(), firstPort: porttest.ReserveBlock(t)}
	for i := range c.processes {
		c.start(i, program)
	}
	return c
}

func (c *banks) start(i int, program string) {
	addr := func(i int) string { return fmt.Sprint("127.0.0.1:", c.firstPort+i) }
	c.processes[i] = startBank(c.t, program, filepath.Join(c.dir, fmt.Sprint(i)), fmt.Sprint(i+1), addr(0), addr(1), addr(2))
}

// pay makes a payment in each branch through a process, and checks that the balances include all earlier ones.
func (c *banks) pay(i int) {
	c.t.Helper()
	c.payments++
	for b, branch := c.processes[i], 1; branch <= 4; branch++ {
		fmt.Fprintln(b.in, branch, "mint shop 1")
		want := fmt.Sprintf("mint has %d, shop has %d", -c.payments, c.payments)
		b.out.Scan()
		if b.out.Text() != want {
			c.t.Fatalf("branch %d: got %q, want %q", branch, b.out.Text(), want)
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

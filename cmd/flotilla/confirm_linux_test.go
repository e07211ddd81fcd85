package main

import (
	"fmt"
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// terminalWith returns a new pseudo-terminal that has a line of input waiting.
func terminalWith(t *testing.T, line string) *os.File {
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skip("there are no pseudo-terminals:", err)
	}
	t.Cleanup(func() { keyboard.Close() })
	if err := unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetUint32(int(keyboard.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { terminal.Close() })
	fmt.Fprintln(keyboard, line)
	return terminal
}

func TestQuestionsOnATerminal(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		oldCluster := c.startAnother()
		dir := t.TempDir()
		oldCluster.mustRun("put key 1", "backup create "+dir)
		oldCluster.runArchive(dir)
		c.Bootstrap(3, smallShape)
		// A case has a command line, the reply that waits on the terminal, and the exit code. A command that succeeds
		// despite "no" has not asked.
		for _, x := range []struct {
			line, typed string
			want        int
		}{
			{"backup restore " + dir, "", exitFailed},
			{"backup restore " + dir, "y", exitOK},
			{"backup create --take-over " + dir, "no", exitFailed},
			{"backup create " + dir, "yes", exitFailed},
			{"backup create --take-over " + dir, " Yes", exitOK},
			{"backup create --take-over " + dir, "no", exitOK},
			{"settings set replicas 3", "no", exitOK},
			{"settings set replicas 1", "no", exitFailed},
			{"settings set replicas 1 --yes", "no", exitOK},
		} {
			terminal := terminalWith(t, x.typed)
			if got := c.run(t.Context(), x.line, terminal, terminal); got != x.want {
				t.Fatalf("%s, answered with %q: exit %d, want %d", x.line, x.typed, got, x.want)
			}
		}
	})
}

package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
)

// terminalWith returns a new pseudo-terminal that has a line of input waiting.
func terminalWith(t *testing.T, line string) *os.File {
	terminal, _ := terminalAndScreen(t, line)
	return terminal
}

// terminalAndScreen is like terminalWith. It also returns the other end, which has what is written to the terminal.
func terminalAndScreen(t *testing.T, line string) (terminal, screen *os.File) {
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
	terminal, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { terminal.Close() })
	fmt.Fprintln(keyboard, line)
	if _, err := bufio.NewReader(keyboard).ReadString('\n'); err != nil { // The terminal echoes the line.
		t.Fatal(err)
	}
	return terminal, keyboard
}

// TestDelOfAPrefixAsks also checks the hint that a scan prints only on a terminal.
func TestDelOfAPrefixAsks(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("put a/1 v", "put a/2 v", "put a/3 v", "put a/4 v", "put b v")
		for _, x := range []struct {
			line, typed string
			wantCode    int
			wantShown   string
			wantLeft    string
		}{
			{"scan a/ --reverse --limit 2 --keys-only", "", exitOK, "a/4 a/3 More keys follow. To list them, add --after a/3", "a/1 a/2 a/3 a/4 b"},
			{"scan a/ --limit 4 --keys-only", "", exitOK, "a/1 a/2 a/3 a/4", "a/1 a/2 a/3 a/4 b"},
			{"del --prefix a/", "no", exitFailed, `All keys that begin with "a/" will be deleted. Found 4 keys. ` +
				"The list begins with: a/1 a/2 a/3 Continue? [y/N] flotilla: " + cli.ErrNotConfirmed.Error(), "a/1 a/2 a/3 a/4 b"},
			{"del --prefix a/4 --yes", "no", exitOK, "1", "a/1 a/2 a/3 b"},
			{"del a/3", "no", exitOK, "1", "a/1 a/2 b"},
			{"del --prefix a/", "y", exitOK, `All keys that begin with "a/" will be deleted. Found 2 keys. ` +
				"The list begins with: a/1 a/2 Continue? [y/N] 2", "b"},
		} {
			terminal, screen := terminalAndScreen(t, x.typed)
			code := c.run(t.Context(), x.line, terminal, terminal)
			fmt.Fprint(terminal, "\x00")
			shown, err := bufio.NewReader(screen).ReadString(0)
			shown = strings.Join(strings.Fields(strings.TrimSuffix(shown, "\x00")), " ")
			if left := c.keys("scan"); err != nil || code != x.wantCode || shown != x.wantShown || left != x.wantLeft {
				t.Fatalf("%s, answered with %q: exit %d, shown %q (%v), left %s; want %+v", x.line, x.typed, code, shown, err, left, x)
			}
		}
	})
}

func TestDelOfAPrefixFailsIfNobodyWouldSeeItsQuestion(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("put o/1 v")
		code := c.run(t.Context(), "del --prefix o/", terminalWith(t, "y"), io.Discard)
		if left := c.keys("scan"); code != exitUsage || left != "o/1" {
			t.Errorf("exit %d, and the keys %q are left", code, left)
		}
		code = c.run(t.Context(), "del --prefix o/ --yes", terminalWith(t, "n"), io.Discard)
		if left := c.keys("scan"); code != exitOK || left != "" {
			t.Errorf("with --yes: exit %d, and the keys %q are left", code, left)
		}
	})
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
			{"backup abandon none", "no", exitFailed},
			{"backup abandon none --yes", "no", exitOK},
			{"backup restore " + dir, "no", exitOK},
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

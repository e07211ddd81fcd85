//go:build unix

package devcontrol

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
)

// useOwnDir keeps a test away from the clusters that its user is running.
func useOwnDir(t *testing.T) {
	dir, err := os.MkdirTemp("/tmp", "control") // The path of t.TempDir may be too long for a socket.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	t.Setenv("TMPDIR", dir)
}

func serve(t *testing.T, basePort int, handle Handler) *Server {
	t.Helper()
	s, err := Listen(t.Context(), basePort)
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.Serve(t.Context(), handle)
	}()
	t.Cleanup(func() { <-done })
	return s
}

func TestEachClusterGetsItsOwnRequests(t *testing.T) {
	useOwnDir(t)
	if running, err := Running(); running != nil || err != nil {
		t.Errorf("before the first cluster: %v, %v", running, err)
	}
	for port, name := range map[int]string{900: "first", 8000: "second"} {
		serve(t, port, func(_ context.Context, r Request, printLine func(string)) error {
			printLine(name + " " + r.Node)
			return errors.New("refused")
		})
	}
	if running, err := Running(); !slices.Equal(running, []int{900, 8000}) {
		t.Errorf("running: %v, %v", running, err)
	}
	if _, err := Listen(t.Context(), 8000); !errors.Is(err, ErrRunning) {
		t.Errorf("a second cluster at one port gets %v", err)
	}
	var out strings.Builder
	if err := Send(t.Context(), 8000, Request{Node: "node2"}, &out); err == nil || err.Error() != "refused" || out.String() != "second node2\n" {
		t.Errorf("got %q and the error %v", &out, err)
	}
}

func TestTheSocketOfAKilledProcessIsReplaced(t *testing.T) {
	useOwnDir(t)
	for _, port := range []int{7000, 8000} {
		s, err := Listen(t.Context(), port)
		if err != nil {
			t.Fatal(err)
		}
		s.listener.(*net.UnixListener).SetUnlinkOnClose(false)
		defer s.Close()
		if port == 8000 {
			s.Close()
		}
	}
	if running, err := Running(); !slices.Equal(running, []int{7000}) {
		t.Errorf("running: %v, %v; want only the cluster that lives", running, err)
	}
	serve(t, 8000, func(context.Context, Request, func(string)) error { return nil })
	if err := Send(t.Context(), 8000, Request{}, io.Discard); err != nil {
		t.Error(err)
	}
}

func TestADirectoryThatOthersControlIsRefused(t *testing.T) {
	spoilers := map[string]func(dir string) error{
		"open to other users": func(dir string) error { return os.Chmod(dir, 0o755) },
		"not a directory":     func(dir string) error { return errors.Join(os.Rename(dir, dir+"2"), os.Symlink(dir+"2", dir)) },
	}
	if os.Geteuid() == 0 {
		spoilers["belongs to another user"] = func(dir string) error { return os.Chown(dir, 1, 1) }
	}
	for want, spoil := range spoilers {
		useOwnDir(t)
		serve(t, 7000, func(context.Context, Request, func(string)) error { return nil })
		if err := spoil(socketDir()); err != nil {
			t.Fatal(err)
		}
		_, listenErr := Listen(t.Context(), 8000)
		_, runningErr := Running()
		for _, err := range []error{listenErr, runningErr, Send(t.Context(), 7000, Request{}, io.Discard)} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
	}
}

func TestAnInterruptEndsTheHandler(t *testing.T) {
	useOwnDir(t)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	ended := make(chan struct{})
	serve(t, 7000, func(ctx context.Context, _ Request, _ func(string)) error {
		interrupt()
		<-ctx.Done()
		close(ended)
		return nil
	})
	if err := Send(ctx, 7000, Request{}, io.Discard); err == nil || !strings.Contains(err.Error(), "interrupted") {
		t.Errorf("got %v, want an interruption", err)
	}
	<-ended
}

//go:build process

package process

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// startOnPipe starts a node with all its output going to one pipe. It reads the pipe until the node is waiting for
// init, and then stops reading.
func startOnPipe(t *testing.T, c *processes.Cluster, i int) (reader, writer *os.File) {
	t.Helper()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { reader.Close(); writer.Close() })
	c.Output = map[int]*os.File{i: writer}
	c.Start(i)
	reader.SetReadDeadline(time.Now().Add(wait.Deadline))
	for lines := bufio.NewReader(reader); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			t.Fatalf("%s: %v", c.Nodes[i].Name, err)
		}
		if strings.Contains(line, "waiting for init") {
			return reader, writer
		}
	}
}

// fillPipe fills a pipe's buffer completely.
func fillPipe(t *testing.T, pipe *os.File) {
	t.Helper()
	// Reopen the pipe, so that O_NONBLOCK does not affect the node's file descriptor.
	fd, err := syscall.Open(fmt.Sprintf("/proc/self/fd/%d", pipe.Fd()), syscall.O_WRONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Close(fd)
	for _, size := range []int{4096, 1} {
		for err = nil; err == nil; {
			_, err = syscall.Write(fd, make([]byte, size))
		}
		if !errors.Is(err, syscall.EAGAIN) {
			t.Fatal(err)
		}
	}
}

// TestLogReadersThatHangOrGoAway checks that a node serves normally, and stops on a signal, even if the reader of its
// log output hangs or has exited.
func TestLogReadersThatHangOrGoAway(t *testing.T) {
	t.Parallel()
	c := processes.New(t, 3)
	const hungNode, orphanNode = 0, 1
	_, writer := startOnPipe(t, c, hungNode)
	reader, orphanWriter := startOnPipe(t, c, orphanNode)
	c.Start(2)
	c.Process(2).WaitLine("flotilla: waiting for init", wait.Deadline)
	fillPipe(t, writer)
	reader.Close()
	orphanWriter.Close()
	c.MustRun("init", "--server", c.GRPC(0))
	c.WaitReady(2)

	// After this kill, every group needs both remaining nodes, and both must log the new leaders.
	c.Kill(2)
	ctx := context.Background()
	for i := range 2 {
		client := c.Redis(i)
		for key := range 50 {
			wait.NoError(t, func() error { return client.Set(ctx, fmt.Sprint(key), i, 0).Err() })
		}
	}
	c.Stop(orphanNode)
	c.Stop(hungNode)
}

// TestACommandEndsWithItsReader checks that a command exits silently when its output is closed, as in flotilla events
// | head.
func TestACommandEndsWithItsReader(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 1, cluster.Shape{Replicas: 1, Groups: 1})
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	reader.Close()
	defer writer.Close()
	var stderr strings.Builder
	events := exec.Command(processes.ProductBinary(t), "events", "--server", c.GRPC(0))
	events.Stdout, events.Stderr = writer, &stderr
	events.Run() // ProcessState is checked below
	status := events.ProcessState.Sys().(syscall.WaitStatus)
	if !status.Signaled() || status.Signal() != syscall.SIGPIPE || stderr.Len() > 0 {
		t.Errorf("flotilla events ended with %v and printed %q, want a silent SIGPIPE", events.ProcessState, stderr.String())
	}
}

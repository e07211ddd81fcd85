// Package redistest runs a real redis-server beside our code, so that tests can compare replies byte for
// byte.
package redistest

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// Server is a redis-server that the test has started, with one connection to it.
type Server struct {
	Addr string
	// logPath is the path of the server's log file.
	logPath string
	nc      net.Conn
	in      *bufio.Reader
}

// Start starts a redis-server with additional command-line options. It skips the test if none is installed.
func Start(t testing.TB, options ...string) *Server {
	t.Helper()
	path, err := exec.LookPath("redis-server")
	if err != nil {
		t.Skip("redis-server is not installed: replies are not compared with it")
	}
	s := new(Server)
	for attempt := 1; !s.launch(t, path, options); attempt++ {
		if attempt == launchTries {
			t.Fatalf("redis-server does not start:\n%s", s.logText())
		}
	}
	s.nc, err = net.Dial("tcp", s.Addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.nc.Close() })
	s.in = bufio.NewReader(s.nc)
	return s
}

// launchTries is how many ports Start tries.
const launchTries = 5

// launch starts the process, and waits until it logs that it is ready. It returns false if the process exits instead.
//
// A successful connection would not prove readiness. A test of another package may have taken the port first, and the
// connection would then go to that test's server.
func (s *Server) launch(t testing.TB, path string, options []string) bool {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.Addr = listener.Addr().String()
	listener.Close()
	_, port, _ := net.SplitHostPort(s.Addr)
	dir := t.TempDir()
	s.logPath = filepath.Join(dir, "log")
	cmd := exec.Command(path, append([]string{"--port", port, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no",
		"--daemonize", "no", "--dir", dir, "--logfile", s.logPath}, options...)...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	exited := make(chan struct{})
	go func() {
		cmd.Wait()
		close(exited)
	}()
	t.Cleanup(func() {
		cmd.Process.Kill()
		<-exited
	})
	for timeout := time.After(2 * time.Minute); !strings.Contains(s.logText(), "Ready to accept connections"); {
		select {
		case <-exited:
			return false
		case <-timeout:
			t.Fatalf("redis-server was not ready in time:\n%s", s.logText())
		case <-time.After(5 * time.Millisecond):
		}
	}
	return true
}

// logText returns the log of the server.
func (s *Server) logText() string {
	// Ignore errors, because the file may not exist yet.
	log, _ := os.ReadFile(s.logPath)
	return string(log)
}

// Do sends a command and returns the raw reply, including line ends.
func (s *Server) Do(t testing.TB, args ...string) string {
	t.Helper()
	request := fmt.Appendf(nil, "*%d\r\n", len(args))
	for _, a := range args {
		request = fmt.Appendf(request, "$%d\r\n%s\r\n", len(a), a)
	}
	s.nc.SetDeadline(time.Now().Add(time.Minute))
	if _, err := s.nc.Write(request); err != nil {
		t.Fatal(err)
	}
	r, err := s.read(nil)
	if err != nil {
		t.Fatalf("%q: %v\nredis-server has logged:\n%s", args, err, s.logText())
	}
	return string(r)
}

// read appends one reply in RESP 2 or 3.
func (s *Server) read(dst []byte) ([]byte, error) {
	line, err := s.in.ReadString('\n')
	if err != nil {
		return dst, fmt.Errorf("%q: %w", line, err)
	}
	if len(line) < 3 {
		return dst, fmt.Errorf("the line %q is too short for a reply", line)
	}
	dst = append(dst, line...)
	n, _ := strconv.Atoi(line[1 : len(line)-2])
	switch line[0] {
	case '$', '=':
		if n < 0 {
			return dst, nil
		}
		start := len(dst)
		dst = append(dst, make([]byte, n+2)...)
		_, err = io.ReadFull(s.in, dst[start:])
		return dst, err
	case '%':
		n *= 2
	case '*', '~', '>':
	default:
		return dst, nil
	}
	for range max(n, 0) {
		dst, err = s.read(dst)
		if err != nil {
			return dst, err
		}
	}
	return dst, nil
}

// EncodeReply returns the bytes that a client would receive for r.
func EncodeReply(r reply.Reply, resp3 bool) string {
	var out byteBuffer
	w := reply.Writer{Out: &out}
	w.Reply(&r, resp3)
	w.Flush()
	return string(out)
}

type byteBuffer []byte

func (w *byteBuffer) Write(b []byte) (int, error) {
	*w = append(*w, b...)
	return len(b), nil
}

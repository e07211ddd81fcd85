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
	// log is the path of the server's log file.
	log string
	nc  net.Conn
	in  *bufio.Reader
}

// Start starts a redis-server with additional command-line options. It skips the test if none is installed.
func Start(t testing.TB, options ...string) *Server {
	t.Helper()
	path, err := exec.LookPath("redis-server")
	if err != nil {
		t.Skip("redis-server is not installed: replies are not compared with it")
	}
	s := new(Server)
	for try := 1; !s.launch(t, path, options); try++ {
		if try == launchTries {
			t.Fatalf("redis-server does not start:\n%s", s.printed())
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
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.Addr = free.Addr().String()
	free.Close()
	_, port, _ := net.SplitHostPort(s.Addr)
	dir := t.TempDir()
	s.log = filepath.Join(dir, "log")
	cmd := exec.Command(path, append([]string{"--port", port, "--bind", "127.0.0.1", "--save", "", "--appendonly", "no",
		"--daemonize", "no", "--dir", dir, "--logfile", s.log}, options...)...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		cmd.Wait()
		close(ended)
	}()
	t.Cleanup(func() {
		cmd.Process.Kill()
		<-ended
	})
	for late := time.After(2 * time.Minute); !strings.Contains(s.printed(), "Ready to accept connections"); {
		select {
		case <-ended:
			return false
		case <-late:
			t.Fatalf("redis-server was not ready in time:\n%s", s.printed())
		case <-time.After(5 * time.Millisecond):
		}
	}
	return true
}

// printed returns the log of the server.
func (s *Server) printed() string {
	// Ignore errors, because the file may not exist yet.
	log, _ := os.ReadFile(s.log)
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
		t.Fatalf("%q: %v\nredis-server has logged:\n%s", args, err, s.printed())
	}
	return string(r)
}

// read appends one reply in RESP 2 or 3.
func (s *Server) read(to []byte) ([]byte, error) {
	line, err := s.in.ReadString('\n')
	if err != nil || len(line) < 3 {
		return to, fmt.Errorf("%q: %w", line, err)
	}
	to = append(to, line...)
	n, _ := strconv.Atoi(line[1 : len(line)-2])
	switch line[0] {
	case '$', '=':
		if n < 0 {
			return to, nil
		}
		from := len(to)
		to = append(to, make([]byte, n+2)...)
		_, err = io.ReadFull(s.in, to[from:])
		return to, err
	case '%':
		n *= 2
	case '*', '~', '>':
	default:
		return to, nil
	}
	for range max(n, 0) {
		to, err = s.read(to)
		if err != nil {
			return to, err
		}
	}
	return to, nil
}

// Written returns the bytes that a client would receive for r.
func Written(r reply.Reply, resp3 bool) string {
	var out writes
	w := reply.Writer{Out: &out}
	w.Reply(&r, resp3)
	w.Flush()
	return string(out)
}

type writes []byte

func (w *writes) Write(b []byte) (int, error) {
	*w = append(*w, b...)
	return len(b), nil
}

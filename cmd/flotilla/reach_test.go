package main

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// nobody is an address in virtual time at which nothing listens.
const nobody = "127.0.0.1:1"

// answering returns the address of a port that sends the same answer to every caller.
func answering(t *testing.T, answer string, stays bool) string {
	t.Helper()
	listener := loopback.Listen(t, loopback.Any)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				buffer := make([]byte, 4096)
				if _, err := conn.Read(buffer); err != nil || !stays && answer == "" {
					return
				}
				conn.Write([]byte(answer))
				for stays {
					if _, err := conn.Read(buffer); err != nil {
						return
					}
				}
			}()
		}
	}()
	return listener.Addr().String()
}

// A command that gets the wrong port says which one it seems to be.
func TestWrongPorts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		web := func() *httptest.Server {
			return &httptest.Server{Listener: loopback.Listen(t, loopback.Any), Config: &http.Server{
				Handler: http.NotFoundHandler(), ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)}}
		}
		page, secure := web(), web()
		page.Start()
		defer page.Close()
		secure.StartTLS()
		defer secure.Close()
		for name, test := range map[string]struct{ server, want string }{
			"Redis":           {answering(t, "-ERR unknown command 'PRI'\r\n", true), "port for Redis clients; this command needs the gRPC port"},
			"HTTP":            {page.Listener.Addr().String(), "an HTTP port; this command needs the gRPC port"},
			"HTTP over TLS":   {secure.Listener.Addr().String(), "an HTTP port"},
			"gossip":          {answering(t, "", false), "the gossip port"},
			"another program": {answering(t, "220 mail.example ESMTP\r\n", true), "another program"},
			"nobody":          {nobody, "no node is running at"},
		} {
			for _, command := range [][]string{{"config", "show"}, {"get", "k"}, {"watch", "k"}, {"check"}, {"bench"}} {
				began := time.Now()
				code, out, notes := tool(t, append(command, "--server", test.server)...)
				if code == exitOK || out != "" || strings.Count(notes, "\n") != 1 || !strings.Contains(notes, test.want) {
					t.Errorf("%s, %s: exit %d, %q, %q; want a line about %q", name, command[0], code, out, notes, test.want)
				}
				if took := time.Since(began); took > startGrace+reachFirst+reachAgain {
					t.Errorf("%s, %s: it took %v to say so", name, command[0], took)
				}
			}
		}
	})
}

func TestAServerThatIsNoHostName(t *testing.T) {
	for _, command := range [][]string{{"config", "show"}, {"get", "k"}, {"watch", "k"}, {"check"}, {"bench"}} {
		code, out, notes := tool(t, append(command, "--server", "no such host:7000")...)
		if code == exitOK || out != "" || strings.Count(notes, "\n") != 1 || !strings.Contains(notes, "is not a host name") {
			t.Errorf("%s: exit %d, %q, %q", command[0], code, out, notes)
		}
	}
}

// The kernel accepts connections for a suspended process, which then does not answer.
func TestSilentServer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		silent := answering(t, "", true)
		for _, command := range [][]string{{"config", "show"}, {"get", "k", "--timeout", "200ms"}} {
			code, _, notes := tool(t, append(command, "--server", silent)...)
			if code != exitFailed || !strings.Contains(notes, "accepts connections but does not answer") || strings.Contains(notes, "TLS") {
				t.Errorf("%s: exit %d, %q", command[0], code, notes)
			}
		}
		// Other servers answer instead.
		s := newKVStub(t)
		for _, command := range [][]string{{"config", "show"}, {"put", "k", "v"}} {
			began := time.Now()
			if _, _, notes := tool(t, append(command, "--server", silent+","+nobody+","+s.addr)...); strings.Contains(notes, "does not answer") {
				t.Errorf("%s with one server of three: %q", command[0], notes)
			}
			if took := time.Since(began); took > 2*connectTimeout {
				t.Errorf("%s with one server of three took %v", command[0], took)
			}
		}
	})
}

// A command waits a moment for a closed port: its node may be starting.
func TestServerThatStarts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const addr = nobody
		started := make(chan *grpc.Server, 1)
		time.AfterFunc(startGrace/2, func() {
			server := grpc.NewServer()
			flotillav1.RegisterClusterServer(server, flotillav1.UnimplementedClusterServer{})
			started <- server
			server.Serve(loopback.Listen(t, addr))
		})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var notes strings.Builder
		runIn(ctx, t, []string{"put", "k", "v", "--server", addr}, strings.NewReader(""), io.Discard, &notes)
		(<-started).Stop()
		if strings.Contains(notes.String(), "no node is running") {
			t.Errorf("it did not wait: %s", notes.String())
		}
	})
}

// Scripts that start a node use --timeout to wait for it.
func TestTimeoutIsForNodesThatStart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const given = 3 * startGrace
		began := time.Now()
		_, _, notes := tool(t, "put", "k", "v", "--timeout", given.String(), "--server", nobody)
		if took := time.Since(began); took < given || !strings.Contains(notes, "no node is running") {
			t.Errorf("after %v of %v: %s", took, given, notes)
		}
	})
}

// The status tells how to recover groups without quorum: the config group first.
func TestQuorumAdvice(t *testing.T) {
	group := func(id, leader uint64) *flotillav1.GroupStatus {
		return &flotillav1.GroupStatus{Id: id, LeaderNode: leader, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 1}, {NodeId: 2}, {NodeId: 3}}}
	}
	// Node 2 is down, and node 3 was removed.
	nodes := []*flotillav1.NodeStatus{{Node: &flotillav1.Node{Id: 1, State: "up"}}, {Node: &flotillav1.Node{Id: 2, State: "down"}}}
	for _, test := range []struct {
		groups []*flotillav1.GroupStatus
		want   string
	}{
		{[]*flotillav1.GroupStatus{group(1, 1), group(2, 1)}, ""},
		{[]*flotillav1.GroupStatus{group(1, 1), group(2, 0), group(4, 0)}, "groups without quorum: 2 4."},
		{[]*flotillav1.GroupStatus{group(1, 0), group(2, 0)}, "the config group has no quorum"},
	} {
		got := report.QuorumAdvice(&flotillav1.ClusterStatus{Nodes: nodes, Groups: test.groups})
		if !strings.HasPrefix(got, test.want) || (got == "") != (test.want == "") {
			t.Errorf("%v: %q, want %q", test.groups, got, test.want)
		}
	}
}

func TestConfigTrouble(t *testing.T) {
	status := func(leader uint64, states ...string) *flotillav1.ClusterStatus {
		s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{{Id: 2}, {Id: 1, LeaderNode: leader}}}
		for i, state := range states {
			id := uint64(i + 1)
			s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: id, Name: "n" + string(rune('0'+id)), State: state}})
			s.Groups[1].Replicas = append(s.Groups[1].Replicas, &flotillav1.ReplicaStatus{NodeId: id, Role: "follower"})
		}
		return s
	}
	for _, test := range []struct {
		status *flotillav1.ClusterStatus
		want   string
		lost   bool
	}{
		{nil, "", false},
		{status(1, "up", "down", "down"), "", false},
		{status(0, "up", "up", "down"), "electing a leader", false},
		{status(0, "up", "down", "down"), "2 of its 3 replicas cannot be reached, on node 2 (n2, ) and node 3", true},
	} {
		text, lost := report.ConfigTrouble(test.status)
		if lost != test.lost || !strings.Contains(text, test.want) || (text == "") != (test.want == "") {
			t.Errorf("%v: %q, %v; want %q, %v", test.status, text, lost, test.want, test.lost)
		}
	}
}

func TestDialAdvice(t *testing.T) {
	dial := func(err error) error { return &net.OpError{Op: "dial", Err: err} }
	for want, err := range map[string]error{
		"unknown host name h":                         dial(&net.DNSError{Err: "no such host", Name: "h", IsNotFound: true}),
		"cannot look up the host name h: misbehaving": dial(&net.DNSError{Err: "misbehaving", Name: "h"}),
		"no node is running there":                    dial(os.NewSyscallError("connect", syscall.ECONNREFUSED)),
		"no route to this host":                       dial(os.NewSyscallError("connect", syscall.EHOSTUNREACH)),
		"a firewall":                                  dial(os.ErrDeadlineExceeded),
		"permission denied":                           dial(os.NewSyscallError("connect", syscall.EACCES)),
	} {
		if got := dialAdvice("h:7000", err); !strings.Contains(got, want) {
			t.Errorf("%v: %q, want %q", err, got, want)
		}
	}
}

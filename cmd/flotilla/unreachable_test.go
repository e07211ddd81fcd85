package main

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// closedPort is an address on the test's network at which nothing listens.
const closedPort = "127.0.0.1:1"

// cannedServer returns the address of a port that sends the same response to every caller. If keepOpen is false, the
// server then closes the connection.
func cannedServer(t *testing.T, response string, keepOpen bool) string {
	t.Helper()
	listener := loopback.Listen(t, loopback.AnyPort)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() {
				defer conn.Close()
				buffer := make([]byte, 4096)
				_, err := conn.Read(buffer)
				closesSilently := !keepOpen && response == ""
				if err != nil || closesSilently {
					return
				}
				conn.Write([]byte(response))
				for keepOpen {
					if _, err := conn.Read(buffer); err != nil {
						return
					}
				}
			}()
		}
	}()
	return listener.Addr().String()
}

// TestWrongPorts checks that a command that is given the wrong port says which port it seems to be.
func TestWrongPorts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		newWebServer := func() *httptest.Server {
			return &httptest.Server{Listener: loopback.Listen(t, loopback.AnyPort), Config: &http.Server{
				Handler: http.NotFoundHandler(), ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)}}
		}
		httpServer, httpsServer := newWebServer(), newWebServer()
		httpServer.Start()
		defer httpServer.Close()
		httpsServer.StartTLS()
		defer httpsServer.Close()
		for name, test := range map[string]struct{ server, want string }{
			"Redis":           {cannedServer(t, "-ERR unknown command 'PRI'\r\n", true /* keepOpen */), "port for Redis clients; this command needs the gRPC port"},
			"HTTP":            {httpServer.Listener.Addr().String(), "an HTTP port; this command needs the gRPC port"},
			"HTTP over TLS":   {httpsServer.Listener.Addr().String(), "an HTTP port"},
			"gossip":          {cannedServer(t, "", false /* keepOpen */), "the gossip port"},
			"another program": {cannedServer(t, "220 mail.example ESMTP\r\n", true /* keepOpen */), "another program"},
			"nobody":          {closedPort, "no node is running at"},
		} {
			for _, command := range [][]string{{"config", "show"}, {"get", "k"}, {"watch", "k"}, {"check"}, {"bench"}} {
				began := time.Now()
				code, out, stderr := runCommand(t, append(command, "--server", test.server)...)
				if code == exitOK || out != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, test.want) {
					t.Errorf("%s, %s: exit %d, %q, %q; want a line about %q", name, command[0], code, out, stderr, test.want)
				}
				if took := time.Since(began); took > admin.StartGrace+admin.ReachCheckDelay+admin.ReachCheckEvery {
					t.Errorf("%s, %s: the command took %v, want it to fail sooner", name, command[0], took)
				}
			}
		}
	})
}

func TestAServerWithAnInvalidHostName(t *testing.T) {
	for _, command := range [][]string{{"config", "show"}, {"get", "k"}, {"watch", "k"}, {"check"}, {"bench"}} {
		code, out, stderr := runCommand(t, append(command, "--server", "no such host:7000")...)
		if code == exitOK || out != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, "is not a host name") {
			t.Errorf("%s: exit %d, stdout %q, stderr %q; want one line about the host name", command[0], code, out, stderr)
		}
	}
}

func TestAnotherGRPCServerIsNotTakenForAWaitingCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		listener, server := loopback.Listen(t, loopback.AnyPort), grpc.NewServer()
		go server.Serve(listener)
		defer server.Stop()
		if code, _, stderr := runCommand(t, "get", "k", "--server", listener.Addr().String()); code != exitFailed || !strings.Contains(stderr, "a port for etcd clients") {
			t.Errorf("exit %d, %q; want a failure that suspects the etcd port", code, stderr)
		}
	})
}

// A starting node closes the connections to its gRPC port, until it has opened its stores.
func TestAStartingNodeIsNotTakenForTheGossipPort(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		listener := loopback.Listen(t, loopback.AnyPort)
		go func() {
			for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
				conn.Close()
			}
		}()
		for _, command := range [][]string{{"status"}, {"config", "show"}, {"get", "k"}} {
			code, _, stderr := runCommand(t, append(command, "--server", listener.Addr().String())...)
			if code != exitFailed || !strings.Contains(stderr, "still starting") || strings.Contains(stderr, "gossip") {
				t.Errorf("%s: exit %d, %q; want a failure that says that the node is starting", command[0], code, stderr)
			}
		}
	})
}

// TestSilentServer imitates a suspended process: the kernel accepts its connections, but it never responds.
func TestSilentServer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		silent := cannedServer(t, "", true /* keepOpen */)
		for _, command := range [][]string{{"config", "show"}, {"get", "k", "--timeout", "200ms"}} {
			code, _, stderr := runCommand(t, append(command, "--server", silent)...)
			if code != exitFailed || !strings.Contains(stderr, "accepts connections but does not answer") || strings.Contains(stderr, "TLS") {
				t.Errorf("%s: exit %d, %q; want a failure that says that the server does not respond", command[0], code, stderr)
			}
		}
		// The command falls back to the other servers.
		s := newKVStub(t)
		for _, command := range [][]string{{"config", "show"}, {"put", "k", "v"}} {
			began := time.Now()
			if _, _, stderr := runCommand(t, append(command, "--server", silent+","+closedPort+","+s.addr)...); strings.Contains(stderr, "does not answer") {
				t.Errorf("%s with one working server of three: got %q, want it to use that server", command[0], stderr)
			}
			if took := time.Since(began); took > 2*admin.ConnectTimeout {
				t.Errorf("%s with one working server of three took %v, want at most two connect timeouts", command[0], took)
			}
		}
	})
}

// TestServerThatStarts checks that a command briefly waits for a closed port, because its node may be starting.
func TestServerThatStarts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const addr = closedPort
		started := make(chan *grpc.Server, 1)
		time.AfterFunc(admin.StartGrace/2, func() {
			server := grpc.NewServer()
			flotillav1.RegisterClusterServer(server, flotillav1.UnimplementedClusterServer{})
			started <- server
			server.Serve(loopback.Listen(t, addr))
		})
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var stderr strings.Builder
		runWithIO(ctx, t, []string{"put", "k", "v", "--server", addr}, strings.NewReader(""), io.Discard, &stderr)
		(<-started).Stop()
		if strings.Contains(stderr.String(), "no node is running") {
			t.Errorf("the command did not wait for the server: %s", stderr.String())
		}
	})
}

// TestTimeoutIsForNodesThatStart checks that a command waits for a closed port for all of --timeout. Scripts that
// start a node rely on that.
func TestTimeoutIsForNodesThatStart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const timeout = 3 * admin.StartGrace
		began := time.Now()
		_, _, stderr := runCommand(t, "put", "k", "v", "--timeout", timeout.String(), "--server", closedPort)
		if took := time.Since(began); took < timeout || !strings.Contains(stderr, "no node is running") {
			t.Errorf("waited %v of %v and printed %q; want the whole timeout, and advice to start a node", took, timeout, stderr)
		}
	})
}

// TestQuorumAdvice checks the advice for groups without a quorum. The config group must be recovered first.
func TestQuorumAdvice(t *testing.T) {
	// group returns a group with replicas on nodes 1 to 3. A leader of 0 means that it has none.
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
	// status returns a cluster whose config group has a replica on each node. states has the state of each node, and
	// leader is the ID of the node that leads that group, or 0.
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
		// lost is true if the config group has lost its majority.
		lost bool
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

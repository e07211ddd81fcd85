package node

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// responseTimeout is how long the tests of rights wait for one response.
const responseTimeout = 20 * time.Second

// usualUsers has the ACL rules of each user in these tests. A user's password is its name followed by "-pw".
var usualUsers = map[string]string{
	"off":      "off ~* &* +@all",
	"app":      "on ~app:* &app:* +@all -@admin -@dangerous",
	"viewer":   "on +flotilla|status",
	"operator": "on +flotilla|status +flotilla|change",
	"backup":   "on %R~* +flotilla|status +flotilla|backup",
	"admin":    "on ~* &* +@all",
}

// securedCluster is a cluster with TLS. A certificate counts as a node's if it names that node's
// host.
type securedCluster struct {
	*testing.T
	cl    *world
	ca    *tlstest.CA
	nodes []testNode
	// adjust changes the options of each node that starts.
	adjust func(*Options)
}

func newSecured(t *testing.T, cl *world) *securedCluster {
	s := &securedCluster{T: t, cl: cl, ca: tlstest.NewCA(t, "ca"), adjust: func(*Options) {}}
	cl.TLS = s.certOf("admin")
	cl.adjust = func(i int, o *Options) {
		o.TLS = tlsFiles(t, s.ca, cl.Nodes[i].Host)
		s.adjust(o)
	}
	return s
}

func hostOf(n testNode) string {
	host, _, _ := net.SplitHostPort(n.Addresses().GRPC)
	return host
}

// restart starts a node that is down.
func (s *securedCluster) restart(i int) testNode {
	s.nodes[i] = s.cl.start(i)
	return s.nodes[i]
}

func (s *securedCluster) add() testNode {
	s.nodes = append(s.nodes, s.cl.add())
	return s.nodes[len(s.nodes)-1]
}

// createCluster creates a cluster with the usual users.
func (s *securedCluster) createCluster(nodes, replicas, groups int) {
	s.Helper()
	s.nodes = s.cl.createClusterAs(nodes, cluster.Shape{Replicas: replicas, Groups: groups})
	for name, rules := range usualUsers {
		s.change(setUser(name, rules+" >"+name+"-pw"))
	}
}

func setUser(name, rules string) *flotillav1.ChangeAccessRequest {
	set := &flotillav1.SetUser{Name: []byte(name)}
	for _, rule := range strings.Fields(rules) {
		set.Rules = append(set.Rules, []byte(rule))
	}
	return &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_SetUser{SetUser: set}}
}

func enforce(on bool) *flotillav1.ChangeAccessRequest {
	return &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_Enforce{Enforce: on}}
}

// change makes a change at the first node, and waits until all running nodes have applied
// it.
func (s *securedCluster) change(r *flotillav1.ChangeAccessRequest) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), responseTimeout)
	defer cancel()
	response, err := s.nodes[0].ctrl.ChangeAccess(ctx, r)
	if err != nil {
		s.Fatal(err)
	}
	for _, n := range s.nodes {
		wait.For(s.T, n.options.Name+" has the change", func() bool { return !s.cl.IsRunning(n.index) || n.users.Table().Revision >= response.Revision })
	}
}

// isVoter reports whether a node is a voter of a group, as far as it knows.
func isVoter(n testNode, group raft.GroupID) bool {
	m := n.ctrl.Maps().Current()
	if m == nil {
		return false
	}
	g, _ := m.Group(group)
	for _, member := range g.Members {
		if member.Node == n.id() && !member.Learner {
			return true
		}
	}
	return false
}

// withCerts returns the configuration of a client that presents the last of the certificates, or none.
func (s *securedCluster) withCerts(pairs ...tlstest.Pair) *tls.Config {
	certificate := new(tls.Certificate)
	for _, pair := range pairs {
		*certificate = pair.TLS(s)
	}
	// This uses a callback, because with tls.Config.Certificates a client would withhold a certificate whose CA the server
	// does not list.
	return &tls.Config{RootCAs: s.ca.Pool(), GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate, nil }}
}

func (s *securedCluster) certOf(user string) *tls.Config { return s.withCerts(s.ca.User(s, user)) }

// dial connects to the gRPC port, without TLS if config is nil.
func (s *securedCluster) dial(n testNode, config *tls.Config, options ...grpc.DialOption) *grpc.ClientConn {
	return s.cl.ConnWithTLS(n.Addresses().GRPC, config, options...)
}

func (s *securedCluster) client(n testNode, user string) *client.Client {
	s.Helper()
	return s.cl.ClientWithTLS(s.certOf(user), n.index)
}

// redisConn is one connection to a Redis port. Unlike a client library, it never reconnects
// or logs in again.
type redisConn struct {
	conn    net.Conn
	replies *bufio.Reader
}

// replyClosed stands for the reply if the node has closed the connection.
const replyClosed = "(closed)"

func (s *securedCluster) redis(addr string, config *tls.Config) redisConn {
	s.Helper()
	conn, err := s.cl.Dial(s.Context(), "tcp", addr)
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { conn.Close() })
	if config == nil {
		return redisConn{conn, bufio.NewReader(conn)}
	}
	config = config.Clone()
	config.ServerName, _, _ = net.SplitHostPort(addr)
	secure := tls.Client(conn, config)
	return redisConn{secure, bufio.NewReader(secure)}
}

func (c redisConn) send(command string) {
	c.conn.SetDeadline(time.Now().Add(responseTimeout))
	// If the write fails, the next read fails too.
	io.WriteString(c.conn, command+"\r\n")
}

func (c redisConn) do(command string) string {
	c.send(command)
	return c.next()
}

// next returns the next reply, with spaces between the elements of an array.
func (c redisConn) next() string {
	line, err := c.replies.ReadString('\n')
	if e, ok := err.(net.Error); ok && e.Timeout() {
		return "(no reply)"
	} else if err != nil {
		return replyClosed
	}
	kind, text := line[0], strings.TrimSpace(line[1:])
	size, _ := strconv.Atoi(text)
	switch {
	case text == "-1":
		return "(nil)"
	case kind == '$':
		bulk := make([]byte, size+2)
		io.ReadFull(c.replies, bulk)
		return string(bulk[:size])
	case kind == '*':
		elements := make([]string, size)
		for i := range elements {
			elements[i] = c.next()
		}
		return strings.Join(elements, " ")
	}
	return text
}

// expect sends commands and checks their replies. In commandsAndReplies, each command is followed by the
// expected beginning of its reply.
func (s *securedCluster) expect(conn redisConn, commandsAndReplies ...string) {
	s.Helper()
	for i := 0; i < len(commandsAndReplies); i += 2 {
		if got := conn.do(commandsAndReplies[i]); !strings.HasPrefix(got, commandsAndReplies[i+1]) {
			s.Errorf("%s at %s: %s, want %s", commandsAndReplies[i], conn.conn.RemoteAddr(), got, commandsAndReplies[i+1])
		}
	}
}

// browse sends a request such as "GET /" to the HTTP port. login is name:password, or empty.
func (s *securedCluster) browse(n testNode, config *tls.Config, request, login string) *http.Response {
	s.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(s.Context(), method, "https://"+n.Addresses().HTTP+path, nil)
	if err != nil {
		s.Fatal(err)
	}
	if name, password, hasLogin := strings.Cut(login, ":"); hasLogin {
		r.SetBasicAuth(name, password)
	}
	response, err := s.cl.HTTPClient(config).Do(r)
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { response.Body.Close() })
	return response
}

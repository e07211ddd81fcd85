package node

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/raft"
)

// patience is how long the tests of rights wait for one answer.
const patience = 20 * time.Second

// usualUsers are the rules of the users in these tests. Each has the password NAME-pw.
var usualUsers = map[string]string{
	"off":      "off ~* &* +@all",
	"app":      "on ~app:* &app:* +@all -@admin -@dangerous",
	"viewer":   "on +flotilla|status",
	"operator": "on +flotilla|status +flotilla|change",
	"backup":   "on %R~* +flotilla|status +flotilla|backup",
	"admin":    "on ~* &* +@all",
}

// secured is a cluster with TLS. Each node has a host of its own, because a certificate is that of a node if it names its host.
type secured struct {
	*testing.T
	ca    *tlstest.CA
	dir   string
	nodes []*Node
	// adjust changes the options of each node that starts.
	adjust func(*Options)
}

func newSecured(t *testing.T) *secured {
	t.Parallel()
	return &secured{T: t, ca: tlstest.NewCA(t, "ca"), dir: t.TempDir(), adjust: func(*Options) {}}
}

var hostsTaken atomic.Uint32

// ownHost returns a loopback address that no other test uses now.
func ownHost(t *testing.T) string {
	host := fmt.Sprint("127.0.0.", 20+hostsTaken.Add(1)%200)
	l, err := net.Listen("tcp", host+":0")
	if err != nil {
		t.Skipf("SKIPPED: this machine has only one loopback address: %v", err)
	}
	l.Close()
	return host
}

func hostOf(n *Node) string {
	host, _, _ := net.SplitHostPort(n.Addresses().GRPC)
	return host
}

func idOf(n *Node) raft.NodeID {
	id, _ := n.ctrl.Identity()
	return id.Node
}

// startAt starts node i, which may be the next one, at a host. It joins those that run.
func (s *secured) startAt(i int, host string) *Node {
	s.Helper()
	name, files, anyPort := fmt.Sprint("n", i+1), tlstest.FilesIn(s.TempDir()), host+":0"
	files.Write(s, s.ca.Node(s, host), s.ca)
	o := Options{Name: name, DataDir: filepath.Join(s.dir, name), TLS: tlsfiles.Paths(files), Listen: anyPort, GossipListen: anyPort, RespListen: anyPort, HTTPListen: anyPort}
	for _, n := range s.nodes {
		if !n.stopped() {
			o.Join = append(o.Join, n.Addresses().Gossip)
		}
	}
	if i == len(s.nodes) {
		s.nodes = append(s.nodes, nil)
	} else if before := s.nodes[i]; hostOf(before) == host {
		o.Listen, o.GossipListen = before.Addresses().GRPC, before.Addresses().Gossip
	}
	s.adjust(&o)
	s.nodes[i] = startWith(s.T, o)
	return s.nodes[i]
}

func (s *secured) add() *Node { return s.startAt(len(s.nodes), ownHost(s.T)) }

// found makes a cluster with the usual users.
func (s *secured) found(nodes, replicas, groups int) {
	s.Helper()
	for range nodes {
		s.add()
	}
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	defer cancel()
	if err := s.nodes[0].Init(ctx, 16, replicas, groups); err != nil {
		s.Fatal(err)
	}
	waitReady(s.T, s.nodes)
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

// change makes a change at the first node, and waits until it counts at all that run.
func (s *secured) change(r *flotillav1.ChangeAccessRequest) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	defer cancel()
	answer, err := s.nodes[0].ctrl.ChangeAccess(ctx, r)
	if err != nil {
		s.Fatal(err)
	}
	for _, n := range s.nodes {
		eventually(s.T, n.options.Name+" has the change", func() bool { return n.stopped() || n.users.Table().Revision >= answer.Revision })
	}
}

// votes reports whether a node is a voter of a group, as far as it knows.
func votes(n *Node, group raft.GroupID) bool {
	m := n.ctrl.Maps().Current()
	if m == nil {
		return false
	}
	g, _ := m.Group(group)
	for _, member := range g.Members {
		if member.Node == idOf(n) && !member.Learner {
			return true
		}
	}
	return false
}

// showing returns the configuration of a client with these certificates.
func (s *secured) showing(pairs ...tlstest.Pair) *tls.Config {
	certificate := new(tls.Certificate)
	for _, pair := range pairs {
		*certificate = pair.TLS(s)
	}
	// With Certificates, a client would keep back one of a CA that the server does not name.
	return &tls.Config{RootCAs: s.ca.Pool(), GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate, nil }}
}

func (s *secured) as(user string) *tls.Config { return s.showing(s.ca.User(s, user)) }

// dial connects to the gRPC port, without TLS if config is nil.
func (s *secured) dial(n *Node, config *tls.Config, options ...grpc.DialOption) *grpc.ClientConn {
	s.Helper()
	secure := insecure.NewCredentials()
	if config != nil {
		secure = credentials.NewTLS(config)
	}
	conn, err := grpc.NewClient("passthrough:///"+n.Addresses().GRPC, append(options, grpc.WithNoProxy(), grpc.WithTransportCredentials(secure))...)
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { conn.Close() })
	return conn
}

func (s *secured) client(n *Node, user string) *client.Client {
	s.Helper()
	c, err := client.New(client.Options{Servers: []string{n.Addresses().GRPC}, Credentials: credentials.NewTLS(s.as(user))})
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { c.Close() })
	return c
}

// redisLine is one connection to a Redis port. Unlike a client library, it never connects or logs in again.
type redisLine struct {
	conn    net.Conn
	replies *bufio.Reader
}

// closed stands for the reply if the node has closed the connection.
const closed = "(closed)"

func (s *secured) redis(addr string, config *tls.Config) redisLine {
	s.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { conn.Close() })
	if config == nil {
		return redisLine{conn, bufio.NewReader(conn)}
	}
	config = config.Clone()
	config.ServerName, _, _ = net.SplitHostPort(addr)
	secure := tls.Client(conn, config)
	return redisLine{secure, bufio.NewReader(secure)}
}

func (l redisLine) send(command string) {
	l.conn.SetDeadline(time.Now().Add(patience))
	io.WriteString(l.conn, command+"\r\n") // if it fails, so does next
}

func (l redisLine) do(command string) string {
	l.send(command)
	return l.next()
}

// next returns the next reply, with spaces between the elements of an array.
func (l redisLine) next() string {
	line, err := l.replies.ReadString('\n')
	if e, is := err.(net.Error); is && e.Timeout() {
		return "(no reply)"
	} else if err != nil {
		return closed
	}
	kind, text := line[0], strings.TrimSpace(line[1:])
	size, _ := strconv.Atoi(text)
	switch {
	case text == "-1":
		return "(nil)"
	case kind == '$':
		bulk := make([]byte, size+2)
		io.ReadFull(l.replies, bulk)
		return string(bulk[:size])
	case kind == '*':
		elements := make([]string, size)
		for i := range elements {
			elements[i] = l.next()
		}
		return strings.Join(elements, " ")
	}
	return text
}

// expect sends commands. Each is followed by the beginning of its reply.
func (s *secured) expect(l redisLine, talk ...string) {
	s.Helper()
	for i := 0; i < len(talk); i += 2 {
		if got := l.do(talk[i]); !strings.HasPrefix(got, talk[i+1]) {
			s.Errorf("%s at %s: %s, want %s", talk[i], l.conn.RemoteAddr(), got, talk[i+1])
		}
	}
}

// browse sends a request such as "GET /" to the HTTP port. login is name:password, or empty.
func (s *secured) browse(n *Node, config *tls.Config, request, login string) *http.Response {
	s.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(s.Context(), method, "https://"+n.Addresses().HTTP+path, nil)
	if err != nil {
		s.Fatal(err)
	}
	if name, password, given := strings.Cut(login, ":"); given {
		r.SetBasicAuth(name, password)
	}
	browser := http.Client{Timeout: 3 * patience, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	response, err := browser.Do(r)
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { response.Body.Close() })
	return response
}

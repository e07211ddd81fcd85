package node

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestACertificateCannotEscapeToAUserWithoutAPassword(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		n, addrs := s.createWithFinder("")
		s.change(enforce(false))
		s.change(setUser("open", "on nopass ~* &* +@all"))
		for _, addr := range addrs {
			for _, user := range []string{"app", "off"} {
				s.expect(s.redis(addr, s.certOf(user)), "AUTH default anything", "WRONGPASS", "AUTH open anything", "WRONGPASS",
					"HELLO 2 AUTH default anything", "WRONGPASS", "SET other x", "NO", "AUTH admin admin-pw", "OK")
			}
			s.expect(s.redis(addr, s.certOf("admin")), "AUTH open anything", "OK")
			s.expect(s.redis(addr, s.certOf("open")), "AUTH open anything", "OK")
		}

		implicit, explicit := s.redis(n.Addresses().RESP, s.certOf("late")), s.redis(n.Addresses().RESP, s.certOf("late"))
		s.expect(implicit, "SET other x", "OK")
		s.expect(explicit, "AUTH default anything", "OK")
		s.change(setUser("late", "on %R~* +@read +acl|whoami"))
		s.expect(implicit, "ACL WHOAMI", "late", "GET other", "x", "SET other y", "NOPERM")
		s.expect(explicit, "SET other y", replyClosed)

		s.change(enforce(true))
		s.change(setUser("default", "-flushall"))
		s.change(deleteUser("late"))
		s.expect(s.redis(n.Addresses().RESP, s.certOf("late")), "SET other y", "NOAUTH", "AUTH open anything", "WRONGPASS")
	})
}

// An adopted client has the rights of default, and may still send AUTH for that user.
func TestACertificateMayBecomeDefaultIfThatGainsItNothing(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		n, _ := s.createWithFinder("")
		as := func(name string) redisConn { return s.redis(n.Addresses().RESP, s.certOf(name)) }
		s.change(setUser("adopted", "on ~* &* +@all"))
		adopted := as("adopted")
		s.expect(adopted, "AUTH default anything", "OK", "SET other x", "OK")
		for _, name := range []string{"app", "off", "stranger"} {
			s.expect(as(name), "AUTH default anything", "WRONGPASS")
		}
		s.change(setUser("adopted", "-flushall"))
		s.expect(adopted, "SET other y", replyClosed)

		s.change(setUser("default", "-flushall"))
		s.expect(as("adopted"), "AUTH default anything", "OK", "SET other y", "OK", "FLUSHALL", "NOPERM")
		s.expect(as("app"), "AUTH default anything", "WRONGPASS")
	})
}

func TestNoRuleOpensDefaultToACertificateWithoutAUser(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		n, addrs := s.createWithFinder("")
		s.change(enforce(false))
		s.change(setUser("default", "-flushall"))
		connected := s.redis(n.Addresses().RESP, s.certOf("stranger"))
		s.expect(connected, "SET k v", "OK")
		s.change(enforce(true))
		s.expect(connected, "SET k v", replyClosed)
		for _, rules := range []string{"-flushdb", "reset on nopass ~* &* +@all"} {
			s.change(setUser("default", rules))
			for _, addr := range addrs {
				for _, name := range []string{"stranger", "default"} {
					s.expect(s.redis(addr, s.certOf(name)), "SET k v", "NOAUTH", "AUTH default anything", "WRONGPASS")
				}
			}
		}
		s.change(setUser("default", ">secret"))
		_, err := v1.NewAccessClient(s.dial(n, s.certOf("default"))).GetUsers(t.Context(), new(v1.GetUsersRequest))
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("a certificate called default gets %v without the password, want a refusal", err)
		}
		s.expect(s.redis(n.Addresses().RESP, s.certOf("stranger")), "AUTH secret", "OK", "SET k v", "OK")
	})
}

func TestClientsLoseTheirConnectionsWithTheirTrust(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		second := tlstest.NewCA(t, "second")
		// The certificates of the nodes expire too.
		end := time.Now().Add(5 * time.Minute)
		files := make(map[int]tlstest.Pair)
		cl.adjust = func(i int, o *Options) {
			o.TLS = tlsFiles(t, s.ca, cl.Nodes[i].Host)
			files[i] = s.ca.NodeWith(t, func(c *x509.Certificate) { c.NotAfter = end }, cl.Nodes[i].Host)
			tlstest.Files(o.TLS).Write(t, files[i], s.ca, second)
		}
		s.createCluster(3 /* nodes */, 3 /* replicas */, 1 /* groups */)
		n := s.nodes[0]
		// connect returns a check of two new connections, one to each port.
		connect := func(pair tlstest.Pair) func(when string, wantOpen bool) {
			redis, conn := s.redis(n.Addresses().RESP, s.withCerts(pair)), s.dial(n, s.withCerts(pair))
			s.expect(redis, "PING", "PONG")
			succeed(v1.NewClusterClient(conn).GetStatus(t.Context(), new(v1.GetStatusRequest)))(t)
			return func(when string, wantOpen bool) {
				t.Helper()
				redisIsOpen, grpcIsOpen := redis.do("SET k v") == "OK", conn.GetState() == connectivity.Ready
				if redisIsOpen != wantOpen || grpcIsOpen != wantOpen {
					t.Errorf("%s: the Redis connection works: %v, the gRPC connection: %v, want %v", when, redisIsOpen, grpcIsOpen, wantOpen)
				}
			}
		}
		lasting, ofSecond := connect(s.ca.User(t, "admin")), connect(second.User(t, "admin"))
		expiring := connect(s.ca.Issue(t, func(c *x509.Certificate) { c.Subject.CommonName, c.NotAfter = "admin", end }))

		const promised = 10*time.Second + time.Millisecond
		tlstest.Files(n.options.TLS).Write(t, files[0], s.ca)
		time.Sleep(promised)
		ofSecond("after the removal of its CA", false)
		expiring("before the expiry", true)
		time.Sleep(time.Until(end) + promised)
		expiring("after the expiry", false)
		time.Sleep(time.Minute)
		lasting("after the certificates of the nodes have expired", true)
	})
}

// TestReplacingTheCAEndsItsConnections takes the steps of docs/reference/security.md beside a client, and beside somebody
// who has a node's old certificate.
func TestReplacingTheCAEndsItsConnections(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s, next := newSecured(t, cl), tlstest.NewCA(t, "next")
		s.createCluster(3 /* nodes */, 3 /* replicas */, 2 /* groups */)
		var oldPairs, newPairs []tlstest.Pair
		for _, n := range cl.Nodes {
			oldPairs, newPairs = append(oldPairs, s.ca.Node(t, n.Host)), append(newPairs, next.Node(t, n.Host))
		}
		stolen := s.dial(s.nodes[0], s.withCerts(oldPairs[1]))
		succeed(v1.NewClusterClient(stolen).GetStatus(t.Context(), new(v1.GetStatusRequest)))(t)

		install := func(pairs []tlstest.Pair, cas ...*tlstest.CA) {
			for i, n := range s.nodes {
				tlstest.Files(n.options.TLS).Write(t, pairs[i], cas...)
			}
		}
		install(oldPairs, s.ca, next)
		time.Sleep(30 * time.Second)
		install(newPairs, s.ca, next)
		time.Sleep(30 * time.Second)
		if stolen.GetState() != connectivity.Ready {
			t.Fatal("a connection has ended while its CA is trusted")
		}
		config := s.withCerts(next.User(t, "admin"))
		config.RootCAs = next.Pool()
		redis := s.redis(s.nodes[0].Addresses().RESP, config)
		install(newPairs, next)
		// The nodes' own links have the old certificates too, and must be replaced unnoticed.
		for i := range 300 {
			began := time.Now()
			s.expect(redis, fmt.Sprintf("MSET a%d v b%d v", i, i), "OK")
			if took := time.Since(began); took > time.Second {
				t.Errorf("a write took %v", took)
			}
			time.Sleep(100 * time.Millisecond)
		}
		if stolen.GetState() == connectivity.Ready {
			t.Error("the connection with a node's certificate has outlived its CA")
		}
	})
}

func TestMetricsNameUsersOnlyToVisitorsOfThePage(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		n := s.nodes[0]
		s.expect(s.redis(n.Addresses().RESP, s.certOf("app")), "PING", "PONG")
		for _, enforced := range []bool{false, true} {
			s.change(enforce(enforced))
			for login, isVisitor := range map[string]bool{"": false, "viewer:wrong": false, "app:app-pw": false, "viewer:viewer-pw": true} {
				page := string(succeed(io.ReadAll(s.browse(n, s.withCerts(), "GET /metrics", login).Body))(t))
				hasNames, hasSums := strings.Contains(page, `"app"`), strings.Contains(page, `flotilla_user_commands_total{user="all users"}`)
				if want := isVisitor || !enforced; hasNames != want || hasSums == want {
					t.Errorf("%q, enforced %v: the metrics have names: %v, and sums: %v", login, enforced, hasNames, hasSums)
				}
			}
		}
	})
}

// serverCertOf returns a certificate that is valid for a server at the host, and has the given common name.
func (s *securedCluster) serverCertOf(name, host string) tlstest.Pair {
	return s.ca.NodeWith(s, func(c *x509.Certificate) { c.Subject.CommonName = name }, host)
}

// expectWrite checks whether a certificate may write a key that the user app may not.
func (s *securedCluster) expectWrite(who string, pair tlstest.Pair, want error) {
	s.Helper()
	if _, err := s.cl.ClientWithTLS(s.withCerts(pair)).Put(s.Context(), "other", nil); !errors.Is(err, want) {
		s.Errorf("%s writes with the error %v, want %v", who, err, want)
	}
}

func TestANewClusterWithTLSEnforcesRights(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.nodes = cl.createCluster(3)
		n := s.nodes[0]
		s.expectWrite("the caller of init", s.ca.User(t, "admin"), nil)
		s.expect(s.redis(n.Addresses().RESP, s.certOf("admin")), "SET k v", "OK")

		const advice = `flotilla user set "stranger"`
		if _, err := s.client(n, "stranger").Put(t.Context(), "k", nil); !errors.Is(err, client.ErrDenied) || !strings.Contains(err.Error(), advice) {
			t.Errorf("a certificate without a user writes with the error %v", err)
		}
		if got := s.redis(n.Addresses().RESP, s.certOf("stranger")).do("SET k v"); !strings.HasPrefix(got, "NOAUTH") || !strings.Contains(got, advice) {
			t.Errorf("a certificate without a user gets the reply %s", got)
		}
		if got := s.browse(n, s.withCerts(), "GET /", "").StatusCode; got != http.StatusUnauthorized {
			t.Errorf("the page has the status %d without a login", got)
		}

		s.change(deleteUser("admin"))
		s.expectWrite("a deleted user", s.ca.User(t, "admin"), client.ErrDenied)
		// The certificate of a node is the way back in.
		asNode := s.withCerts(s.ca.Node(t, hostOf(n)))
		s.expect(s.redis(n.Addresses().RESP, asNode), "SET k v", "OK")
		succeed(v1.NewAccessClient(s.dial(n, asNode)).ChangeAccess(t.Context(), confirmed(setUser("admin", "on ~* &* +@all"))))(t)
		s.expectWrite("a user that was created again", s.ca.User(t, "admin"), nil)
	})
}

func confirmed(r *v1.ChangeAccessRequest) *v1.ChangeAccessRequest {
	r.Confirm = true
	return r
}

func deleteUser(name string) *v1.ChangeAccessRequest {
	return &v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_DeleteUsers{DeleteUsers: &v1.DeleteUsers{Names: [][]byte{[]byte(name)}}}}
}

// The chart runs init with the certificate of the nodes.
func TestInitMakesNoUserForANode(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		first := s.add()
		request := &v1.InitRequest{Shards: 4, Replicas: 1, Groups: 1}
		for _, name := range []string{"node", "two words", "default"} {
			if _, err := v1.NewClusterClient(s.dial(first, s.certOf(name))).Init(t.Context(), request); status.Code(err) != codes.InvalidArgument {
				t.Errorf("init with the client certificate %q: %v", name, err)
			}
		}
		elsewhere := s.dial(first, s.withCerts(s.ca.Node(t, "app.svc")))
		if _, err := v1.NewClusterClient(elsewhere).Init(t.Context(), request); status.Code(err) != codes.InvalidArgument {
			t.Fatalf("init with the common name of the node and another host: %v", err)
		}
		asNode := s.dial(first, s.withCerts(s.ca.Node(t, hostOf(first))))
		succeed(v1.NewClusterClient(asNode).Init(t.Context(), request))(t)
		second := s.add()
		wait.For(t, "a second node joins", func() bool { return second.id() != 0 })
		if users := succeed(v1.NewAccessClient(asNode).GetUsers(t.Context(), new(v1.GetUsersRequest)))(t); !users.Enforced || len(users.Users) != 1 {
			t.Errorf("the users are %v, want only default, and enforced rights", users)
		}
	})
}

func TestAUsersCertificateIsNeverANodes(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		n := s.nodes[0]
		ofApp := s.serverCertOf("app", hostOf(n))
		s.expectWrite("a user with the host of a node", ofApp, client.ErrDenied)
		s.expectWrite("a server with the host of a node", s.serverCertOf("web", hostOf(n)), client.ErrDenied)
		if _, err := n.ctrl.ChangeAccess(t.Context(), setUser("node", "on")); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("a user takes the name of a node: %v", err)
		}

		s.change(deleteUser("app"))
		s.expectWrite("a deleted user with the host of a node", ofApp, client.ErrDenied)
		cl.adjust = func(i int, o *Options) {
			o.TLS = tlsFiles(t, s.ca, cl.Nodes[i].Host)
			tlstest.Files(o.TLS).Write(t, s.serverCertOf([]string{1: "app", 2: "viewer", 3: "n4"}[i], cl.Nodes[i].Host), s.ca)
		}
		for range 2 {
			refused := s.add()
			wait.For(t, "the node says why it is refused", func() bool {
				return strings.Contains(strings.Join(refused.ctrl.WaitingFor(), ""), "is or was the name of a user")
			})
		}
		s.add()
		wait.For(t, "a node with a new name joins", func() bool { return n.users.Table().IsNodeName("n4") })
	})
}

func TestNodesChangeTheNamesOfTheirCertificates(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(3 /* nodes */, 3 /* replicas */, 1 /* groups */)
		renew := func(n testNode, name string) (isInUse bool) {
			tlstest.Files(n.options.TLS).Write(t, s.serverCertOf(name, hostOf(n)), s.ca)
			time.Sleep(11 * time.Second)
			conn := succeed(cl.DialTLS(t.Context(), n.Addresses().RESP, s.certOf("admin")))(t)
			defer conn.Close()
			return conn.(*tls.Conn).ConnectionState().PeerCertificates[0].Subject.CommonName == name
		}
		expectAllServe := func() {
			t.Helper()
			for _, n := range s.nodes {
				s.expect(s.redis(n.Addresses().RESP, s.certOf("admin")), "SET k v", "OK")
			}
			cl.Settle()
		}
		if renew(s.nodes[0], "app") || !strings.Contains(strings.Join(s.nodes[0].security.Problems(), ""), "name of a user") {
			t.Errorf("a node does not refuse a certificate with the name of a user: %q", s.nodes[0].security.Problems())
		}
		// These are more names than a node keeps.
		for round := range 6 {
			for i, n := range s.nodes {
				if name := fmt.Sprint("n", i, "-", round); !renew(n, name) {
					t.Fatalf("the certificate %s is not in use: %q", name, n.security.Problems())
				}
			}
			expectAllServe()
		}

		// No majority is left with which the nodes could register their names.
		for i := range s.nodes {
			cl.Kill(i)
		}
		cl.adjust = func(i int, o *Options) {
			o.TLS = tlsFiles(t, s.ca, cl.Nodes[i].Host)
			tlstest.Files(o.TLS).Write(t, s.serverCertOf(fmt.Sprint("restarted-", i), cl.Nodes[i].Host), s.ca)
		}
		for i := range s.nodes {
			s.restart(i)
		}
		cl.Settle()
		expectAllServe()
		s.expectWrite("the previous certificate of a node", s.serverCertOf("n0-5", hostOf(s.nodes[0])), client.ErrDenied)
	})
}

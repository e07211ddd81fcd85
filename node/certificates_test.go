package node

import (
	"crypto/x509"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/connectivity"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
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

package node

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// These constants list who may make a call if rights are enforced, besides nodes. Each word
// is a kind of certificate; see securedCluster.configsByKind.
const (
	everybody   = "server client-with-host no-user default off app viewer operator backup admin"
	viewers     = "viewer operator backup admin"
	operators   = "operator admin"
	backupUsers = "backup admin"
	admins      = "admin"
	joiners     = "server"
	onlyNodes   = ""
)

// strangers are the kinds of certificates that may do everything until rights are enforced.
const strangers = "server client-with-host no-user default"

func hasWord(kinds, kind string) bool { return slices.Contains(strings.Fields(kinds), kind) }

// rpc is a call, and who may make it.
type rpc struct {
	// method omits the package name flotilla.v1.
	method string
	// A nil request stands for an empty one.
	request proto.Message
	allowed string
}

// unregisteredHost appears only in certificates and invalid requests. Nothing connects to
// it.
const unregisteredHost = "127.0.0.19"

// rpcs has every method of the gRPC port. It repeats the table of package guard on purpose. None of the requests
// changes anything.
func rpcs(n testNode) []rpc {
	m := n.ctrl.Maps().Current()
	get := func(key string) *v1.Request {
		shard, assignment := m.Owner([]byte(key))
		return &v1.Request{Shard: uint64(shard), Group: uint64(assignment.Group), Ops: []*v1.Op{{Op: &v1.Op_Get{Get: &v1.Get{Key: []byte(key)}}}}}
	}
	watch := func(key string) *v1.WatchRequest {
		return &v1.WatchRequest{Group: get(key).Group, Key: []byte(key), Shards: []*v1.WatchFrom{{Shard: get(key).Shard, Start: v1.WatchFrom_NOW}}}
	}
	return []rpc{
		{"grpc.health.v1.Health/Check", nil, everybody},
		{"grpc.health.v1.Health/List", nil, everybody},
		{"grpc.health.v1.Health/Watch", nil, everybody},
		{"grpc.reflection.v1.ServerReflection/ServerReflectionInfo", nil, everybody},
		{"grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", nil, everybody},

		{"KV/Do", get("app:1"), "app admin"},
		{"KV/Do", get("other"), admins},
		{"KV/Batch", &v1.BatchRequest{Requests: []*v1.Request{get("app:1")}}, "app admin"},
		{"KV/Batch", &v1.BatchRequest{Requests: []*v1.Request{get("other")}}, admins},
		{"KV/Watch", watch("app:1"), "app admin"},
		{"KV/Watch", watch("other"), admins},
		{"Channels/Subscribe", &v1.SubscribeRequest{Channels: [][]byte{[]byte("other")}}, admins},

		{"Tunnels/Identify", nil, everybody},
		{"Tunnels/Open", nil, everybody},
		{"Cluster/GetMap", nil, everybody},
		{"Cluster/GetMap", &v1.GetMapRequest{Linearizable: true}, everybody},
		{"Cluster/WatchMap", nil, everybody},
		{"Cluster/WatchMap", &v1.WatchMapRequest{Origin: true}, everybody},
		{"Cluster/WatchMap", &v1.WatchMapRequest{Users: true}, onlyNodes},
		{"Leaders/WatchLeaders", nil, everybody},
		{"Cluster/GetStatus", nil, viewers},
		{"Cluster/GetNodeReport", nil, viewers},
		{"Clients/SampleClients", nil, viewers},
		{"Cluster/GetConfig", nil, viewers},
		{"Cluster/ListEvents", nil, viewers},
		{"Cluster/ListMoves", nil, viewers},
		{"Cluster/Explain", &v1.ExplainRequest{What: &v1.ExplainRequest_Group{Group: 1}}, viewers},
		{"Cluster/Init", nil, operators},
		{"Cluster/MoveShard", nil, operators},
		{"Cluster/CancelMove", nil, operators},
		{"Cluster/ChangeCluster", nil, operators},
		{"Cluster/ChangeCluster", &v1.ChangeClusterRequest{DryRun: true, Change: &v1.ChangeClusterRequest_AddGroups{AddGroups: 1}}, viewers},
		{"Cluster/Execute", nil, operators},
		{"Cluster/Execute", &v1.ExecuteRequest{OperationId: 1}, onlyNodes},
		{"Cluster/ReplicaState", nil, onlyNodes},
		// Nodes may not make this call once rights are enforced; see TestEveryRPC.
		{"Cluster/Register", &v1.RegisterRequest{Addr: unregisteredHost + ":1"}, joiners},
		{"Cluster/Register", &v1.RegisterRequest{Addr: n.Addresses().GRPC}, onlyNodes},
		{"Founding/MayFound", nil, joiners},
		{"Copies/ListCopies", nil, viewers},
		{"Usage/GetUsage", nil, viewers},
		{"Usage/SampleUsage", nil, onlyNodes},
		{"Holds/GetHolds", nil, viewers},
		{"Holds/PauseMoves", &v1.PauseMovesRequest{ForMs: -1}, operators},
		{"Holds/ResumeMoves", nil, operators},
		{"Holds/CancelAllMoves", &v1.CancelAllMovesRequest{ForMs: -1}, operators},
		{"Settings/GetSettings", nil, viewers},
		{"Settings/SetSetting", &v1.SetSettingRequest{Name: "balancing", Value: "on"}, operators},
		{"Diagnostics/GetDiagnostic", &v1.GetDiagnosticRequest{Name: "log.txt"}, operators},
		{"Verifier/CheckFiles", nil, operators},
		{"Verifier/CompareGroup", nil, operators},
		{"Verifier/CompareRange", nil, onlyNodes},
		{"Verifier/RecordChecks", nil, onlyNodes},
		{"Clears/RecordClears", nil, onlyNodes},
		{"Upgrades/Upgrade", nil, viewers},
		{"Upgrades/Upgrade", &v1.UpgradeRequest{Finish: true}, operators},
		{"Upgrades/PrepareLevel", nil, onlyNodes},

		{"Access/GetUsers", nil, admins},
		{"Access/GetAccessRecord", &v1.GetAccessRecordRequest{Clients: true}, admins},
		{"Access/ChangeAccess", setUser("app", ""), admins},
		{"Access/ChangeAccess", &v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_DeleteUsers{DeleteUsers: new(v1.DeleteUsers)}}, admins},
		{"Access/ChangeAccess", enforce(m.Access.Enforced), admins},

		{"Backup/ReadState", nil, backupUsers},
		{"Backup/ReadLog", nil, backupUsers},
		{"Backup/Mark", nil, backupUsers},
		{"Backup/KeepLog", nil, backupUsers},
		{"BackupLocations/RememberLocation", nil, backupUsers},
		{"BackupLocations/FindLocation", nil, backupUsers},
		{"Closures/Describe", nil, backupUsers},
		{"Backup/Sum", nil, backupUsers},
		{"Backup/ListKeys", nil, backupUsers},
		{"Backup/Close", nil, admins},
		{"Backup/Load", nil, admins},
		{"LiveRestore/FindKeys", nil, backupUsers},
		{"LiveRestore/InsertKeys", nil, admins},

		{"Migration/Pull", nil, onlyNodes},
		{"Migration/ServeShard", nil, operators},
		{"RaftTransport/Messages", nil, onlyNodes},
		{"RaftTransport/Liveness", nil, onlyNodes},
		{"Bulk/Snapshot", nil, onlyNodes},
		{"Checkpoints/Take", nil, onlyNodes},
		{"Checkpoints/Read", nil, onlyNodes},
		{"Checkpoints/Release", nil, onlyNodes},
		{"Relay/Connect", nil, onlyNodes},
		{"PubSub/Publish", nil, onlyNodes},
		{"PubSub/GetSubscriptions", nil, onlyNodes},
		{"PubSub/GetScript", nil, onlyNodes},
		{"Cursors/GetCursor", nil, onlyNodes},
	}
}

func (r rpc) fullMethod() string {
	if strings.HasPrefix(r.method, "grpc.") {
		return "/" + r.method
	}
	return "/flotilla.v1." + r.method
}

// call sends the request, and returns the first response in encoded form.
func (r rpc) call(ctx context.Context, conn *grpc.ClientConn) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, r.fullMethod())
	if err != nil {
		return nil, err
	}
	request, response := r.request, new(emptypb.Empty)
	if request == nil {
		request = new(emptypb.Empty)
	}
	// If this fails, RecvMsg returns the reason.
	stream.SendMsg(request)
	if r.method != "KV/Batch" {
		stream.CloseSend()
	}
	err = stream.RecvMsg(response)
	return response.ProtoReflect().GetUnknown(), err
}

// callAll makes every call. allowed says which calls must be accepted. isNode says whether
// the caller has the rights of a node.
func (s *securedCluster) callAll(n testNode, caller string, conn *grpc.ClientConn, isNode bool, allowed func(rpc) bool) {
	s.Helper()
	hash := []byte(access.Hash([]byte("admin-pw")).String())
	for _, r := range rpcs(n) {
		response, err := r.call(s.Context(), conn)
		isCallRefused := status.Code(err) == codes.PermissionDenied && strings.HasPrefix(status.Convert(err).Message(), "NOPERM ")
		isRequestRefused := strings.HasPrefix(r.method, "KV/") && bytes.Contains(response, []byte("NOPERM "))
		isRefused := isCallRefused || isRequestRefused
		if code := status.Code(err); isRefused == allowed(r) || code == codes.DeadlineExceeded || code == codes.Unimplemented {
			s.Errorf("%s calls %s {%v}: refused is %v (%v), want %v", caller, r.method, r.request, isRefused, err, !allowed(r))
		}
		watch, _ := r.request.(*v1.WatchMapRequest)
		nodeWatchesUsers := isNode && watch.GetUsers()
		if want := !isRefused && (r.method == "Access/GetUsers" || nodeWatchesUsers); bytes.Contains(response, hash) != want || bytes.Contains(response, []byte("-pw")) {
			s.Errorf("%s calls %s {%v}: want the hash of a password: %v, and no password; got %q", caller, r.method, r.request, want, response)
		}
	}
}

// configsByKind returns a client configuration for each kind of certificate that the cluster's CA
// has signed. A user's certificate is listed under the user's name.
func (s *securedCluster) configsByKind(n testNode) map[string]*tls.Config {
	all := map[string]*tls.Config{
		"node":             s.withCerts(s.ca.Node(s, hostOf(n))),
		"server":           s.withCerts(s.ca.Node(s, unregisteredHost)),
		"client-with-host": s.withCerts(s.ca.Issue(s, func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP(hostOf(n))} })),
		"no-user":          s.certOf("no-user"),
		"default":          s.certOf("default"),
	}
	for name := range usualUsers {
		all[name] = s.certOf(name)
	}
	return all
}

// outsiders returns clients without a certificate of the cluster's CA.
func (s *securedCluster) outsiders(n testNode) map[string]*tls.Config {
	other := tlstest.NewCA(s, "other")
	return map[string]*tls.Config{"none": s.withCerts(), "foreign admin": s.withCerts(other.User(s, "admin")), "foreign node": s.withCerts(other.Node(s, hostOf(n)))}
}

// TestEveryRPC calls each method with each kind of certificate and with none, before and after rights are enforced.
func TestEveryRPC(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		n := s.nodes[0]
		for service, info := range n.servers.grpc.GetServiceInfo() {
			for _, method := range info.Methods {
				if name := "/" + service + "/" + method.Name; !slices.ContainsFunc(rpcs(n), func(r rpc) bool { return r.fullMethod() == name }) {
					t.Errorf("%s is missing in the table of this test: who may call it?", name)
				}
			}
		}
		outsiders := s.outsiders(n)
		outsiders["plain text"] = nil
		for _, enforced := range []bool{false, true} {
			s.change(enforce(enforced))
			for kind, config := range s.configsByKind(n) {
				passesAsNode := !enforced && hasWord(strangers, kind)
				isNode := kind == "node" || passesAsNode
				// With TLS, claiming to be a node gives no rights.
				conn := s.dial(n, config, grpc.WithUserAgent(wire.NodeAgent))
				s.callAll(n, fmt.Sprintf("%s (enforced: %v)", kind, enforced), conn, isNode, func(r rpc) bool {
					if register, ok := r.request.(*v1.RegisterRequest); ok && enforced && isNode {
						return register.Addr == n.Addresses().GRPC
					}
					return isNode || hasWord(r.allowed, kind)
				})
			}
			for kind, config := range outsiders {
				conn := s.dial(n, config)
				for _, r := range rpcs(n) {
					if response, err := r.call(t.Context(), conn); status.Code(err) != codes.Unavailable || len(response) > 0 {
						t.Errorf("%s calls %s: %v, want no connection", kind, r.method, err)
					}
				}
			}
		}
	})
}

// TestEveryRPCWithoutTLS checks that every caller is the user "default", unless it claims to
// be a node.
func TestEveryRPCWithoutTLS(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.adjust = func(o *Options) { o.TLS = tlsfiles.Paths{} }
		cl.TLS = nil
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		n, allowAll := s.nodes[0], func(rpc) bool { return true }
		caller, node := s.dial(n, nil), s.dial(n, nil, grpc.WithUserAgent(wire.NodeAgent))
		s.callAll(n, "default", caller, true /* isNode */, allowAll)
		if _, err := v1.NewAccessClient(caller).ChangeAccess(t.Context(), enforce(true)); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("enforcing rights without TLS: got %v, want FailedPrecondition", err)
		}
		for name, rules := range usualUsers {
			s.change(setUser("default", "reset nopass "+rules))
			s.callAll(n, "default with the rules of "+name, caller, name == "admin", func(r rpc) bool { return name == "admin" || hasWord(r.allowed, name) })
			s.callAll(n, "a node", node, true /* isNode */, allowAll)
		}
		for _, rules := range []string{">admin-pw", "resetpass"} {
			s.change(setUser("default", "reset on ~* &* +@all "+rules))
			s.callAll(n, "default without its password", caller, false /* isNode */, func(r rpc) bool {
				return hasWord(r.allowed, "operator") && r.method != "Usage/GetUsage"
			})
			s.callAll(n, "a node", node, true /* isNode */, allowAll)
		}
	})
}

// createWithFinder makes a cluster of one node, and returns the addresses of its Redis port and its finder port.
func (s *securedCluster) createWithFinder(password string) (n testNode, addrs []string) {
	s.adjust = func(o *Options) { o.RespPassword = password }
	s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
	return s.nodes[0], []string{s.cl.RESP(0), s.cl.FinderAddr(0)}
}

// redisRights are the replies to GET app:1 and GET other for each user.
var redisRights = map[string][2]string{
	"off": {"NOAUTH", "NOAUTH"}, "app": {"(nil)", "NOPERM"}, "viewer": {"NOPERM", "NOPERM"}, "operator": {"NOPERM", "NOPERM"},
	"backup": {"NOPERM", "NOPERM"}, "admin": {"(nil)", "(nil)"},
}

// expectLogins logs in as each user, with a wrong password and with the right one.
func (s *securedCluster) expectLogins(addr string, config *tls.Config) {
	s.Helper()
	for name, want := range redisRights {
		conn := s.redis(addr, config)
		s.expect(conn, "AUTH "+name+" wrong", "WRONGPASS")
		if name == "off" {
			s.expect(conn, "AUTH off off-pw", "WRONGPASS")
		} else {
			s.expect(conn, "AUTH "+name+" "+name+"-pw", "OK", "GET app:1", want[0], "GET other", want[1])
		}
	}
}

// TestRedisPortsWithCertificates checks that the Redis port and the finder port require a
// certificate if --resp-password-file is not set.
func TestRedisPortsWithCertificates(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		n, addrs := s.createWithFinder("")
		for _, enforced := range []bool{false, true} {
			s.change(enforce(enforced))
			for _, addr := range addrs {
				for kind, config := range s.configsByKind(n) {
					want, isUser := redisRights[kind]
					if !isUser && enforced && kind != "node" && kind != "server" {
						want = redisRights["off"]
					} else if !isUser {
						want = redisRights["admin"]
					}
					t.Logf("%s, enforced %v", kind, enforced)
					s.expect(s.redis(addr, config), "GET app:1", want[0], "GET other", want[1])
				}
				for _, config := range s.outsiders(n) {
					s.expect(s.redis(addr, config), "AUTH admin admin-pw", replyClosed)
				}
				s.expectLogins(addr, s.certOf("no-user"))
				if enforced {
					s.expect(s.redis(addr, s.certOf("no-user")), "AUTH default anything", "WRONGPASS")
				}
			}
		}
	})
}

// TestRedisPortsWithAPassword checks that the ports ignore certificates if
// --resp-password-file is set.
func TestRedisPortsWithAPassword(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		n, addrs := s.createWithFinder("secret")
		for _, enforced := range []bool{false, true} {
			s.change(enforce(enforced))
			for _, addr := range addrs {
				for _, configs := range []map[string]*tls.Config{s.configsByKind(n), s.outsiders(n)} {
					for _, config := range configs {
						s.expect(s.redis(addr, config), "GET app:1", "NOAUTH", "AUTH wrong", "WRONGPASS", "AUTH secret", "OK", "ACL WHOAMI", "default")
					}
				}
				s.expectLogins(addr, s.withCerts())
			}
		}
	})
}

// TestEveryHTTPPath checks that the HTTP port accepts only passwords, and that metrics and
// health checks need none.
func TestEveryHTTPPath(t *testing.T) {
	public := []string{"GET /metrics", "GET /healthz", "HEAD /healthz", "OPTIONS /healthz", "GET /readyz", "OPTIONS /readyz", "OPTIONS /"}
	page := []string{"GET /", "GET /console/page.js", "GET /console/live", "GET /console/why?shard=1", "GET /unknown", "POST /metrics"}
	profiles := []string{"GET /debug/pprof/", "GET /debug/pprof/symbol", "GET /debug/pprof/heap", "GET /console/../debug/pprof/", "GET /%64ebug/pprof/"}
	const notRefused = 0
	for _, password := range []string{"", "secret"} {
		t.Run("password="+password, func(t *testing.T) {
			inWorld(t, func(t *testing.T, cl *world) {
				s := newSecured(t, cl)
				s.adjust = func(o *Options) { o.HTTPPassword, o.Pprof = password, true }
				s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
				n := s.nodes[0]
				expect := func(config *tls.Config, login string, requests []string, want int) {
					t.Helper()
					for _, request := range requests {
						response := s.browse(n, config, request, login)
						response.Body.Close()
						got := response.StatusCode
						if got != http.StatusUnauthorized && got != http.StatusForbidden {
							got = notRefused
						}
						if got != want {
							t.Errorf("%s as %q, enforced %v: %s, want %d", request, login, n.users.Table().Enforced, response.Status, want)
						}
					}
				}
				for _, enforced := range []bool{false, true} {
					s.change(enforce(enforced))
					// Each login has two expected statuses: for the page and for profiles.
					logins := map[string][2]int{
						"": {401, 401}, "x:secret": {401, 401}, "default:": {401, 401}, "admin:wrong": {401, 401}, "off:off-pw": {401, 401}, "app:app-pw": {403, 403},
						"viewer:viewer-pw": {notRefused, 403}, "operator:operator-pw": {notRefused, 403}, "backup:backup-pw": {notRefused, notRefused}, "admin:admin-pw": {notRefused, notRefused},
					}
					for login, want := range logins {
						isOpen := password == "" && !enforced
						if isOpen || login == "x:"+password {
							want = [2]int{}
							logins[login] = [2]int{}
						}
						expect(s.withCerts(), login, page, want[0])
						expect(s.withCerts(), login, profiles, want[1])
					}
					expect(s.withCerts(), "", public, notRefused)
					for _, configs := range []map[string]*tls.Config{s.configsByKind(n), s.outsiders(n)} {
						for _, config := range configs {
							expect(config, "", page[:1], logins[""][0])
						}
					}
				}
			})
		})
	}
}

// TestNamesOfKeysInTheStatus checks that only users who may read all keys see the names of
// hot keys, and the keys of slow requests.
func TestNamesOfKeysInTheStatus(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		s.change(enforce(true))
		n := s.nodes[0]
		n.servers.calls.Slow.Add(&v1.SlowRequest{Door: "grpc", Command: "slow-command", Key: []byte("app:slow")})
		app := s.redis(n.Addresses().RESP, s.certOf("app"))
		// This goroutine runs until the test closes the connection.
		go func() {
			for app.do("GET app:hot") == "(nil)" {
				time.Sleep(5 * time.Millisecond)
			}
		}()
		conns := map[string]*grpc.ClientConn{"admin": s.dial(n, s.certOf("admin")), "viewer": s.dial(n, s.certOf("viewer"))}
		for _, r := range []rpc{
			{method: "Cluster/GetStatus", request: &v1.GetStatusRequest{Loads: true, Slow: true}},
			{method: "Cluster/GetNodeReport", request: &v1.GetNodeReportRequest{HotKeys: true, Slow: true}},
		} {
			wait.For(t, "the admin sees the names", func() bool {
				viewerResponse, _ := r.call(t.Context(), conns["viewer"])
				if bytes.Contains(viewerResponse, []byte("app:")) {
					t.Fatalf("%s for the viewer has key names: %q", r.method, viewerResponse)
				}
				adminResponse, _ := r.call(t.Context(), conns["admin"])
				return bytes.Contains(viewerResponse, []byte("slow-command")) && bytes.Contains(adminResponse, []byte("app:hot")) && bytes.Contains(adminResponse, []byte("app:slow"))
			})
		}
		for _, name := range []string{"admin", "viewer"} {
			events := bufio.NewScanner(s.browse(n, s.withCerts(), "GET /console/live", name+":"+name+"-pw").Body)
			events.Buffer(nil, 1<<24)
			// Wait for an event that lists a hot key.
			for events.Scan() && !strings.Contains(events.Text(), `"share":`) {
			}
			if text := events.Text(); text == "" || strings.Contains(text, "app:hot") != (name == "admin") {
				t.Errorf("the page of %s gets %s", name, text)
			}
		}
	})
}

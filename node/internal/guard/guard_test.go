package guard

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These tests use no network, and their certificates are not signed. The tests of package
// node call every method at real ports.

// world is a guard with a fake cluster. It implements Cluster.
type world struct {
	*Guard
	t          *testing.T
	shardMap   shardmap.Map
	movedAddrs []string
	// changes counts the changes that have reached the controller.
	changes int
}

var errNoMap = status.Error(codes.Unavailable, "no map")

// newWorld returns a guard without a map.
func newWorld(t *testing.T, hasTLS bool) *world {
	w := &world{t: t, shardMap: shardmap.Map{ClusterID: "c", Nodes: []shardmap.Node{{ID: 1, Name: "n1", Addr: "n1.test:7000"}}}}
	w.Guard = New(Options{Users: access.NewUsers(), HasTLS: hasTLS, Name: "n1", Self: func() raft.NodeID { return 1 },
		Cluster: w, MovedAddresses: func(*shardmap.Map) []string { return w.movedAddrs }})
	return w
}

// newWorldWithUsers returns a guard with TLS and the usual users.
func newWorldWithUsers(t *testing.T, enforced bool) *world {
	w := newWorld(t, true /* hasTLS */)
	w.shardMap.Access.Enforced = enforced
	w.setUser("admin", "on >admin-pw ~* &* +@all")
	w.setUser("off", "off >off-pw ~* &* +@all")
	w.setUser("app", "on >app-pw ~app:* +get")
	w.setUser("viewer", "on >viewer-pw +flotilla|status")
	return w
}

func (w *world) GetMap(context.Context, *v1.GetMapRequest) (*v1.ShardMap, error) {
	if w.options.Users.Map() == nil {
		return nil, errNoMap
	}
	return new(v1.ShardMap), nil
}

func (w *world) UsersRevision(context.Context, *v1.GetUsersRequest) (*v1.Users, error) {
	return new(v1.Users), nil
}

func (w *world) ChangeAccess(context.Context, *v1.ChangeAccessRequest) (*v1.ChangeAccessResponse, error) {
	w.changes++
	return new(v1.ChangeAccessResponse), nil
}

func (w *world) CheckOpened() error { return nil }

func (w *world) Conns(raft.NodeID) []grpc.ClientConnInterface { return nil }

// publish makes w.shardMap the latest map.
func (w *world) publish() {
	w.shardMap.Revision++
	w.shardMap.Access.Revision++
	m := w.shardMap
	w.options.Users.Follow(&m)
}

// setUser replaces the rules of a user.
func (w *world) setUser(name, rules string) {
	w.t.Helper()
	stored, err := access.Edit(name, "", strings.Fields(rules))
	if err != nil {
		w.t.Fatal(err)
	}
	// If two users have the same name, the later one wins.
	w.shardMap.Access.Users = append(w.shardMap.Access.Users, shardmap.User{Name: name, Rules: stored, Revision: w.shardMap.Revision + 1})
	w.publish()
}

func userCert(name string) *x509.Certificate {
	return &x509.Certificate{Subject: pkix.Name{CommonName: name}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
}

// certificateFor returns a certificate that names a host.
func certificateFor(name, host string, usage ...x509.ExtKeyUsage) *x509.Certificate {
	return &x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: []string{host}, ExtKeyUsage: usage}
}

func serverCert(host string) *x509.Certificate {
	return certificateFor(host, host, x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth)
}

var (
	clientAddr  = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 5000}
	nodeHeaders = []string{"user-agent", wire.NodeAgent}
)

// callFrom returns the context of a call. certificate may be nil.
func callFrom(certificate *x509.Certificate, headers ...string) context.Context {
	p := &peer.Peer{Addr: clientAddr}
	if certificate != nil {
		p.AuthInfo = credentials.TLSInfo{State: tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{certificate}}}}
	}
	return metadata.NewIncomingContext(peer.NewContext(context.Background(), p), metadata.Pairs(headers...))
}

func (w *world) call(ctx context.Context, method string, request any) error {
	_, err := w.unary(ctx, request, &grpc.UnaryServerInfo{FullMethod: method}, func(context.Context, any) (any, error) { return nil, nil })
	return err
}

// allows reports whether a call passes.
func (w *world) allows(ctx context.Context, method string, request any) bool {
	w.t.Helper()
	err := w.call(ctx, method, request)
	if s := status.Convert(err); err != nil && (s.Code() != codes.PermissionDenied || !strings.HasPrefix(s.Message(), "NOPERM ")) {
		w.t.Errorf("%s: got %v, want a refusal", method, err)
	}
	return err == nil
}

// allowedCalls lists which of three sample calls a caller may make: "join" is a call of a joining node, "node" is
// only for nodes, and "status" reads the status.
func (w *world) allowedCalls(ctx context.Context) string {
	var allowed []string
	for _, call := range [][2]string{{"join", v1.Founding_MayFound_FullMethodName}, {"node", v1.Migration_Pull_FullMethodName}, {"status", v1.Cluster_GetStatus_FullMethodName}} {
		if w.allows(ctx, call[1], nil) {
			allowed = append(allowed, call[0])
		}
	}
	return strings.Join(allowed, " ")
}

const allCalls = "join node status"

func TestCallsAllowedForEachKindOfCaller(t *testing.T) {
	for _, test := range []struct {
		caller string
		ctx    context.Context
		// beforeEnforcing and afterEnforcing are the allowed calls before and after rights are enforced.
		beforeEnforcing, afterEnforcing string
	}{
		{"a node", callFrom(serverCert("n1.test")), allCalls, allCalls},
		{"a node whose certificate is for any use", callFrom(certificateFor("x", "n1.test", x509.ExtKeyUsageAny)), allCalls, allCalls},
		{"a node whose certificate names no use", callFrom(certificateFor("x", "n1.test")), allCalls, allCalls},
		{"a node with the name of a user", callFrom(certificateFor("off", "n1.test")), allCalls, allCalls},
		{"a node that has moved", callFrom(serverCert("moved.test")), allCalls, allCalls},
		{"another server", callFrom(serverCert("n9.test"), nodeHeaders...), allCalls, "join"},
		{"a server with the name of a user", callFrom(certificateFor("viewer", "n9.test")), "status", "status"},
		{"a client that names the host of a node", callFrom(certificateFor("x", "n1.test", x509.ExtKeyUsageClientAuth), nodeHeaders...), allCalls, ""},
		{"a certificate without hosts and uses", callFrom(&x509.Certificate{Subject: pkix.Name{CommonName: "n1.test"}}), allCalls, ""},
		{"a certificate without a user", callFrom(userCert("x")), allCalls, ""},
		{"a certificate called default", callFrom(userCert("default")), allCalls, ""},
		{"a user that is off", callFrom(userCert("off")), "", ""},
		{"an application", callFrom(userCert("app"), nodeHeaders...), "", ""},
		{"a viewer", callFrom(userCert("viewer")), "status", "status"},
		{"an administrator", callFrom(userCert("admin")), "status", "status"},
	} {
		for enforced, want := range map[bool]string{false: test.beforeEnforcing, true: test.afterEnforcing} {
			w := newWorldWithUsers(t, enforced)
			w.movedAddrs = []string{"moved.test:7000"}
			if got := w.allowedCalls(test.ctx); got != want {
				t.Errorf("%s, enforced %v: may make the calls %q, want %q", test.caller, enforced, got, want)
			}
		}
	}
	w := newWorldWithUsers(t, true /* enforced */)
	w.setUser("default", "-@all +flotilla|status")
	if got := w.allowedCalls(callFrom(userCert("default"))); got != "status" {
		t.Errorf("a certificate called default, after default got rules: may make the calls %q", got)
	}
	if got := w.allowedCalls(callFrom(nil, nodeHeaders...)); got != "status" {
		t.Errorf("a caller without a certificate that says that it is a node: may make the calls %q", got)
	}
	if u := w.newCaller(callFrom(userCert("off")), "").User(); u.Unrestricted() || u.ReadsAll() {
		t.Error("a user that is off keeps its rules")
	}
}

func TestWithoutTLS(t *testing.T) {
	w := newWorld(t, false /* hasTLS */)
	// Each step has the rules of the user "default", and the calls that it may then make.
	for _, step := range [][2]string{{"", allCalls}, {"-@all +flotilla|status", "status"}, {"off", ""}} {
		w.setUser("default", step[0])
		if got := w.allowedCalls(callFrom(nil)); got != step[1] {
			t.Errorf("default with %q may make the calls %q, want %q", step[0], got, step[1])
		}
		if got := w.allowedCalls(callFrom(nil, nodeHeaders...)); got != allCalls {
			t.Errorf("default has %q: a node may make the calls %q", step[0], got)
		}
	}
}

func TestUnknownMethodsAreRefused(t *testing.T) {
	w := newWorldWithUsers(t, false /* enforced */)
	for _, certificate := range []*x509.Certificate{serverCert("n1.test"), userCert("x"), userCert("admin")} {
		if w.allows(callFrom(certificate), "/flotilla.v1.Cluster/Unknown", nil) {
			t.Errorf("%s may call a method that the table does not have", certificate.Subject)
		}
	}
}

func TestRequiredRightsDependOnTheRequest(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	w.setUser("operator", "on +flotilla|change")
	w.setUser("creator", "on +acl|setuser")
	deletion := &v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_DeleteUsers{DeleteUsers: new(v1.DeleteUsers)}}
	for _, test := range []struct {
		user, method     string
		allowed, refused any
	}{
		{"admin", v1.Cluster_WatchMap_FullMethodName, &v1.WatchMapRequest{}, &v1.WatchMapRequest{Users: true}},
		{"admin", v1.Cluster_GetNodeReport_FullMethodName, &v1.GetNodeReportRequest{}, &v1.GetNodeReportRequest{CampaignsLast: new(false)}},
		{"admin", v1.Cluster_GetNodeReport_FullMethodName, &v1.GetNodeReportRequest{}, &v1.GetNodeReportRequest{IdleGoals: new(v1.IdleGoals)}},
		{"operator", v1.Cluster_Execute_FullMethodName, &v1.ExecuteRequest{}, &v1.ExecuteRequest{OperationId: 1}},
		{"viewer", v1.Cluster_ChangeCluster_FullMethodName, &v1.ChangeClusterRequest{DryRun: true}, &v1.ChangeClusterRequest{}},
		{"viewer", v1.Upgrades_Upgrade_FullMethodName, &v1.UpgradeRequest{}, &v1.UpgradeRequest{Finish: true}},
		{"creator", v1.Access_ChangeAccess_FullMethodName, &v1.ChangeAccessRequest{}, deletion},
	} {
		if ctx := callFrom(userCert(test.user)); !w.allows(ctx, test.method, test.allowed) || w.allows(ctx, test.method, test.refused) {
			t.Errorf("%s at %s: want {%v} allowed and {%v} refused", test.user, test.method, test.allowed, test.refused)
		}
	}
	if w.allows(callFrom(userCert("viewer")), v1.Cluster_Execute_FullMethodName, new(v1.ExecuteRequest)) {
		t.Error("a viewer may transfer leadership")
	}
}

func TestRightsToRegisterAHost(t *testing.T) {
	forwardedHeaders := []string{access.NameHeader, ""}
	for _, test := range []struct {
		caller                          string
		ctx                             context.Context
		addr                            string
		beforeEnforcing, afterEnforcing bool // These say whether the caller may register addr.
	}{
		{"a new node", callFrom(serverCert("n2.test")), "n2.test:7000", true, true},
		{"a new node", callFrom(serverCert("n2.test")), "n3.test:7000", true, false},
		{"a new node", callFrom(serverCert("n2.test")), "n2.test", true, false},
		{"a new node that names an author", callFrom(serverCert("n2.test"), forwardedHeaders...), "n3.test:7000", true, false},
		{"a node", callFrom(serverCert("n1.test")), "n1.test:7100", true, true},
		{"a node", callFrom(serverCert("n1.test")), "n3.test:7000", true, false},
		{"a node that passes the call on", callFrom(serverCert("n1.test"), forwardedHeaders...), "n3.test:7000", true, true},
		{"a client", callFrom(certificateFor("x", "n2.test", x509.ExtKeyUsageClientAuth)), "n2.test:7000", true, false},
		{"a user", callFrom(certificateFor("admin", "n2.test")), "n2.test:7000", false, false},
	} {
		for enforced, want := range map[bool]bool{false: test.beforeEnforcing, true: test.afterEnforcing} {
			if got := newWorldWithUsers(t, enforced).allows(test.ctx, v1.Cluster_Register_FullMethodName, &v1.RegisterRequest{Addr: test.addr}); got != want {
				t.Errorf("%s registers %s, enforced %v: allowed %v, want %v", test.caller, test.addr, enforced, got, want)
			}
		}
	}
}

func TestOnlyNodesNameAnAuthor(t *testing.T) {
	w := newWorldWithUsers(t, false /* enforced */)
	for certificate, want := range map[*x509.Certificate]string{serverCert("n1.test"): "other", serverCert("n2.test"): "n2.test", userCert("admin"): "admin", userCert("x"): "x"} {
		if got := w.newCaller(callFrom(certificate, access.NameHeader, "other", "user-agent", wire.NodeAgent), "").Name(); got != want {
			t.Errorf("a request of %s has the author %q, want %q", certificate.Subject, got, want)
		}
	}
}

// A node without a map must not forward calls. It would admit any caller, and forward the
// call with a node's rights once it has joined.
func TestANodeWithoutAMapPassesNothingOn(t *testing.T) {
	w := newWorld(t, true /* hasTLS */)
	for method, want := range map[string]error{
		v1.Access_ChangeAccess_FullMethodName: errNoMap, v1.Cluster_MoveShard_FullMethodName: errNoMap, v1.Cluster_ListEvents_FullMethodName: errNoMap,
		v1.Cluster_Register_FullMethodName: errNoMap,
		v1.Cluster_Init_FullMethodName:     nil, v1.Cluster_GetNodeReport_FullMethodName: nil, v1.Founding_MayFound_FullMethodName: nil,
	} {
		if err := w.call(callFrom(userCert("x")), method, nil); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", method, err, want)
		}
	}
	if _, err := w.Guard.ChangeAccess(t.Context(), new(v1.ChangeAccessRequest)); err == nil || w.changes > 0 {
		t.Errorf("a change from the Redis port is passed on (%v)", err)
	}
	if _, err := w.GetUsers(t.Context(), nil); status.Code(err) != codes.Unavailable {
		t.Errorf("GetUsers without a map: got %v, want Unavailable", err)
	}
}

func TestEnforceLocksNobodyOut(t *testing.T) {
	enforce := &v1.ChangeAccessRequest{Change: &v1.ChangeAccessRequest_Enforce{Enforce: true}}
	plain := newWorld(t, false /* hasTLS */)
	plain.publish()
	for _, test := range []struct {
		caller string
		w      *world
		ctx    context.Context
		want   codes.Code
	}{
		{"a caller without TLS", plain, callFrom(nil), codes.FailedPrecondition},
		{"a certificate without a user", newWorldWithUsers(t, false /* enforced */), callFrom(userCert("x")), codes.FailedPrecondition},
		{"a user", newWorldWithUsers(t, false /* enforced */), callFrom(userCert("admin")), codes.OK},
	} {
		_, err := test.w.Guard.ChangeAccess(access.WithCaller(test.ctx, test.w.newCaller(test.ctx, "")), enforce)
		if status.Code(err) != test.want || (test.w.changes == 1) != (err == nil) {
			t.Errorf("%s enforces rights: %v, want %v", test.caller, err, test.want)
		}
	}
}

// repeatingStream is a stream whose caller always sends the same request.
type repeatingStream struct {
	grpc.ServerStream
	ctx     context.Context
	request proto.Message
}

func (r repeatingStream) Context() context.Context { return r.ctx }
func (r repeatingStream) SendMsg(any) error        { return nil }
func (r repeatingStream) RecvMsg(m any) error {
	proto.Merge(m.(proto.Message), r.request)
	return nil
}

// openStream returns a stream as its handler gets it, or nil if the stream is refused.
func (w *world) openStream(ctx context.Context, info grpc.StreamServerInfo, request proto.Message) (opened grpc.ServerStream) {
	w.stream(nil, repeatingStream{ctx: ctx, request: request}, &info, func(_ any, s grpc.ServerStream) error { opened = s; return nil })
	return opened
}

func TestStreamsAreCheckedAgain(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	messages := grpc.StreamServerInfo{FullMethod: v1.RaftTransport_Messages_FullMethodName, IsClientStream: true}
	maps := grpc.StreamServerInfo{FullMethod: v1.Cluster_WatchMap_FullMethodName}
	if w.openStream(callFrom(userCert("admin")), messages, new(v1.RaftBatch)) != nil {
		t.Error("a user opens a stream for nodes")
	}
	if s := w.openStream(callFrom(userCert("admin")), maps, &v1.WatchMapRequest{Users: true}); s.SendMsg(nil) != nil || s.RecvMsg(new(v1.WatchMapRequest)) == nil {
		t.Error("want a stream of maps refused when a user asks for the users, and not before")
	}
	incoming, outgoing := w.openStream(callFrom(serverCert("n1.test")), messages, new(v1.RaftBatch)), w.openStream(callFrom(serverCert("n1.test")), maps, &v1.WatchMapRequest{Users: true})
	if err := errors.Join(incoming.RecvMsg(new(v1.RaftBatch)), outgoing.RecvMsg(new(v1.WatchMapRequest)), outgoing.SendMsg(nil)); err != nil {
		t.Fatal(err)
	}
	if u := access.CallerOf(w.openStream(callFrom(userCert("app")), grpc.StreamServerInfo{FullMethod: v1.KV_Batch_FullMethodName}, nil).Context()).User(); u == nil || u.Name != "app" {
		t.Errorf("the handler of a stream gets the user %v", u)
	}
	w.shardMap.Nodes = nil
	w.publish()
	if incoming.RecvMsg(new(v1.RaftBatch)) == nil {
		t.Error("a removed node can still send")
	}
	if outgoing.SendMsg(nil) == nil {
		t.Error("a removed node still gets the users")
	}
}

func TestTheHandlerGetsTheCaller(t *testing.T) {
	newWorldWithUsers(t, true /* enforced */).unary(callFrom(userCert("app")), nil, &grpc.UnaryServerInfo{FullMethod: v1.KV_Do_FullMethodName}, func(ctx context.Context, _ any) (any, error) {
		if u := access.CallerOf(ctx).User(); u == nil || u.Name != "app" {
			t.Errorf("the handler gets the user %v", u)
		}
		return nil, nil
	})
}

func TestNamesOfKeysAreWithheld(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	slow := []*v1.SlowRequest{{Key: []byte("slow-key"), Command: "get"}}
	loads := []*v1.GroupLoad{{Shards: []*v1.ShardLoad{{HotKeys: []*v1.HotKey{{Key: []byte("hot-key")}}}}}}
	groups := []*v1.GroupStatus{{}, {Size: &v1.GroupSize{FullestEtcds: []*v1.EtcdSize{{Name: "full-etcd"}}}}}
	for _, response := range []proto.Message{&v1.ClusterStatus{Slow: slow, Loads: loads, Groups: groups}, &v1.NodeReport{Slow: slow, Loads: loads, Groups: groups}} {
		// The viewer goes first. Responses share their data, so hiding keys from the viewer
		// must not hide them from the admin.
		for _, name := range []string{"viewer", "admin"} {
			got, err := w.unary(callFrom(userCert(name)), nil, &grpc.UnaryServerInfo{FullMethod: v1.Cluster_GetStatus_FullMethodName},
				func(context.Context, any) (any, error) { return response, nil })
			if err != nil {
				t.Fatal(err)
			}
			encoded, _ := proto.Marshal(got.(proto.Message))
			for word, want := range map[string]bool{"slow-key": name == "admin", "hot-key": name == "admin", "full-etcd": name == "admin", "get": true} {
				if strings.Contains(string(encoded), word) != want {
					t.Errorf("%T for %s: that it contains %q should be %v", response, name, word, want)
				}
			}
		}
	}
}

func TestRefusalsAreRecorded(t *testing.T) {
	w := newWorldWithUsers(t, true /* enforced */)
	err := w.call(callFrom(userCert("app")), v1.Cluster_GetStatus_FullMethodName, nil)
	if want := `NOPERM user "app" may not run flotilla|status: it needs the rule "+flotilla|status"`; status.Convert(err).Message() != want {
		t.Errorf("the refusal is %v, want %s", err, want)
	}
	record, _ := w.GetAccessRecord(t.Context(), new(v1.GetAccessRecordRequest))
	if r := record.Refusals; len(r) != 1 || string(r[0].User) != "app" || r[0].Context != "grpc" || r[0].Node != "n1" {
		t.Errorf("the record has %v, want one refusal of app at the gRPC port of n1", r)
	}
	record, _ = w.GetAccessRecord(t.Context(), &v1.GetAccessRecordRequest{Forget: true})
	if len(record.Refusals) > 0 {
		t.Errorf("the record still contains %v", record.Refusals)
	}
}

func TestOnlyAServerMayClaimToBeANode(t *testing.T) {
	g := New(Options{HasTLS: true})
	if g.MayBeNode(callFrom(userCert("app"), "user-agent", wire.NodeAgent)) || g.MayBeNode(callFrom(serverCert("new"))) {
		t.Error("a client counts as a node")
	}
	if !g.MayBeNode(callFrom(serverCert("new"), "user-agent", wire.NodeAgent)) {
		t.Error("a node that is not registered yet counts as a client")
	}
}

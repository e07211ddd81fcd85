package node

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// etcdRight is a level of permission that a call needs or a caller has.
type etcdRight int

const (
	etcdNothing etcdRight = iota
	etcdRead
	etcdWrite
	etcdNever // The call is not implemented.
)

// etcdNeeds lists all calls of etcd's API by the permission that they need. The test sends
// an empty request unless etcdRequests has one.
var etcdNeeds = map[etcdRight]string{
	etcdNothing: "Authenticate AuthStatus",
	etcdRead:    "Range RangeStream Txn Watch LeaseTimeToLive LeaseLeases MemberList Alarm Status Defragment Hash HashKV Snapshot",
	etcdWrite:   "Put DeleteRange Txn Compact LeaseGrant LeaseRevoke LeaseKeepAlive",
	etcdNever: "MemberAdd MemberRemove MemberUpdate MemberPromote MoveLeader Downgrade AuthEnable AuthDisable UserAdd UserGet UserList " +
		"UserDelete UserChangePassword UserGrantRole UserRevokeRole RoleAdd RoleGet RoleList RoleDelete RoleGrantPermission RoleRevokePermission",
}

var etcdRequests = map[etcdRight]map[string]proto.Message{
	etcdRead: {"Watch": &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: new(pb.WatchCreateRequest)}}},
	etcdWrite: {"Txn": &pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("k")}}}},
	}}}}}},
}

// etcdCaller is one kind of caller of the virtual etcd "a".
type etcdCaller struct {
	name string
	// tls is nil for plain text.
	tls   *tls.Config
	token string
	right etcdRight
}

func (x etcdCaller) dial(t *testing.T, n testNode) *etcdClient {
	var options []grpc.DialOption
	if x.tls != nil {
		options = append(options, grpc.WithTransportCredentials(credentials.NewTLS(x.tls)))
	}
	c := dialEtcd(t, n, "a"+etcdDomain, options...)
	if x.token != "" {
		c.ctx = metadata.AppendToOutgoingContext(c.ctx, rpctypes.TokenFieldNameGRPC, x.token)
	}
	return c
}

// callGRPC makes a call, and returns its error message, or "" after success.
func (c *etcdClient) callGRPC(m protoreflect.MethodDescriptor, q proto.Message) string {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	stream := succeed(c.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, "/"+string(m.Parent().FullName())+"/"+string(m.Name())))(c.t)
	stream.SendMsg(q) // RecvMsg reports any error.
	stream.CloseSend()
	return status.Convert(stream.RecvMsg(new(emptypb.Empty))).Message()
}

// callJSON is like callGRPC, but uses the JSON gateway.
func (x etcdCaller) callJSON(c *etcdClient, transport *http.Transport, path string, q proto.Message) string {
	scheme := "http://"
	if x.tls != nil {
		scheme = "https://"
	}
	r := succeed(http.NewRequestWithContext(c.ctx, "POST", scheme+c.node.Addresses().Etcd+path, strings.NewReader(protojson.Format(q))))(c.t)
	r.Host = c.host
	r.Header.Set("Authorization", x.token)
	response := succeed(transport.RoundTrip(r))(c.t)
	defer response.Body.Close()
	if response.StatusCode == http.StatusOK {
		return ""
	}
	return string(succeed(io.ReadAll(response.Body))(c.t))
}

// callAll makes each call of etcd's API, over gRPC and as JSON. It fails if etcdNeeds lacks one.
func (x etcdCaller) callAll(t *testing.T, n testNode) {
	c, transport := x.dial(t, n), &http.Transport{DialContext: n.cl.Dial, TLSClientConfig: x.tls}
	defer transport.CloseIdleConnections()
	check := func(call string, neededRight etcdRight, message string) {
		isRefused := false
		for _, err := range []error{rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty, rpctypes.ErrInvalidAuthToken} {
			isRefused = isRefused || strings.Contains(message, err.Error())
		}
		isUnimplemented := neededRight == etcdNever
		ignoresRights := !isUnimplemented && isRefused != (x.right < neededRight)
		if isUnimplemented != strings.Contains(message, "not implemented") || ignoresRights {
			t.Errorf("%s has right %d, and %s needs %d: %q", x.name, x.right, call, neededRight, message)
		}
	}
	services := new(pb.PutRequest).ProtoReflect().Descriptor().ParentFile().Services()
	for i := range services.Len() {
		for j := range services.Get(i).Methods().Len() {
			m := services.Get(i).Methods().Get(j)
			name, isListed := string(m.Name()), false
			for neededRight, names := range etcdNeeds {
				if !strings.Contains(" "+names+" ", " "+name+" ") {
					continue
				}
				q := etcdRequests[neededRight][name]
				isListed = true
				if q == nil {
					q = new(emptypb.Empty)
				}
				if name == "MemberList" && x.token == "" && (x.tls == nil || len(x.tls.Certificates) == 0) {
					neededRight = etcdNothing // Before a login, MemberList only echoes the address that was called.
				}
				check(name, neededRight, c.callGRPC(m, q))
				if path := proto.GetExtension(m.Options(), annotations.E_Http).(*annotations.HttpRule).GetPost(); path != "" {
					check(path, neededRight, x.callJSON(c, transport, path, q))
				}
			}
			if !isListed {
				t.Errorf("etcdNeeds lacks %s", name)
			}
		}
	}
}

// setEtcdUser changes a user, and waits until the node has the change.
func setEtcdUser(t *testing.T, n testNode, name, rules string) {
	t.Helper()
	q := &flotillav1.SetUser{Name: []byte(name)}
	for rule := range strings.FieldsSeq(rules) {
		q.Rules = append(q.Rules, []byte(rule))
	}
	response := succeed(n.ctrl.ChangeAccess(longContext(t), &flotillav1.ChangeAccessRequest{Change: &flotillav1.ChangeAccessRequest_SetUser{SetUser: q}}))(t)
	wait.For(t, "the node knows the user", func() bool { return n.users.Table().Revision >= response.Revision })
}

func (c *etcdClient) login(user, password string) (token string, err error) {
	response, err := pb.NewAuthClient(c.conn).Authenticate(c.ctx, &pb.AuthenticateRequest{Name: user, Password: password})
	return response.GetToken(), err
}

func TestEtcdRightsWithTLS(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		ca := tlstest.NewCA(t, "ca")
		cl.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		n := cl.etcdCluster(1, func(i int, o *Options) { o.TLS = tlsFiles(t, ca, cl.Nodes[i].Host, "*"+etcdDomain) })[0]
		newEtcd(t, n, "a", store.Settings{})
		for name, rules := range map[string]string{
			"owner": "on +flotilla|etcd ~etcd:{a}", "neighbor": "on +flotilla|etcd ~etcd:{b}", "reader": "on +flotilla|etcd %R~etcd:{a}",
			"writer": "on +flotilla|etcd %W~etcd:{a}", "off": "off +flotilla|etcd ~etcd:{a}", "redis": "on +@read +@write ~*", "root": "on +@all ~* &*",
			"alice": "on >secret +flotilla|etcd ~etcd:{a}", "bob": "on >secret +flotilla|etcd ~etcd:{b}", "open": "on nopass +flotilla|etcd ~etcd:{a}",
		} {
			setEtcdUser(t, n, name, rules)
		}
		tlsWith := func(pairs ...tlstest.Pair) *tls.Config {
			config := &tls.Config{RootCAs: ca.Pool()}
			for _, pair := range pairs {
				config.Certificates = append(config.Certificates, pair.TLS(t))
			}
			return config
		}
		tlsAs := func(user string) *tls.Config { return tlsWith(ca.User(t, user)) }
		anonymous := etcdCaller{tls: tlsWith()}.dial(t, n)
		for _, login := range [][2]string{{"alice", "wrong"}, {"alice", ""}, {"absent", "secret"}, {"owner", ""}, {"open", "any"}, {"default", ""}} {
			if _, err := anonymous.login(login[0], login[1]); !errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
				t.Errorf("login as %q: got %v, want it to fail", login, err)
			}
		}
		alice, bob := succeed(anonymous.login("alice", "secret"))(t), succeed(anonymous.login("bob", "secret"))(t)
		for _, x := range []etcdCaller{
			{"its own certificate", tlsAs("owner"), "", etcdWrite},
			{"an unrestricted user", tlsAs("root"), "", etcdWrite},
			{"a reader", tlsAs("reader"), "", etcdRead},
			{"a user that may only write", tlsAs("writer"), "", etcdNothing},
			{"the certificate of another etcd", tlsAs("neighbor"), "", etcdNothing},
			{"a user that is off", tlsAs("off"), "", etcdNothing},
			{"a user of Redis commands", tlsAs("redis"), "", etcdNothing},
			{"a certificate without a user", tlsAs("stranger"), "", etcdNothing},
			{"a certificate for default", tlsAs("default"), "", etcdNothing},
			{"a node's certificate", tlsWith(ca.Node(t, hostOf(n))), "", etcdNothing},
			{"no certificate", tlsWith(), "", etcdNothing},
			{"its own token", tlsWith(), alice, etcdWrite},
			{"the token of another etcd", tlsWith(), bob, etcdNothing},
			{"a token without the password", tlsAs("neighbor"), "YWxpY2Ug", etcdNothing}, // This is "alice " in base64.
			{"a malformed token", tlsAs("owner"), "?", etcdNothing},
		} {
			x.callAll(t, n)
		}
		expired := ca.Issue(t, func(c *x509.Certificate) { tlstest.MakeExpired(c); c.Subject.CommonName = "owner" })
		for name, x := range map[string]etcdCaller{"plain text": {}, "expired": {tls: tlsWith(expired)}, "of another CA": {tls: tlsWith(tlstest.NewCA(t, "ca").User(t, "owner"))}} {
			c := x.dial(t, n)
			if _, err := c.Status(c.ctx, new(pb.StatusRequest)); status.Code(err) != codes.Unavailable && !errors.Is(err, rpctypes.ErrGRPCUserEmpty) {
				t.Errorf("a caller with the certificate %q: got %v, want it refused", name, err)
			}
		}

		for user, want := range map[string]codes.Code{"owner": codes.PermissionDenied, "redis": codes.PermissionDenied, "root": codes.OK} {
			direct := cl.ClientWithTLS(tlsAs(user))
			if _, err := (virtual.Etcd{Cluster: direct, Name: "a"}).Describe(anonymous.ctx); status.Code(err) != want {
				t.Errorf("%s sends the command of the port to the gRPC port: got %v, want %v", user, err, want)
			}
		}

		for _, x := range []struct {
			etcdCaller
			change string
			want   error
		}{
			{etcdCaller{name: "owner", tls: tlsAs("owner")}, "resetkeys", rpctypes.ErrGRPCPermissionDenied},
			{etcdCaller{name: "reader", tls: tlsAs("reader")}, "off", rpctypes.ErrGRPCPermissionDenied},
			{etcdCaller{name: "alice", tls: tlsWith(), token: alice}, "resetpass >new", rpctypes.ErrGRPCInvalidAuthToken},
		} {
			w := x.dial(t, n).watch(allKeysFrom(0))
			setEtcdUser(t, n, x.name, x.change)
			began := time.Now()
			if w.expectEnd(x.want); time.Since(began) > time.Second {
				t.Errorf("after %s the watch of %s has gone on for %v", x.change, x.name, time.Since(began))
			}
		}
	})
}

func TestEtcdRightsWithoutTLS(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.etcdCluster(1, nil)[0]
		c := newEtcd(t, n, "a", store.Settings{})
		etcdCaller{name: "anybody", right: etcdWrite}.callAll(t, n)
		setEtcdUser(t, n, "default", "resetpass >secret")
		etcdCaller{name: "anybody, if default has a password"}.callAll(t, n)
		etcdCaller{name: "default", token: succeed(c.login("default", "secret"))(t), right: etcdWrite}.callAll(t, n)
	})
}

func TestEtcdRightsWithTheRedisPassword(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.etcdCluster(1, func(_ int, o *Options) { o.RespPassword = "secret" })[0]
		c := newEtcd(t, n, "a", store.Settings{})
		etcdCaller{name: "anybody, if the Redis port has a password"}.callAll(t, n)
		etcdCaller{name: "a wrong password", token: "ZGVmYXVsdCB4"}.callAll(t, n) // This is "default x" in base64.
		etcdCaller{name: "the password of the Redis port", token: succeed(c.login("default", "secret"))(t), right: etcdWrite}.callAll(t, n)
	})
}

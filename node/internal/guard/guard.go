package guard

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Options of a Guard. All are required.
type Options struct {
	Users *access.Users
	TLS   bool
	Name  string // of this node
	// Moved returns further addresses of the nodes in a map. If all nodes have new addresses, the map cannot change before they have met.
	Moved func(*shardmap.Map) []string
	// RedisPasswords are those of the node's flags, if any.
	RedisPasswords access.Given
	// HasPagePassword says that the node's flags give it one.
	HasPagePassword bool
	// Cluster is the node's controller.
	Cluster Cluster
}

// Cluster is what a guard needs from the controller.
type Cluster interface {
	// GetMap fails unless Options.Users has followed a map.
	GetMap(context.Context, *flotillav1.GetMapRequest) (*flotillav1.ShardMap, error)
	ChangeAccess(context.Context, *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error)
	UsersRevision(context.Context, *flotillav1.GetUsersRequest) (*flotillav1.Users, error)
	// Conns returns a connection to each address of another node.
	Conns(raft.NodeID) []grpc.ClientConnInterface
}

// Guard checks the calls of a node, and is its Access service. All methods are safe for concurrent use.
type Guard struct {
	flotillav1.UnimplementedAccessServer

	options Options
	clients *clients
	noted   atomic.Pointer[notedRestore] // the last one
}

// New returns a guard.
func New(o Options) *Guard { return &Guard{options: o, clients: newClients()} }

// ServerOptions returns the interceptors. They must come before others that do anything for a call.
func (g *Guard) ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(g.unary), grpc.ChainStreamInterceptor(g.stream)}
}

// userNameBytesMax bounds what UserName returns of a name that a client has made up.
const userNameBytesMax = 256

// UserName returns the user that a call names. It checks no password.
func (g *Guard) UserName(ctx context.Context) string {
	return fmt.Sprintf("%.*s", userNameBytesMax, g.newCaller(ctx, "").userName())
}

// MayBeNode reports whether a call says that it comes from a node, and has a certificate that a node could have. It does
// not need the shard map, because nodes call each other before they are in it.
func (g *Guard) MayBeNode(ctx context.Context) bool {
	c := g.newCaller(ctx, "")
	return c.saysNode && (!g.options.TLS || c.isServer())
}

// Allows reports whether the client of a call in progress could also call another method. It records no refusal.
func (g *Guard) Allows(ctx context.Context, method string) bool {
	c := g.newCaller(ctx, method)
	refusal, _ := c.refusal(c.standing(), needOf(method, nil), nil)
	return refusal == nil
}

func (g *Guard) unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if needsUsers(info.FullMethod, request) {
		if err := g.knowsUsers(ctx); err != nil {
			return nil, err
		}
	}
	c := g.newCaller(ctx, info.FullMethod)
	if err := c.awaitUsers(ctx); err != nil {
		return nil, err
	}
	if err := c.admit(request); err != nil {
		return nil, err
	}
	answer, err := handle(access.WithCaller(ctx, c), request)
	if a, is := answer.(*flotillav1.LoadResponse); is && err == nil && a.GetCode() == flotillav1.Code_OK {
		g.noteRestore(ctx, c.Name(), request)
	}
	if u := c.User(); err == nil && u != nil && !u.ReadsAll() {
		answer = withoutKeys(answer)
	}
	return answer, err
}

func (g *Guard) stream(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	c := g.newCaller(stream.Context(), info.FullMethod)
	if err := c.awaitUsers(stream.Context()); err != nil {
		return err
	}
	s := &guardedStream{ServerStream: stream, caller: c, ctx: access.WithCaller(stream.Context(), c), single: !info.IsClientStream}
	if err := s.check(); err != nil {
		return err
	}
	return handle(server, s)
}

// knowsUsers fails if the node has no shard map yet. Such a node cannot check a call. If it let the call wait, it would
// pass it on later with the rights of a node.
func (g *Guard) knowsUsers(ctx context.Context) error {
	if !g.options.Users.Table().Provisional {
		return nil
	}
	_, err := g.options.Cluster.GetMap(ctx, new(flotillav1.GetMapRequest)) // says why there is none
	return err
}

// awaitUsers makes a client wait while the node, which has just started, asks for the latest users.
func (c *caller) awaitUsers(ctx context.Context) error {
	if n := methods[c.method]; n == needNothing || n == needJoining || n == needNode || c.standing().node {
		return nil
	}
	if c.login != nil && c.guard.options.Users.Table().Provisional { // a refusal would be final
		return status.Error(codes.Unavailable, "the node does not know the users yet")
	}
	select {
	case <-c.guard.options.Users.Held():
		return nil
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

// admit checks a call, and records it.
func (c *caller) admit(request any) error {
	s, n := c.standing(), needOf(c.method, request)
	r, why := c.refusal(s, n, request)
	// What a user's own rules refuse does not depend on whether rights are enforced, so it must not stand in the way of that.
	if !s.node && n != needNothing && c.certificate != nil && c.login == nil && (r == nil || s.stranger) {
		c.guard.clients.saw(doorGRPC, c.userName(), c.addr, c.needOfRecord(s, n))
	}
	if r == nil {
		return nil
	}
	c.Refused(r)
	return status.Error(codes.PermissionDenied, wire.Denied+why)
}

// needOfRecord is what the record of clients notes of a call. A node that joins needs no user.
func (c *caller) needOfRecord(s *standing, n need) need {
	if s.stranger && c.isServer() && c.saysNode {
		return ""
	}
	return n
}

// refusal returns why the caller may not make a call; nil if it may.
func (c *caller) refusal(s *standing, n need, request any) (r *access.Refusal, why string) {
	name := c.userName()
	switch register, registers := request.(*flotillav1.RegisterRequest); {
	case n == "":
		r = access.ForNodes(name, c.method)
		return r, "nobody may call " + c.method
	case n == needNothing, n == needKeys, s.user == nil && !registers:
		return nil, ""
	case registers && c.certificate != nil && c.guard.options.Users.Table().Enforced && (s.node && len(c.author) == 0 || s.stranger && c.isServer()):
		if c.names(register.Addr) {
			return nil, ""
		}
		return access.ForNodes(name, c.method), fmt.Sprintf("the certificate %q may not register a node at %.255q, because it does not name that host", name, register.Addr)
	case s.user == nil, s.stranger && c.isServer() && n == needJoining:
		return nil, ""
	case c.certificate == nil && s.user.Unrestricted(): // it could as well say that it is a node
		return nil, ""
	}
	if r = permit(s.user, n, c.method); r != nil {
		why = r.Explain()
	}
	return r, why
}

// permit returns why a user may not make a call; nil if it may. what names the call.
func permit(u *access.User, n need, what string) *access.Refusal {
	switch {
	case !u.On:
		return u.RefuseOff(what)
	case n == needKeys:
		return nil
	case n == needNode, n == needJoining:
		return access.ForNodes(u.Name, what)
	}
	return u.Permit(access.CallOf(string(n)))
}

// guardedStream checks a stream again when a message passes after the shard map has changed.
type guardedStream struct {
	grpc.ServerStream
	caller *caller
	ctx    context.Context
	single bool // the caller sends one request

	request  any // that one. It is received before anything is sent
	admitted atomic.Pointer[standing]
	noted    atomic.Int64 // when the call was last recorded, in minutes
}

// Context implements grpc.ServerStream.
func (s *guardedStream) Context() context.Context { return s.ctx }

func (s *guardedStream) check() error {
	now := s.caller.standing()
	if now == s.admitted.Load() && (now.node || !s.isDue()) {
		return nil
	}
	if err := s.caller.admit(s.request); err != nil {
		return err
	}
	s.admitted.Store(now)
	return nil
}

// isDue reports whether the record should learn that the stream is still in use.
func (s *guardedStream) isDue() bool {
	minute := time.Now().Unix() / 60
	return s.noted.Swap(minute) != minute
}

// RecvMsg implements grpc.ServerStream.
func (s *guardedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if s.single {
		s.request = m
		s.admitted.Store(nil)
	}
	return s.check()
}

// SendMsg implements grpc.ServerStream.
func (s *guardedStream) SendMsg(m any) error {
	if err := s.check(); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}

// withoutKeys returns an answer without the names of slow and hot keys.
func withoutKeys(answer any) any {
	report, is := answer.(interface {
		proto.Message
		GetSlow() []*flotillav1.SlowRequest
		GetLoads() []*flotillav1.GroupLoad
	})
	if !is {
		return answer
	}
	report = proto.CloneOf(report)
	for _, slow := range report.GetSlow() {
		slow.Key = nil
	}
	for _, load := range report.GetLoads() {
		for _, shard := range load.Shards {
			shard.HotKeys = nil
		}
	}
	return report
}

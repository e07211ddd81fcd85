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
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Options of a Guard. All are required.
type Options struct {
	Users  *access.Users
	HasTLS bool
	// Name is the name of this node.
	Name string
	// Self returns the ID of this node. In the map, another node may have its name.
	Self func() raft.NodeID
	// MovedAddresses returns new addresses of nodes that the map does not have yet. If all nodes change their addresses at once,
	// they must accept each other before they can update the map.
	MovedAddresses func(*shardmap.Map) []string
	// HasConfigQuorum reports whether this node reaches a majority of the config group.
	HasConfigQuorum func() bool
	// RedisPasswords are the passwords from the node's flags, if any.
	RedisPasswords access.NodePasswords
	// HasPagePassword is true if the node's flags set a password for the web page.
	HasPagePassword bool
	// Cluster is the node's controller.
	Cluster Cluster
}

// Cluster is what a guard needs from the controller.
type Cluster interface {
	// GetMap fails until Options.Users has been loaded from a shard map.
	GetMap(context.Context, *flotillav1.GetMapRequest) (*flotillav1.ShardMap, error)
	// CheckOpened fails while the node waits to open old data. It fetches no users until then.
	CheckOpened() error
	ChangeAccess(context.Context, *flotillav1.ChangeAccessRequest) (*flotillav1.ChangeAccessResponse, error)
	UsersRevision(context.Context, *flotillav1.GetUsersRequest) (*flotillav1.Users, error)
	// Conns returns a connection to each address of another node.
	Conns(raft.NodeID) []grpc.ClientConnInterface
}

// Guard authorizes the calls to a node, and implements the Access service. All methods are safe for concurrent use.
type Guard struct {
	flotillav1.UnimplementedAccessServer

	options Options
	// clients lists the recent clients, to show whom enforcing rights would lock out. lenient lists those that are served
	// without a user only because the cluster is below feature level 9, which has stricter rules.
	clients, lenient *clientList
	// restores has what noteRestore has reported.
	restores notedRestores
}

// New returns a guard.
func New(o Options) *Guard { return &Guard{options: o, clients: newClients(), lenient: newClients()} }

// ServerOptions returns the interceptors. They must run before any interceptor that does work for a call.
func (g *Guard) ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{grpc.ChainUnaryInterceptor(g.unary), grpc.ChainStreamInterceptor(g.stream)}
}

// userNameBytesMax limits the length of the unverified name that UserName returns.
const userNameBytesMax = 256

// UserName returns the user that a call names. It checks no password.
func (g *Guard) UserName(ctx context.Context) string {
	return fmt.Sprintf("%.*s", userNameBytesMax, g.newCaller(ctx, "").userName())
}

// MayBeNode reports whether a call says that it comes from a node. With TLS, the call must also have a certificate that
// a node could have. It does not use the shard map, because nodes call each other before they are in it.
func (g *Guard) MayBeNode(ctx context.Context) bool {
	c := g.newCaller(ctx, "")
	return c.claimsNode && (!g.options.HasTLS || c.isServer())
}

// Allows reports whether the client of a call in progress could also call another method. It records no refusal.
func (g *Guard) Allows(ctx context.Context, method string) bool {
	c := g.newCaller(ctx, method)
	refusal, _ := c.refusal(c.identity(), needOf(method, nil), nil)
	return refusal == nil
}

func (g *Guard) unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if requiresKnownUsers(info.FullMethod, request) {
		if err := g.checkUsersKnown(ctx); err != nil {
			return nil, err
		}
	}
	c := g.newCaller(ctx, info.FullMethod)
	if info.FullMethod == flotillav1.Cluster_Init_FullMethodName && g.options.Users.Table().Provisional {
		// There are no users before this call, so the login that a job gives all its commands cannot be checked.
		c.login = nil
	}
	if err := c.awaitUsers(ctx); err != nil {
		return nil, err
	}
	if err := c.authorize(request); err != nil {
		return nil, err
	}
	if err := c.applyLimits(ctx); err != nil {
		return nil, err
	}
	response, err := handle(access.WithCaller(ctx, c), request)
	if err == nil && hasRestored(response) {
		g.noteRestore(ctx, c, request)
	}
	if u := c.User(); err == nil && u != nil && !u.ReadsAll() {
		response = withoutHiddenEtcds(u, withoutHiddenEvents(u, withoutKeys(response)))
	}
	return response, err
}

func (g *Guard) stream(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	c := g.newCaller(stream.Context(), info.FullMethod)
	if err := c.awaitUsers(stream.Context()); err != nil {
		return err
	}
	s := &guardedStream{ServerStream: stream, caller: c, ctx: access.WithCaller(stream.Context(), c), hasOneRequest: !info.IsClientStream}
	if err := s.check(); err != nil {
		return err
	}
	if err := c.applyLimits(stream.Context()); err != nil {
		return err
	}
	return handle(server, s)
}

// checkUsersKnown fails if the node has no shard map yet. Such a node cannot check a call. If it let the call wait, it would
// pass it on later with the rights of a node.
func (g *Guard) checkUsersKnown(ctx context.Context) error {
	if !g.options.Users.Table().Provisional {
		return nil
	}
	// GetMap's error explains why there is no map.
	_, err := g.options.Cluster.GetMap(ctx, &flotillav1.GetMapRequest{AnyHash: true})
	return err
}

// awaitUsers blocks a client's call while a newly started node fetches the latest users, that is, until the channel
// Users.Held is closed. The table of users is provisional until the node has a shard map.
func (c *caller) awaitUsers(ctx context.Context) error {
	if needed := methods[c.method]; needed == needNothing || needed == needJoining || needed == needNode || c.identity().isNode {
		return nil
	}
	if c.login != nil && c.guard.options.Users.Table().Provisional {
		// Return a retryable error. The client would treat a denial as final.
		return status.Error(codes.Unavailable, "the node does not know the users yet")
	}
	select {
	case <-c.guard.options.Users.Held():
		return nil
	default:
	}
	if err := c.guard.options.Cluster.CheckOpened(); err != nil {
		return err
	}
	select {
	case <-c.guard.options.Users.Held():
		return nil
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
}

// authorize returns an error if the caller may not make a call. It also updates the list of recent clients.
func (c *caller) authorize(request any) error {
	id := c.identity()
	needed := needOf(c.method, request)
	r, reason := c.refusal(id, needed, request)
	// The list of clients shows whom stricter rules would lock out. Omit calls that a user's own rules deny, because
	// those fail either way.
	if r == nil || id.unknownCert {
		c.noteCall(id, needed)
	}
	if r == nil {
		return nil
	}
	c.RecordRefusal(r)
	return status.Error(codes.PermissionDenied, wire.DeniedPrefix+reason)
}

// noteCall adds a call to the list of recent clients, unless its caller needs no user or can do without the call.
func (c *caller) noteCall(id *identity, needed permission) {
	switch {
	case needed == needNothing, c.isOptional, c.login != nil:
	case c.certificate == nil:
		if id.unproven != nil && id.isBelowLevel9() && needed.needsPassword(c.method) {
			c.guard.lenient.noteCall(clientKey{Port: portGRPC, Host: access.HostIn(c.addr)}, needed)
		}
	case c.claimsNode && (id.isNode || id.mayJoin):
	case id.shardMap == nil && c.isServer():
		// Before init, a node cannot tell whether this is the certificate of a node.
	case !id.isNode:
		c.guard.clients.noteCall(keyOf(portGRPC, c.certificate, c.addr), needed)
	case id.isBelowLevel9():
		// The certificate names the host of a node, which is no longer enough at level 9.
		key := keyOf(portGRPC, c.certificate, c.addr)
		key.Use = useNodeHost
		c.guard.lenient.noteCall(key, needed)
	}
}

// registersItself reports whether a registration by this caller is for its own node: the caller is a node that does not
// forward the call, or a server that is not a node yet.
func (c *caller) registersItself(id *identity) bool {
	isDirectNode := id.isNode && len(c.onBehalfOf) == 0
	return isDirectNode || id.mayJoin
}

// refusal returns why the caller may not make a call, or nil if it may. The first cases need no look at a user's rules:
// id.user is nil for a caller that may do everything. If rights are enforced, a node that registers itself must still have
// a certificate for the address that it registers.
func (c *caller) refusal(id *identity, needed permission, request any) (r *access.Refusal, reason string) {
	name := c.userName()
	switch register, isRegister := request.(*flotillav1.RegisterRequest); {
	case needed == "":
		r = access.RefuseNodeOnly(name, c.method)
		return r, "nobody may call " + c.method
	case needed == needNothing, needed == needKeys, id.user == nil && !isRegister:
		return nil, ""
	case isRegister && c.certificate != nil && c.guard.options.Users.Table().Enforced && c.registersItself(id):
		if c.certMatchesHost(register.Addr) {
			return nil, ""
		}
		return access.RefuseNodeOnly(name, c.method), fmt.Sprintf("the certificate %q may not register a node at %.255q, because it does not name that host", name, register.Addr)
	case id.user == nil, id.mayJoin && needed == needJoining:
		return nil, ""
	case isRegister && c.isServer() && c.login == nil:
		return access.RefuseNodeOnly(name, c.method), fmt.Sprintf("%q is or was the name of a user: give the node a certificate with another common name", name)
	case c.certificate == nil && id.user.Unrestricted():
		// Without TLS a refusal would be pointless, because the caller could claim to be a node.
		return nil, ""
	}
	u := id.user
	if id.unproven != nil && !needed.needsPassword(c.method) {
		u = id.unproven
	}
	r = checkPermission(u, needed, c.method)
	if r != nil {
		reason = r.Explain()
	}
	return r, reason
}

// checkPermission returns a refusal if the user lacks the needed permission, and nil otherwise. callName describes
// the call in the refusal.
func checkPermission(u *access.User, needed permission, callName string) *access.Refusal {
	switch {
	case !u.On:
		return u.RefuseOff(callName)
	case needed == needKeys:
		return nil
	case needed == needNode, needed == needJoining:
		return access.RefuseNodeOnly(u.Name, callName)
	}
	return u.Permit(access.CallOf(string(needed)))
}

// guardedStream rechecks a stream's authorization at the first message after the shard map or the users have changed.
type guardedStream struct {
	grpc.ServerStream
	caller *caller
	ctx    context.Context
	// hasOneRequest is true if the client sends only one request.
	hasOneRequest bool

	// request is the client's only request if hasOneRequest is true. It is set before any message is sent.
	request any
	// authorizedAs is the caller's identity at the last successful check, or nil if a check is due.
	authorizedAs atomic.Pointer[identity]
	// recordedMinute is the Unix time, in minutes, at which the stream was last recorded in the list of clients.
	recordedMinute atomic.Int64
}

// Context implements grpc.ServerStream.
func (s *guardedStream) Context() context.Context { return s.ctx }

func (s *guardedStream) check() error {
	current := s.caller.identity()
	isLink := current.isNode && s.caller.claimsNode
	if current == s.authorizedAs.Load() && (isLink || !s.isRecordDue()) {
		return nil
	}
	if err := s.caller.authorize(s.request); err != nil {
		return err
	}
	// A stream may have been opened before its user existed.
	s.caller.countConnection(s.ctx)
	s.authorizedAs.Store(current)
	return nil
}

// isRecordDue reports whether the stream should be recorded as active again. It returns true once a minute.
func (s *guardedStream) isRecordDue() bool {
	minute := time.Now().Unix() / 60
	return s.recordedMinute.Swap(minute) != minute
}

// RecvMsg implements grpc.ServerStream.
func (s *guardedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if s.hasOneRequest {
		s.request = m
		s.authorizedAs.Store(nil)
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

// withoutKeys returns a response from which the names of slow and hot keys are removed.
func withoutKeys(response any) any {
	report, ok := response.(interface {
		proto.Message
		GetSlow() []*flotillav1.SlowRequest
		GetLoads() []*flotillav1.GroupLoad
	})
	if !ok {
		return response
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

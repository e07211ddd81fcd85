package etcdport

import (
	"context"
	"encoding/base64"
	"net"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// authorityHeader has the host and port that the client has called.
const authorityHeader = ":authority"

// etcdCommand is the command that a user must be allowed to run to use this port. The user also needs access to the key
// of the virtual etcd.
var etcdCommand = catalog.ByName("flotilla|etcd")

// caller is the sender of a call.
type caller struct {
	// etcd is the name of the virtual etcd. If the caller has named none, it is empty until chooseEtcd has run.
	etcd string
	// endpoints are the addresses that the client has dialed.
	endpoints []string
	addr      net.Addr

	user     string
	password access.Password
	// byCertificate is true if user comes from a verified client certificate.
	byCertificate bool
	// isAnonymous is true if the caller has presented neither a certificate nor a token.
	isAnonymous bool
}

func header(ctx context.Context, name string) string {
	if values := metadata.ValueFromIncomingContext(ctx, name); len(values) > 0 {
		return values[0]
	}
	return ""
}

// callerOf extracts the caller's identity and virtual etcd from a call. It does not check the password.
func callerOf(ctx context.Context) (c caller, err error) {
	c.endpoints = endpointsOf(header(ctx, authorityHeader))
	if c.etcd, err = etcdAt(c.endpoints[0]); err != nil {
		return c, status.Error(codes.InvalidArgument, err.Error())
	}
	c.user = access.Default
	c.isAnonymous = true
	if remote, ok := peer.FromContext(ctx); ok {
		c.addr = remote.Addr
		if info, _ := remote.AuthInfo.(credentials.TLSInfo); len(info.State.VerifiedChains) > 0 {
			c.user = info.State.VerifiedChains[0][0].Subject.CommonName
			c.byCertificate = true
			c.isAnonymous = false
		}
	}
	token := header(ctx, rpctypes.TokenFieldNameGRPC)
	if token == "" {
		token = strings.TrimPrefix(header(ctx, rpctypes.TokenFieldNameSwagger), "Bearer ")
	}
	if token != "" {
		err = c.readToken(token)
	}
	return c, err
}

// tokenOf returns the token for a login. The token contains the password itself, so any node can check it, and it
// becomes invalid when the password changes.
func tokenOf(user, password string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(user + " " + password))
}

func (c *caller) readToken(token string) error {
	text, err := base64.RawURLEncoding.DecodeString(token)
	user, password, hasSeparator := strings.Cut(string(text), " ")
	if err != nil || !hasSeparator {
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	c.login(user, password)
	return nil
}

func (c *caller) login(user, password string) {
	c.user = user
	c.password = access.Hash([]byte(password))
	c.byCertificate = false
	c.isAnonymous = false
}

// userOf authenticates a caller. It returns nil if that fails.
func (s *Server) userOf(t *access.Table, c *caller) *access.User {
	u := t.User(c.user)
	isAuthenticated := false
	switch {
	case u == nil || !u.On:
	case c.byCertificate:
		isAuthenticated = t.UserOfCommonName(c.user) != nil
	case s.options.Passwords.AreRequiredFor(u), !u.NoPass:
		isAuthenticated = !c.isAnonymous && s.options.Passwords.Accepts(t, u, c.password)
	default:
		// With TLS, a user without a password can log in only with a certificate.
		isAuthenticated = s.options.TLS == nil && t.Accepts(u, c.password)
	}
	if !isAuthenticated {
		return nil
	}
	return u
}

// identify returns the sender of a call, and whether it may use its virtual etcd. Unlike checkPermission, it records no
// refusal.
func (s *Server) identify(ctx context.Context, use catalog.Use) (c caller, isAllowed bool) {
	c, err := callerOf(ctx)
	t := s.options.Users.Table()
	c.chooseEtcd(t)
	if err != nil || t.Provisional {
		return c, false
	}
	u := s.userOf(t, &c)
	return c, u != nil && (u.Unrestricted() || u.PermitKey(etcdCommand, use, []byte(store.Key(c.etcd))) == nil)
}

// etcdOf returns the virtual etcd of a call. Admission control treats each etcd as one user. Callers without rights all
// get the empty name.
func (s *Server) etcdOf(ctx context.Context) string {
	if c, isAllowed := s.identify(ctx, catalog.Read); isAllowed {
		return c.etcd
	}
	return ""
}

// needsNoLogin reports whether a caller without a token or a certificate is accepted, as the user "default".
func (s *Server) needsNoLogin(t *access.Table) bool {
	return s.userOf(t, &caller{user: access.Default, isAnonymous: true}) != nil
}

// ignoresLogin reports whether a login should get etcd's error "authentication is not enabled". Clients then continue
// anonymously. That must not happen if the user name determines which virtual etcd is used, because a mistyped user
// name would then lead to the wrong etcd.
func (s *Server) ignoresLogin(t *access.Table, c *caller) bool {
	if !s.needsNoLogin(t) || t.User(c.user) != nil {
		return false
	}
	return c.etcd != "" || !slices.ContainsFunc(t.Users(), func(u *access.User) bool {
		name, ok := store.NameOf(u.OnlyKey(etcdCommand, store.KeyPrefix))
		return ok && name != store.Default
	})
}

// errStarting refuses calls until the node knows the users. Otherwise every caller would act as the default user, with
// all rights.
var errStarting = status.Error(codes.Unavailable, "this node has no shard map yet")

// checkPermission returns an error if a caller may not use its virtual etcd, and logs the refusal.
func (s *Server) checkPermission(t *access.Table, c *caller, use catalog.Use) error {
	if t.Provisional {
		return errStarting
	}
	u := s.userOf(t, c)
	if u == nil {
		s.logRefusal(c, &access.Refusal{User: c.user, Reason: access.ReasonAuth, Object: store.Key(c.etcd)})
		switch {
		case c.isAnonymous:
			return rpctypes.ErrGRPCUserEmpty
		case c.byCertificate:
			return rpctypes.ErrGRPCPermissionDenied
		}
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	if u.Unrestricted() {
		return nil
	}
	if refusal := u.PermitKey(etcdCommand, use, []byte(store.Key(c.etcd))); refusal != nil {
		s.logRefusal(c, refusal)
		return rpctypes.ErrGRPCPermissionDenied
	}
	return nil
}

// loggedNameBytesMax limits the length of a client-supplied user name in the log of refusals.
const loggedNameBytesMax = 256

func (s *Server) logRefusal(c *caller, r *access.Refusal) {
	r.User = strings.Clone(r.User[:min(len(r.User), loggedNameBytesMax)])
	client := "user=" + r.User
	if c.addr != nil {
		client = "addr=" + c.addr.String() + " " + client
	}
	s.options.Users.Log.Add(r, access.ContextEtcd, client)
}

// writeRights is what a write needs. It includes read access, because a write can return old values.
const writeRights = catalog.Read | catalog.Write

// rightsFor returns the rights that an operation needs.
func rightsFor(isRead bool) catalog.Use {
	if isRead {
		return catalog.Read
	}
	return writeRights
}

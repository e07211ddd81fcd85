package door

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

// asEtcd is the command that a user needs for this port, besides the key of the virtual etcd.
var asEtcd = catalog.Named("flotilla|etcd")

// caller is the sender of a call.
type caller struct {
	etcd      string   // "" until chooseEtcd, if the caller has named none
	endpoints []string // that it has called
	addr      net.Addr

	user      string
	password  access.Password
	certified bool // its certificate has the user's name
	anonymous bool // it has shown neither certificate nor token
}

func header(ctx context.Context, name string) string {
	if values := metadata.ValueFromIncomingContext(ctx, name); len(values) > 0 {
		return values[0]
	}
	return ""
}

// callerOf reads who sends a call, and to which virtual etcd. It checks no password.
func callerOf(ctx context.Context) (c caller, err error) {
	c.endpoints = endpointsOf(header(ctx, authorityHeader))
	if c.etcd, err = etcdAt(c.endpoints[0]); err != nil {
		return c, status.Error(codes.InvalidArgument, err.Error())
	}
	c.user, c.anonymous = access.Default, true
	if from, known := peer.FromContext(ctx); known {
		c.addr = from.Addr
		if info, _ := from.AuthInfo.(credentials.TLSInfo); len(info.State.VerifiedChains) > 0 {
			c.user, c.certified, c.anonymous = info.State.VerifiedChains[0][0].Subject.CommonName, true, false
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

// tokenOf is the token of a login. It holds the password itself, so each node can check it, and it ends when the password does.
func tokenOf(user, password string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(user + " " + password))
}

func (c *caller) readToken(token string) error {
	text, err := base64.RawURLEncoding.DecodeString(token)
	user, password, whole := strings.Cut(string(text), " ")
	if err != nil || !whole {
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	c.login(user, password)
	return nil
}

func (c *caller) login(user, password string) {
	c.user, c.password, c.certified, c.anonymous = user, access.Hash([]byte(password)), false, false
}

// userOf returns the user that a caller has proved to be, nil if there is none.
func (s *Server) userOf(t *access.Table, c *caller) *access.User {
	u, proved := t.User(c.user), false
	switch {
	case u == nil || !u.On:
	case c.certified:
		proved = u.Revision != 0 // the name default gives nothing that an operator has not given it
	case s.options.Passwords.StandFor(u), !u.NoPass:
		proved = !c.anonymous && s.options.Passwords.Accepts(t, u, c.password)
	default: // with TLS, a user without a password is one for a certificate
		proved = s.options.TLS == nil && t.Accepts(u, c.password)
	}
	if !proved {
		return nil
	}
	return u
}

// identify returns the sender of a call, and whether it may use its virtual etcd. Unlike permit, it records no refusal.
func (s *Server) identify(ctx context.Context, use catalog.Use) (c caller, may bool) {
	c, err := callerOf(ctx)
	t := s.options.Users.Table()
	c.chooseEtcd(t)
	if err != nil || t.Provisional {
		return c, false
	}
	u := s.userOf(t, &c)
	return c, u != nil && (u.Unrestricted() || u.PermitKey(asEtcd, use, []byte(store.Key(c.etcd))) == nil)
}

// etcdOf returns the virtual etcd of a call, which is its user for the admission. Callers without rights share one user.
func (s *Server) etcdOf(ctx context.Context) string {
	if c, may := s.identify(ctx, catalog.Read); may {
		return c.etcd
	}
	return ""
}

// isOpen reports whether clients need no login.
func (s *Server) isOpen(t *access.Table) bool {
	return s.userOf(t, &caller{user: access.Default, anonymous: true}) != nil
}

// ignoresLogin reports whether a failed login is answered as by an etcd without authentication. Clients then go on
// anonymously. That must not happen if users select the etcd: a mistyped login would lead to the wrong one.
func (s *Server) ignoresLogin(t *access.Table, c *caller) bool {
	if !s.isOpen(t) || t.User(c.user) != nil {
		return false
	}
	return c.etcd != "" || !slices.ContainsFunc(t.Users(), func(u *access.User) bool {
		name, selects := store.NameOf(u.OnlyKey(asEtcd, store.KeyPrefix))
		return selects && name != store.Default
	})
}

// errStarting refuses calls until the node knows the users. Before that, everybody would be the user default with all rights.
var errStarting = status.Error(codes.Unavailable, "this node has no shard map yet")

// permit says why a caller may not use its virtual etcd, and records that.
func (s *Server) permit(t *access.Table, c *caller, use catalog.Use) error {
	if t.Provisional {
		return errStarting
	}
	u := s.userOf(t, c)
	if u == nil {
		s.refused(c, &access.Refusal{User: c.user, Reason: access.ReasonAuth, Object: store.Key(c.etcd)})
		switch {
		case c.anonymous:
			return rpctypes.ErrGRPCUserEmpty
		case c.certified:
			return rpctypes.ErrGRPCPermissionDenied
		}
		return rpctypes.ErrGRPCInvalidAuthToken
	}
	if u.Unrestricted() {
		return nil
	}
	if r := u.PermitKey(asEtcd, use, []byte(store.Key(c.etcd))); r != nil {
		s.refused(c, r)
		return rpctypes.ErrGRPCPermissionDenied
	}
	return nil
}

// nameBytesLogged bounds what the record keeps of a name that a client has made up.
const nameBytesLogged = 256

func (s *Server) refused(c *caller, r *access.Refusal) {
	r.User = strings.Clone(r.User[:min(len(r.User), nameBytesLogged)])
	client := "user=" + r.User
	if c.addr != nil {
		client = "addr=" + c.addr.String() + " " + client
	}
	s.options.Users.Log.Add(r, access.AtEtcd, client)
}

// useOf is the right that an operation needs. Writes tell what was there, so they need both.
func useOf(reads bool) catalog.Use {
	if reads {
		return catalog.Read
	}
	return catalog.Read | catalog.Write
}

package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// logIn returns a Go client with a user and a password, without TLS if config is nil.
func (s *securedCluster) logIn(config *tls.Config, user, password string) *client.Client {
	s.Helper()
	dialer := &client.GRPCDialer{Options: []grpc.DialOption{s.cl.DialOption()}}
	if config != nil {
		dialer.Credentials = credentials.NewTLS(config)
	}
	c, err := client.New(client.Options{Servers: s.cl.Servers(), Dialer: dialer, User: user, Password: password})
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { c.Close() })
	return c
}

// expectRights tries the names "app:1" and "other" as keys and as channels. The client must be able to use
// exactly the names in allowed, which are separated by spaces.
func (s *securedCluster) expectRights(caller string, c *client.Client, allowed string) {
	s.Helper()
	for _, name := range []string{"app:1", "other"} {
		_, putErr := c.Put(s.Context(), name, nil)
		_, scriptErr := c.Eval(s.Context(), "return redis.call('GET', ARGV[1])", nil, name)
		_, mirrorErr := c.Mirror(s.Context(), name)
		_, publishErr := c.Publish(s.Context(), name, nil)
		_, subscribeErr := c.Subscribe(s.Context(), name)
		for i, err := range []error{putErr, scriptErr, mirrorErr, publishErr, subscribeErr} {
			isAllowed, want := hasWord(allowed, name), error(nil)
			if !isAllowed {
				want = client.ErrDenied
			}
			if !errors.Is(err, want) {
				s.Errorf("%s, call %d with %s: got %v, want allowed to be %v", caller, i, name, err, isAllowed)
			}
		}
	}
}

// TestALoginDeterminesTheRights checks that a login determines the rights, whatever the certificate is,
// and whether or not rights are enforced.
func TestALoginDeterminesTheRights(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		s.change(setUser("open", "on nopass ~* &* +@all"))
		asNode := s.withCerts(s.ca.Node(s, hostOf(s.nodes[0])))
		for _, enforced := range []bool{false, true} {
			s.change(enforce(enforced))
			for _, config := range []*tls.Config{s.certOf("no-user"), s.certOf("viewer"), asNode} {
				for login, allowed := range map[string]string{
					"app:app-pw": "app:1", "admin:admin-pw": "app:1 other",
					"admin:app-pw": "", "admin:": "", "off:off-pw": "", "absent:pw": "", "open:pw": "", ":pw": "",
				} {
					user, password, _ := strings.Cut(login, ":")
					s.expectRights(login, s.logIn(config, user, password), allowed)
				}
			}
		}
		_, err := s.logIn(asNode, "app", "guess").Get(t.Context(), "app:1")
		if text := fmt.Sprint(err); !strings.Contains(text, "password") || strings.Contains(text, "guess") {
			t.Errorf("a wrong password: got %v, want an error that says so without quoting the password", err)
		}
	})
}

// TestEveryRPCWithALogin checks that a node's certificate adds no rights to those of a
// login.
func TestEveryRPCWithALogin(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		n := s.nodes[0]
		user, password := wire.LoginUser, wire.LoginPassword
		for _, login := range []struct {
			kind  string   // The login must have the rights of this user. The user "off" is disabled.
			pairs []string // These are the keys and values of the call's metadata.
		}{
			{"admin", []string{user, "admin", password, "admin-pw"}},
			{"viewer", []string{user, "viewer", password, "viewer-pw"}},
			{"off", []string{user, "admin", password, "viewer-pw"}},
			{"off", []string{user, "admin"}},
			{"off", []string{user, "admin", user, "viewer", password, "admin-pw"}},
		} {
			conn := s.dial(n, s.withCerts(s.ca.Node(s, hostOf(n))), grpc.WithStreamInterceptor(func(ctx context.Context,
				d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
			) (grpc.ClientStream, error) {
				return open(metadata.AppendToOutgoingContext(ctx, login.pairs...), d, cc, method, options...)
			}))
			allowed := func(r rpc) bool { return hasWord(r.allowed, login.kind) }
			s.callAll(n, strings.Join(login.pairs, " "), conn, false /* isNode */, allowed)
		}
	})
}

// TestALoginEndsWithItsPassword checks that revoking a login also affects open connections.
// This cluster has no TLS.
func TestALoginEndsWithItsPassword(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.adjust = func(o *Options) { o.TLS, o.RespPassword = tlsfiles.Paths{}, "redis-pw" }
		cl.TLS = nil
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		s.expectRights("default", s.logIn(nil, "", "redis-pw"), "app:1 other")
		s.expectRights("default with a wrong password", s.logIn(nil, "", "guess"), "")
		deletion := &v1.ChangeAccessRequest_DeleteUsers{DeleteUsers: &v1.DeleteUsers{Names: [][]byte{[]byte("app")}}}
		c := s.logIn(nil, "app", "app-pw")
		for _, revocation := range []*v1.ChangeAccessRequest{
			setUser("app", "off"), setUser("app", "resetpass >new"), setUser("app", "resetkeys resetchannels"),
			{Change: deletion},
		} {
			s.change(setUser("app", "reset >app-pw "+usualUsers["app"]))
			s.expectRights("app", c, "app:1")
			mirror, err := c.Mirror(t.Context(), "app:")
			subscription, err2 := c.Subscribe(t.Context(), "app:news")
			if err := cmp.Or(err, err2); err != nil {
				t.Fatal(err)
			}
			s.change(revocation)
			s.logIn(nil, "admin", "admin-pw").Publish(t.Context(), "app:news", nil)
			if m, err := subscription.Next(t.Context()); !errors.Is(err, client.ErrDenied) {
				t.Errorf("a subscription after %v: got %v (%v), want ErrDenied", revocation, m, err)
			}
			s.expectRights("app after "+revocation.String(), c, "")
			if time.Sleep(2 * time.Second); !errors.Is(mirror.Err(), client.ErrDenied) {
				t.Errorf("a mirror after %v: got %v, want ErrDenied", revocation, mirror.Err())
			}
		}
	})
}

// TestNotificationsHideKeys checks that a Go client gets no notifications about keys that
// its user may not read.
func TestNotificationsHideKeys(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		s := newSecured(t, cl)
		s.createCluster(1 /* nodes */, 1 /* replicas */, 1 /* groups */)
		s.change(setUser("app", "allchannels"))
		events, err := s.client(s.nodes[0], "app").Subscribe(t.Context(), "__keyevent@0__:del")
		if err != nil {
			t.Fatal(err)
		}
		admin := s.redis(s.cl.RESP(0), s.certOf("admin"))
		for _, key := range []string{"other{a}", "app:{a}"} {
			s.expect(admin, "SET "+key+" 1", "OK", "DEL "+key, "1")
		}
		if m, err := events.Next(t.Context()); string(m.Payload) != "app:{a}" {
			t.Errorf("got a notification about %q (%v), want app:{a}", m.Payload, err)
		}
	})
}

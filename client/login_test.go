package client

import (
	"crypto/tls"
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The requests of this client need protocol.Serving, so it takes no map of a cluster that still has to raise itself.
func TestAMapBelowTheServingLevelIsRefused(t *testing.T) {
	for level, isTaken := range map[uint32]bool{0: false, protocol.Serving - 1: false, protocol.Serving: true} {
		w := testMapWatch(t, Options{})
		m := &shardmap.Map{ClusterID: "c", Revision: 1, Level: level, Shards: make([]shardmap.Assignment, 1)}
		_, err := w.update(mapcodec.Version{}, mapcodec.Encode(m))
		if (err == nil) != isTaken || (w.Current() != nil) != isTaken {
			t.Errorf("at level %d, got the error %v and the map %v", level, err, w.Current())
		}
		w.recordFailure("other:7000", errors.New("connection refused"))
		if !isTaken && !errors.Is(w.lastFailure(), err) {
			t.Errorf("at level %d, a server that is down hides the reason: %v", level, w.lastFailure())
		}
	}
}

// Options that cannot carry a login are refused. Adding a login does not modify the caller's dialer.
func TestLoginOptionsAreChecked(t *testing.T) {
	type otherDialer struct{ *GRPCDialer }
	for _, o := range []Options{
		{User: "app", Dialer: otherDialer{}},
		{Password: "secret", Maps: new(mapWatch)},
		{User: strings.Repeat("x", 257)},
		{Password: strings.Repeat("x", passwordBytesMax+1)},
	} {
		o.Servers = []string{"127.0.0.1:1"}
		if err := o.validateAndSetDefaults(); err == nil {
			t.Errorf("%.40v is accepted", o)
		}
	}
	callersDialer := new(GRPCDialer)
	o := Options{Servers: []string{"127.0.0.1:1"}, Dialer: callersDialer, User: "app"}
	if err := o.validateAndSetDefaults(); err != nil || len(callersDialer.Options) > 0 {
		t.Errorf("got the error %v, and the caller's dialer has %d options; want no error and an unchanged dialer", err, len(callersDialer.Options))
	}
}

func TestCredentialsApplyToAGRPCDialer(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, withTLS := newFakeCluster(t, 1), credentials.NewTLS(new(tls.Config))
		for _, user := range []string{"", "app"} {
			dialer := f.dialer().(*GRPCDialer)
			c := f.client(Options{Dialer: dialer, Credentials: withTLS, User: user, Timeout: time.Second})
			if _, err := c.Put(t.Context(), "k", nil); err == nil || !strings.Contains(err.Error(), "uses TLS, but the port does not") {
				t.Errorf("user %q: a write to a node without TLS gave %v, want a failed handshake", user, err)
			}
			if dialer.Credentials != nil {
				t.Error("the caller's dialer was changed")
			}
		}
		dialer := f.dialer().(*GRPCDialer)
		dialer.Credentials = insecure.NewCredentials()
		if _, err := f.client(Options{Dialer: dialer, Credentials: withTLS}).Put(t.Context(), "k", nil); err != nil {
			t.Errorf("the dialer's own credentials do not take precedence: %v", err)
		}
	})
}

func TestAStrangerAtAnAdvertisedAddressGetsNoPassword(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		stranger := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
			if got := metadata.ValueFromIncomingContext(s.Context(), wire.LoginPassword); len(got) > 0 && got[0] != "" {
				t.Errorf("the stranger has got the password %q", got)
			}
			return errors.New("unknown call")
		}))
		l := loopback.Listen(t, loopback.AnyPort)
		go stranger.Serve(l)
		defer stranger.Stop()
		c := newFakeCluster(t, 1).client(Options{Password: "secret"})
		target := Target{Addr: l.Addr().String(), ClusterID: "ours", Node: 2}
		if _, err := c.options.Dialer.Dial(t.Context(), target, nil); err == nil {
			t.Error("the client takes the stranger for its node")
		}
	})
}

package rsm

import (
	"crypto/tls"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestAnOpenPortNeedsProtection(t *testing.T) {
	const local, remote = "127.0.0.1:0", "192.0.2.1:7000"
	withTLS := &tls.Config{RootCAs: tlstest.NewCA(t, "ca").Pool()}
	for _, c := range []struct {
		o Options
		// wanted is the option that the refusal names, or "" if the options are accepted.
		wanted string
	}{
		{Options{Addr: local, GossipListen: "localhost:0"}, ""},
		{Options{Addr: remote, Listen: local}, ""},
		{Options{Addr: remote}, "TLS"},
		{Options{Addr: local, Listen: ":7000"}, "TLS"},
		{Options{Addr: local, GossipListen: remote}, "GossipKey"},
		{Options{Addr: remote, GossipListen: remote, TLS: withTLS, GossipKey: make([]byte, 16)}, ""},
		{Options{Addr: remote, GossipListen: remote, Insecure: true}, ""},
	} {
		c.o.Dir, c.o.Self = "unused", 1
		if _, err := c.o.withDefaults(); c.wanted != "" {
			wantError(t, err, "set option "+c.wanted+", or Insecure")
		} else if err != nil {
			t.Errorf("%+v: %v", c.o, err)
		}
	}
}

func TestBadOptionsAreExplained(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1)
		const ifGiven = tls.VerifyClientCertIfGiven
		for wantText, change := range map[string]func(*Options){
			"Dir is required":              func(o *Options) { o.Dir = "" },
			"node id 0: want 1 to 65535":   func(o *Options) { o.Self = 0 },
			"node id 65536":                func(o *Options) { o.Peers[65536] = "10.0.0.9:1" },
			"node 2 has no address":        func(o *Options) { delete(o.Peers, 2) },
			"want HOST:PORT":               func(o *Options) { o.Peers[3] = "10.0.0.3" },
			"a host that other nodes can":  func(o *Options) { o.Addr = "0.0.0.0:7000" },
			"both have the address":        func(o *Options) { o.Peers[3] = o.Peers[2] },
			"at most 48":                   func(o *Options) { o.Cluster = strings.Repeat("c", 49) },
			"need GossipListen":            func(o *Options) { o.Join = []string{"10.0.0.1:7001"} },
			"needs RootCAs":                func(o *Options) { o.TLS = new(tls.Config) },
			"any public":                   func(o *Options) { o.TLS = &tls.Config{ClientAuth: ifGiven} },
			"a key has 16, 24 or 32 bytes": func(o *Options) { o.GossipListen, o.GossipKey = "10.0.0.2:1", []byte{1} },
			"belongs to node 1 of cluster": func(o *Options) { o.fs = w.node(1).disk.CrashClone(vfs.CrashCloneCfg{}) },
			"in use":                       func(o *Options) { o.fs = w.node(1).disk },
		} {
			o := w.options(2)
			change(&o)
			_, err := Open(o)
			wantError(t, err, wantText)
		}
		w.start(2) // This succeeds only if each failed Open has released the port.
		for wantText, founders := range map[string][]raft.NodeID{
			"0 founders": nil, "founder twice": {1, 2, 1}, "node id 0": {0}, "already open": {1, 2, 3},
		} {
			_, err := w.node(2).Group(1, founders, counters)
			wantError(t, err, wantText)
		}
		_, err := w.node(2).Group(0, w.founders, counters)
		wantError(t, err, "begin at 1")
		_, err = w.node(2).Group(2, w.founders, nil)
		wantError(t, err, "is nil")
		w.wantAdd(2, 1)
	})
}

func TestCloseHandsOverAndEndsCalls(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.start(1, 2, 3)
		leader, follower, third := w.roles()
		w.wantAdd(follower, 1)
		w.must(w.node(leader).Close())
		if s := w.groupAt(follower).Status(); s.Leader == leader || w.node(leader).raft.Stats().LeaderChanges < 2 {
			t.Errorf("the leader has not handed over: %+v", s)
		}
		w.wantAdd(follower, 2)
		w.must(w.node(third).Close())

		h, g := w.node(follower), w.groupAt(follower)
		var calls sync.WaitGroup
		for _, call := range []func() error{
			func() error { _, err := add(t.Context(), g, "k"); return err },
			func() error { _, err := read(t.Context(), g, "k"); return err },
			func() error { return g.RemoveMember(t.Context(), third) },
			func() error { <-h.Done(); return h.Err() },
			func() error { <-h.Done(); h.Close(); _, err := h.Group(2, w.founders, counters); return err },
		} {
			calls.Go(func() {
				if err := call(); !errors.Is(err, ErrClosed) {
					t.Errorf("got %v, want ErrClosed", err)
				}
			})
		}
		time.Sleep(time.Second)
		w.must(h.Close())
		calls.Wait()
		if s := g.Status(); s.Members != nil {
			t.Errorf("a closed host has the status %+v", s)
		}
	})
}

func TestCloseWaitsForARead(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		w.founders = []raft.NodeID{1}
		w.start(1)
		w.wantAdd(1, 1)
		var closer sync.WaitGroup
		defer closer.Wait()
		w.must(w.groupAt(1).Read(t.Context(), func(v *View) error {
			closer.Go(func() { w.node(1).Close() })
			select {
			case <-w.node(1).closed:
				return errors.New("the stores were closed under a view")
			case <-time.After(time.Minute):
				return nil
			}
		}))
	})
}

func TestAHostWhoseDiskFailsEnds(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		var broken atomic.Bool
		w.tune = func(node raft.NodeID, o *Options) {
			o.fs = errorfs.Wrap(o.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if node == 2 && broken.Load() && op.Kind == errorfs.OpFileSyncData && strings.Contains(op.Path, "log") {
					return errorfs.ErrInjected
				}
				return nil
			}))
		}
		w.start(1, 2, 3)
		leader, follower, _ := w.roles()
		w.wantAdd(follower, 1)
		broken.Store(true)
		w.wantAdd(follower, 2)
		wantError(t, w.node(leader).Err(), "injected", ErrClosed)
		wantError(t, w.node(leader).Close(), "injected")
	})
}

func TestGossipFindsANodeThatMoves(t *testing.T) {
	inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
		ips := map[raft.NodeID]string{1: ipOf(1), 2: ipOf(2), 3: ipOf(3)}
		w.tune = func(node raft.NodeID, o *Options) {
			o.Peers = nil
			o.Addr = ips[node] + ":0"
			o.Network = w.net.Host(ips[node])
			o.GossipListen = ips[node] + ":7001"
			o.Join = []string{ipOf(1) + ":7001"}
			o.GossipKey = make([]byte, 16)
		}
		w.start(1, 2, 3)
		w.wantAdd(3, 1)
		w.kill(3)
		ips[3] = "10.0.0.33"
		w.start(3)
		w.wantRead(3, 1)
		w.kill(1)
		w.wantAdd(3, 2)
	})
}

func TestStrangersAreRefused(t *testing.T) {
	for name, misconfigure := range map[string]func(*testing.T, *Options){
		"another cluster": func(_ *testing.T, o *Options) { o.Cluster = "other" },
		"wrong addresses": func(_ *testing.T, o *Options) {
			o.Peers = map[raft.NodeID]string{1: addrOf(2), 2: addrOf(1), 4: addrOf(4)}
		},
		"another authority": func(t *testing.T, o *Options) {
			o.TLS.Certificates[0] = tlstest.NewCA(t, "other").Node(t, ipOf(4)).TLS(t)
		},
		"ClientAuth without ClientCAs": func(t *testing.T, o *Options) {
			o.TLS.Certificates[0] = tlstest.NewCA(t, "other").Node(t, ipOf(4)).TLS(t)
		},
	} {
		inWorld(t, 1 /* groups */, func(t *testing.T, w *world) {
			ca := tlstest.NewCA(t, "ours")
			w.tune = func(node raft.NodeID, o *Options) {
				o.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Node(t, ipOf(node)).TLS(t)}}
				// Without ClientCAs, the host must use RootCAs. The system's authorities would refuse the members.
				if strings.HasPrefix(name, "ClientAuth") {
					o.TLS.ClientAuth = tls.RequireAndVerifyClientCert
				}
				if node == 4 {
					misconfigure(t, o)
					// Skip certificate checks, so that they are not the reason for the refusal.
					if name == "wrong addresses" {
						o.TLS.InsecureSkipVerify = true
					}
				}
			}
			w.start(1, 2, 4)
			w.wantAdd(1, 1)
			if _, err := add(w.timeout(time.Second), w.groupAt(4), "k"); err == nil {
				t.Errorf("a node with %s has changed the state", name)
			}
			w.wantRead(2, 1)
		})
	}
}

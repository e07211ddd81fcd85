package node

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
)

func TestExposure(t *testing.T) {
	tlsPaths := tlsfiles.Paths{CA: "a", Cert: "b", Key: "c"}
	key := make([]byte, 32)
	const local, wildcard = "127.0.0.1:7000", "0.0.0.0:7000"
	for name, test := range map[string]struct {
		o Options
		// wantErr is a part of the expected error. It is empty if the options are accepted.
		wantErr string
		// warnings is the expected number of warnings with --insecure.
		warnings int
	}{
		"loopback":          {o: Options{Listen: local, GossipListen: "[::1]:1", RespListen: "localhost:2", HTTPListen: "127.1.2.3:4"}},
		"all exposed":       {Options{Listen: wildcard, GossipListen: wildcard, RespListen: wildcard, HTTPListen: wildcard}, "--tls-ca", 4},
		"every address":     {Options{Listen: ":7000", GossipListen: local, RespListen: local, HTTPListen: local}, "--tls-ca", 1},
		"gRPC":              {Options{Listen: wildcard, GossipListen: local, RespListen: local, HTTPListen: local}, "--tls-ca", 1},
		"RESP":              {Options{Listen: local, GossipListen: local, RespListen: "10.0.0.1:1", HTTPListen: local}, "10.0.0.1:1", 1},
		"HTTP":              {Options{Listen: local, GossipListen: local, RespListen: local, HTTPListen: "[::]:1"}, "[::]:1", 1},
		"gossip":            {Options{Listen: local, GossipListen: "[::ffff:10.0.0.1]:1", RespListen: local, HTTPListen: local}, "10.0.0.1:1", 1},
		"with a zone":       {Options{Listen: "[fe80::1%lo]:1", GossipListen: local, RespListen: local, HTTPListen: local}, "fe80::1%lo", 1},
		"IPv4 in IPv6":      {o: Options{Listen: "[::ffff:127.0.0.1]:1", GossipListen: "[::ffff:127.0.0.1]:1", RespListen: local, HTTPListen: local}},
		"key without TLS":   {Options{Listen: wildcard, GossipListen: wildcard, RespListen: wildcard, HTTPListen: wildcard, GossipKey: key}, "--tls-ca", 3},
		"TLS without key":   {Options{Listen: wildcard, GossipListen: wildcard, RespListen: wildcard, HTTPListen: wildcard, TLS: tlsPaths}, "--gossip-key-file", 1},
		"TLS, local gossip": {o: Options{Listen: wildcard, GossipListen: local, RespListen: wildcard, HTTPListen: wildcard, TLS: tlsPaths}},
		"TLS and key":       {o: Options{Listen: wildcard, GossipListen: wildcard, RespListen: wildcard, HTTPListen: wildcard, TLS: tlsPaths, GossipKey: key}},
	} {
		var log bytes.Buffer
		test.o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		err := test.o.CheckExposure(t.Context())
		switch {
		case test.wantErr == "" && err != nil:
			t.Errorf("%s: %v", name, err)
		case test.wantErr != "" && (err == nil || !strings.Contains(err.Error(), test.wantErr) || !strings.Contains(err.Error(), "--insecure")):
			t.Errorf("%s: %v, want a refusal that mentions %s and --insecure", name, err, test.wantErr)
		}
		log.Reset()
		test.o.Insecure = true
		if err := test.o.CheckExposure(t.Context()); err != nil {
			t.Errorf("%s, with --insecure: %v", name, err)
		}
		if warnings := strings.Count(log.String(), "level=WARN"); warnings != test.warnings {
			t.Errorf("%s, with --insecure: %d warnings, want %d:\n%s", name, warnings, test.warnings, &log)
		}
	}
}

// The address is reserved for documentation, so the port could not open anyway.
func TestStartRefusesAnOpenPort(t *testing.T) {
	_, err := Start(Options{Name: "n", DataDir: t.TempDir(), Listen: "192.0.2.1:0", GossipListen: "127.0.0.1:0"})
	if err == nil || !strings.Contains(err.Error(), "is beyond loopback and has no TLS") {
		t.Errorf("got %v, want a refusal", err)
	}
}

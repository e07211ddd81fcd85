package cli

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/node"
)

func TestExposure(t *testing.T) {
	tlsPaths := tlsfiles.Paths{CA: "a", Cert: "b", Key: "c"}
	key := make([]byte, 32)
	const local, wildcard = "127.0.0.1:7000", "0.0.0.0:7000"
	for name, test := range map[string]struct {
		o node.Options
		// wantErr is a part of the expected error. It is empty if the options are accepted.
		wantErr string
		// warnings is the expected number of warnings with --insecure.
		warnings int
	}{
		"loopback":          {o: node.Options{Listen: local, GossipListen: "[::1]:1", RespListen: "localhost:2", HTTPListen: "127.1.2.3:4"}},
		"all exposed":       {node.Options{Listen: wildcard, GossipListen: wildcard, RespListen: wildcard, HTTPListen: wildcard}, "--tls-ca", 4},
		"every address":     {node.Options{Listen: ":7000", GossipListen: local, RespListen: local, HTTPListen: local}, "--tls-ca", 1},
		"gRPC":              {node.Options{Listen: wildcard, GossipListen: local, RespListen: local, HTTPListen: local}, "--tls-ca", 1},
		"RESP":              {node.Options{Listen: local, GossipListen: local, RespListen: "10.0.0.1:1", HTTPListen: local}, "10.0.0.1:1", 1},
		"HTTP":              {node.Options{Listen: local, GossipListen: local, RespListen: local, HTTPListen: "[::]:1"}, "[::]:1", 1},
		"gossip":            {node.Options{Listen: local, GossipListen: "[::ffff:10.0.0.1]:1", RespListen: local, HTTPListen: local}, "10.0.0.1:1", 1},
		"with a zone":       {node.Options{Listen: "[fe80::1%lo]:1", GossipListen: local, RespListen: local, HTTPListen: local}, "fe80::1%lo", 1},
		"IPv4 in IPv6":      {o: node.Options{Listen: "[::ffff:127.0.0.1]:1", GossipListen: "[::ffff:127.0.0.1]:1", RespListen: local, HTTPListen: local}},
		"key without TLS":   {node.Options{Listen: wildcard, GossipListen: wildcard, RespListen: wildcard, HTTPListen: wildcard, GossipKey: key}, "--tls-ca", 3},
		"TLS without key":   {node.Options{Listen: wildcard, GossipListen: wildcard, RespListen: wildcard, HTTPListen: wildcard, TLS: tlsPaths}, "--gossip-key-file", 1},
		"TLS, local gossip": {o: node.Options{Listen: wildcard, GossipListen: local, RespListen: wildcard, HTTPListen: wildcard, TLS: tlsPaths}},
		"TLS and key":       {o: node.Options{Listen: wildcard, GossipListen: wildcard, RespListen: wildcard, HTTPListen: wildcard, TLS: tlsPaths, GossipKey: key}},
	} {
		var log bytes.Buffer
		test.o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		err := CheckExposure(t.Context(), &test.o, false /* insecure */)
		switch {
		case test.wantErr == "" && err != nil:
			t.Errorf("%s: %v", name, err)
		case test.wantErr != "" && (err == nil || !strings.Contains(err.Error(), test.wantErr) || !strings.Contains(err.Error(), "--insecure")):
			t.Errorf("%s: %v, want a refusal that mentions %s and --insecure", name, err, test.wantErr)
		}
		log.Reset()
		if err := CheckExposure(t.Context(), &test.o, true /* insecure */); err != nil {
			t.Errorf("%s, with --insecure: %v", name, err)
		}
		if warnings := strings.Count(log.String(), "level=WARN"); warnings != test.warnings {
			t.Errorf("%s, with --insecure: %d warnings, want %d:\n%s", name, warnings, test.warnings, &log)
		}
	}
}

func TestPasswordFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "redis.password")
	read := func(content []byte) (exact, typed, log string, err error) {
		t.Helper()
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
		var lines bytes.Buffer
		secret, err := ReadPassword(slog.New(slog.NewTextHandler(&lines, nil)), "--resp-password-file", file)
		return secret.Exact, secret.Typed, lines.String(), err
	}
	for format, content := range saved.Variants("secret\n") {
		exact, typed, log, err := read(content)
		if exact != strings.TrimRight(string(content), "\r\n") || typed != "secret" || err != nil {
			t.Errorf("%s: got exact %q, typed %q, %v; want the file's bytes and the plain password", format, exact, typed, err)
		}
		if warned := strings.Contains(log, "as it was typed") && strings.Contains(log, file); warned != (exact != typed) || strings.Contains(log, "secret") {
			t.Errorf("%s: got the log %q, want a warning only if the two forms differ, and never the password", format, log)
		}
	}
	for content, warning := range map[string]string{
		"for Redis\r\nsecret\r\n": "has 2 lines",
		"Z\xfcrich":               "is not UTF-8 text",
		"{\\rtf1 secret\\\n}":     "is an RTF document",
	} {
		if exact, _, log, err := read([]byte(content)); exact != strings.TrimRight(content, "\r\n") || err != nil || !strings.Contains(log, "belong to the password") || !strings.Contains(log, warning) {
			t.Errorf("%q: got password %q, %v and log %q; want the exact bytes and a warning", content, exact, err, log)
		}
	}
	for _, content := range []string{" \n", "\t", "\ufeff\r\n", "\xff\xfe\r\x00\n\x00"} { // Release 0.2.0 accepted these as passwords.
		if exact, typed, log, err := read([]byte(content)); exact != strings.TrimRight(content, "\r\n") || typed != exact || err != nil || !strings.Contains(log, "belong to the password") {
			t.Errorf("%q: got password %q, typed %q, %v and log %q; want the exact bytes and a warning", content, exact, typed, err, log)
		}
	}
	for _, content := range []string{"", "\r\n"} {
		if _, _, _, err := read([]byte(content)); err == nil || err.Error() != "--resp-password-file "+file+" is empty" {
			t.Errorf("%q: got %v, want an error that the file is empty", content, err)
		}
	}
}

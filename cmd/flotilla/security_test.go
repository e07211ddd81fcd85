package main

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
	"github.com/flotilla-kv/flotilla/internal/base/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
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
		err := checkExposure(t.Context(), &test.o, false /* insecure */)
		switch {
		case test.wantErr == "" && err != nil:
			t.Errorf("%s: %v", name, err)
		case test.wantErr != "" && (err == nil || !strings.Contains(err.Error(), test.wantErr) || !strings.Contains(err.Error(), "--insecure")):
			t.Errorf("%s: %v, want a refusal that mentions %s and --insecure", name, err, test.wantErr)
		}
		log.Reset()
		if err := checkExposure(t.Context(), &test.o, true /* insecure */); err != nil {
			t.Errorf("%s, with --insecure: %v", name, err)
		}
		if warnings := strings.Count(log.String(), "level=WARN"); warnings != test.warnings {
			t.Errorf("%s, with --insecure: %d warnings, want %d:\n%s", name, warnings, test.warnings, &log)
		}
	}
}

// tlsArgs returns the command-line flags that name the files.
func tlsArgs(files tlstest.Files) []string {
	return []string{"--tls-ca", files.CA, "--tls-cert", files.Cert, "--tls-key", files.Key}
}

func TestTLSFlags(t *testing.T) {
	ca := tlstest.NewCA(t, "ca")
	files := tlstest.FilesIn(t.TempDir())
	files.Write(t, ca.Client(t), ca)
	start := []string{"start", "--name", "n", "--data-dir", t.TempDir(), "--listen", "127.0.0.1:0"}
	for name, test := range map[string]struct {
		args []string
		code int
		want string
	}{
		"only a CA":          {[]string{"status", "--tls-ca", files.CA}, exitUsage, "all three"},
		"no key":             {[]string{"get", "k", "--tls-ca", files.CA, "--tls-cert", files.Cert}, exitUsage, "all three"},
		"only a CA, bench":   {[]string{"bench", "--tls-ca", files.CA}, exitUsage, "all three"},
		"only a CA, check":   {[]string{"check", "--tls-ca", files.CA}, exitUsage, "all three"},
		"only a CA, start":   {append(start, "--tls-ca", files.CA), exitUsage, "all three"},
		"no such file":       {[]string{"status", "--tls-ca", "none", "--tls-cert", files.Cert, "--tls-key", files.Key}, exitFailed, "--tls-ca none: no such file"},
		"client cert, start": {append(start, tlsArgs(files)...), exitFailed, "serverAuth"},
		"dev":                {append([]string{"dev"}, tlsArgs(files)...), exitUsage, "flotilla start"},
	} {
		code, out, stderr := runCommand(t, test.args...)
		if code != test.code || out != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, test.want) {
			t.Errorf("%s: exit %d, %q, %q; want %d and a line about %q", name, code, out, stderr, test.code, test.want)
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
		secret, err := readPassword(slog.New(slog.NewTextHandler(&lines, nil)), "--resp-password-file", file)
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

func TestRedisTLSFilesAreReadHoweverTheyWereSaved(t *testing.T) {
	ca := tlstest.NewCA(t, "ca")
	files := tlstest.FilesIn(t.TempDir())
	files.Write(t, ca.Client(t), ca)
	flags := redisFlags{ca: files.CA, cert: files.Cert, key: files.Key}
	for _, path := range []string{files.CA, files.Cert, files.Key} {
		plain, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for name, content := range saved.Variants(string(plain)) {
			tlstest.Replace(t, path, content)
			if _, err := flags.server("rediss://localhost"); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		tlstest.Replace(t, path, plain)
	}
}

func TestStatusNamesANodeWithAnotherGossipKey(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		key := "the old key 0123"
		c.Adjust = func(_ int, o *node.Options) { o.GossipKey = []byte(key) }
		c.Bootstrap(3, smallShape)
		expectNamed := func(want ...uint64) {
			t.Helper()
			time.Sleep(45 * time.Second)
			var named []uint64
			for _, concern := range c.Status().Health.Concerns {
				if strings.Contains(concern.Text, "--gossip-key-file") {
					named = append(named, concern.NodeId)
				}
			}
			if !slices.Equal(named, want) {
				t.Errorf("the status names the nodes %v, want %v", named, want)
			}
		}
		key = "the new key 0123"
		c.restartAround(0, func() {})
		c.restartAround(1, func() {})
		expectNamed(c.ID(2))
		c.expect("status --check", exitOK, "its gossip reaches only 0 of 2 other nodes")
		c.restartAround(2, func() {})
		expectNamed()

		// Nodes that are down say nothing about the key.
		c.Kill(1)
		c.Kill(2)
		expectNamed()
		expectNamed()
	})
}

func TestGossipKeyFiles(t *testing.T) {
	file := filepath.Join(t.TempDir(), "gossip.key")
	read := func(content []byte) (string, error) {
		t.Helper()
		if err := os.WriteFile(file, content, 0o600); err != nil {
			t.Fatal(err)
		}
		key, err := readKey(file)
		return string(key), err
	}
	const key = "0123456789abcdef01234567"
	for format, content := range saved.Variants(key + "\n") {
		if got, err := read(content); got != key || err != nil {
			t.Errorf("%s: got %q, %v; want %q", format, got, err, key)
		}
	}
	for _, content := range []string{
		"\ufeff0123456789abc\n",   // 16 bytes with the byte-order mark, which release 0.2.0 accepted
		"0123456789\nabcd ",       // 16 bytes
		"\x00\xff0123456789abc\n", // random bytes that end with a newline
	} {
		want := content
		if len(want) == 17 {
			want = strings.TrimSuffix(want, "\n")
		}
		if got, err := read([]byte(content)); got != want || err != nil {
			t.Errorf("%q: got %q, %v; want %q", content, got, err, want)
		}
	}
	for content, want := range map[string]string{
		"short\n":                  " has 5 bytes: want 16, 24 or 32",
		"\ufeff" + key + "\nof n1": " has 30 bytes and begins with a byte-order mark and has 2 lines: want 16, 24 or 32 bytes",
	} {
		if _, err := read([]byte(content)); err == nil || err.Error() != "--gossip-key-file "+file+want {
			t.Errorf("%q: got %v, want an error that ends with %q", content, err, want)
		}
	}
}

package main

import (
	"crypto/tls"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
)

// TestTLSMistakes checks that each TLS misconfiguration yields one line that says what to do. Commands that make a
// single call and commands that use a key-value client take different paths, so it tests both.
func TestTLSMistakes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		ca, other := tlstest.NewCA(t, "ca"), tlstest.NewCA(t, "other")
		stub := func(pair tlstest.Pair, trusted *tlstest.CA) string {
			return newKVStub(t, grpc.Creds(credentials.NewTLS(&tls.Config{
				Certificates: []tls.Certificate{pair.TLS(t)},
				ClientAuth:   tls.RequireAndVerifyClientCert,
				ClientCAs:    trusted.Pool(),
			}))).addr
		}
		files := func(pair tlstest.Pair, trusted ...*tlstest.CA) []string {
			f := tlstest.FilesIn(t.TempDir())
			f.Write(t, pair, trusted...)
			return tlsArgs(f)
		}
		validFlags := files(ca.Client(t), ca)
		server := stub(ca.Node(t, "127.0.0.1"), ca)
		for name, test := range map[string]struct {
			server string
			flags  []string
			want   string
		}{
			"only the node has TLS":                    {server, nil, "requires TLS: add --tls-ca, --tls-cert and --tls-key"},
			"only the command has TLS":                 {newKVStub(t).addr, validFlags, "does not use TLS: omit --tls-ca"},
			"the command does not trust the node's CA": {stub(other.Node(t, "127.0.0.1"), ca), validFlags, "no CA in --tls-ca signed the node's certificate"},
			"the node does not trust the command's CA": {server, files(other.Client(t), ca, other), "does not trust the CA that signed the certificate in --tls-cert"},
			"the node's cert has another name":         {stub(ca.Node(t, "n1.example"), ca), validFlags, "does not name the host in --server"},
			"the node's cert has no name":              {stub(ca.Node(t), ca), validFlags, "does not name the host in --server"},
			"the node's cert has expired":              {stub(ca.Issue(t, tlstest.MakeExpired), ca), validFlags, "not valid yet"},
			"the command's cert has expired":           {server, files(ca.Issue(t, tlstest.MakeExpired), ca), "expired at"},
		} {
			for _, command := range [][]string{{"config", "show"}, {"get", "k", "--timeout", "300ms"}} {
				args := append(append(command, "--server", test.server), test.flags...)
				code, out, stderr := runCommand(t, args...)
				if code != exitFailed || out != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, test.want) {
					t.Errorf("%s, %s: exit %d, %q, %q; want a line about %q", name, command[0], code, out, stderr, test.want)
				}
			}
		}
		for _, command := range [][]string{{"put", "k", "v"}, {"get", "k"}} {
			args := append(append(command, "--server", server), validFlags...)
			if code, _, stderr := runCommand(t, args...); code != exitOK {
				t.Errorf("%v with correct TLS files: exit %d, %s", command, code, stderr)
			}
		}
		// The files can also come from the environment.
		for i, name := range []string{"FLOTILLA_TLS_CA", "FLOTILLA_TLS_CERT", "FLOTILLA_TLS_KEY"} {
			t.Setenv(name, validFlags[2*i+1])
		}
		if code, out, stderr := runCommand(t, "get", "k", "--server", server); code != exitOK || out != "v" {
			t.Errorf("from the environment: exit %d, %q, %s", code, out, stderr)
		}
	})
}

package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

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

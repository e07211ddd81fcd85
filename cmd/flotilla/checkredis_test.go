package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/measurecmd"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/node"
)

// shortCheck makes a few hundred operations in virtual time.
const shortCheck = "check --duration 150ms"

// bootstrapWithLag starts three nodes whose followers learn of a commit well after its client has. Without that, a
// follower that skips the read index would still return the latest value.
func (c testCluster) bootstrapWithLag() {
	c.Bootstrap(3, smallShape)
	c.SetDelay(10 * time.Millisecond)
}

// checkResult runs a check that must pass, and returns its JSON.
func (c testCluster) checkResult(flags string) (result measurecmd.CheckJSON) {
	c.t.Helper()
	printed := c.expect("check --duration 1s -o json "+flags, exitOK, "flotilla: covered ")
	if err := json.NewDecoder(strings.NewReader(printed)).Decode(&result); err != nil {
		c.t.Fatalf("%v: %s", err, printed)
	}
	return result
}

// TestCheckCoversRedisPorts and TestCheckCoversFollowers each turn the other kind of read off. So each shows that its
// kind is enough to find the planted bug of replicas that do not ask for a read index.
func TestCheckCoversRedisPorts(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.bootstrapWithLag()
		result := c.checkResult("--follower=false")
		if len(result.RedisPorts) != 3 || result.FollowerReads != 0 || result.Failed+result.Unknown != 0 {
			t.Errorf("got %+v, want three Redis ports, no follower read and no failure", result)
		}
		for _, p := range result.RedisPorts {
			if p.Ops == 0 || p.Error != "" {
				t.Errorf("the port %+v was not covered", p)
			}
		}
		if left := c.expect("scan", exitOK, ""); strings.Contains(left, "check-") {
			t.Errorf("keys are left behind:\n%s", left)
		}
	})
}

func TestCheckCoversFollowers(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.bootstrapWithLag()
		if result := c.checkResult("--no-redis"); result.FollowerReads == 0 || len(result.RedisPorts) != 0 {
			t.Errorf("got %+v, want follower reads and no Redis port", result)
		}
	})
}

// TestCheckPassesWithoutSomeRedisPorts also makes the advertised addresses lead to another cluster, which must get no
// key.
func TestCheckPassesWithoutSomeRedisPorts(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		c.expect(shortCheck+" --clients 1", exitOK, "not covered: the Redis port of n1: it takes --clients 2 or more")
		other := c.startAnother()
		for want, elsewhere := range map[string]nodetest.Dialer{
			"connection refused":            nodetest.DialRefused,
			"does not respond":              nodetest.DialSilent,
			"does not lead to this cluster": func(ctx context.Context, _ string) (net.Conn, error) { return other.dial(ctx, other.RESP(0)) },
		} {
			c.forward = c.ForwardingDialer(0, func(ctx context.Context, addr string) (net.Conn, error) {
				if addr == c.RESP(1) || addr == c.RESP(2) {
					return elsewhere(ctx, addr)
				}
				return c.dial(ctx, addr)
			})
			printed := c.expect(shortCheck+" --clients 4", exitOK, want)
			if !strings.Contains(printed, "Redis ports of 1 of 3 nodes") || strings.Count(printed, "not covered") != 2 {
				t.Errorf("with the error %q, the check does not say that it has covered one port of three:\n%s", want, printed)
			}
		}
		if keys := other.expect("scan", exitOK, ""); strings.Contains(keys, "check-") {
			t.Errorf("the other cluster has got keys:\n%s", keys)
		}
	})
}

func TestCheckLogsInAtRedisPorts(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		ca, nodeFiles, userFiles := tlstest.NewCA(t, "ca"), tlstest.FilesIn(t.TempDir()), tlstest.FilesIn(t.TempDir())
		nodeFiles.Write(t, ca.Node(t, c.Nodes[c.AddNode()].Host), ca)
		userFiles.Write(t, ca.Client(t), ca)
		c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Client(t).TLS(t)}}
		c.flags = strings.Join(tlsArgs(userFiles), " ")
		password, passwordFile := "", filepath.Join(t.TempDir(), "password")
		c.Adjust = func(_ int, o *node.Options) {
			o.TLS = tlsfiles.Paths(nodeFiles)
			o.RespPassword = password
		}
		c.Bootstrap(1, smallShape)
		const check, covered = shortCheck + " --clients 4", "Redis ports of 1 of 1 nodes"
		c.expect(check, exitOK, covered)

		password = "open-sesame"
		if err := os.WriteFile(passwordFile, []byte(password+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		c.Stop(0)
		c.Start(0)
		c.Settle()
		c.expect(check, exitOK, "log in with --redis-password-file")
		withPassword := check + " --redis-password-file " + passwordFile
		c.expect(withPassword, exitOK, covered)
		c.expect(withPassword+" --redis-user nobody", exitOK, "WRONGPASS")

		// A user who may not use the keys leaves the port uncovered, but does not fail the check.
		c.mustRun("user set viewer on +info --password-file " + passwordFile)
		c.expect(withPassword+" --redis-user viewer", exitOK, "not covered: the Redis port of n1: no operation was answered")
	})
}

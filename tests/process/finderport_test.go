//go:build process && long

package process

import (
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestFinderSecured checks that the finder port uses the same TLS settings and password as the Redis port, over both
// IPv4 and IPv6.
func TestFinderSecured(t *testing.T) {
	for name, host := range map[string]string{"IPv4": "127.0.0.1", "IPv6": "::1"} {
		t.Run(name, func(t *testing.T) {
			probe, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
			if err != nil {
				t.Skipf("SKIPPED: this machine has no %s: %v", name, err)
			}
			probe.Close()
			useSecuredFinder(t, host)
		})
	}
}

func useSecuredFinder(t *testing.T, host string) {
	const password = "open sesame"
	ca, c := tlstest.NewCA(t, "ca"), processes.New(t, 3)
	files, passwordFile := tlstest.FilesIn(t.TempDir()), filepath.Join(t.TempDir(), "password")
	files.Write(t, ca.Node(t, host), ca)
	if err := os.WriteFile(passwordFile, []byte(password), 0o600); err != nil {
		t.Fatal(err)
	}
	var finders []string
	for i, n := range c.Nodes {
		n.Host = host
		finders = append(finders, c.FinderAddr(i))
	}
	c.Flags = tlsFlags(files)
	c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.Node(t, host).TLS(t)}}
	c.Adjust = func(_ int, line []string) []string {
		return slices.Concat(line, tlsFlags(files), []string{"--resp-password-file", passwordFile})
	}
	c.Bootstrap(3, cluster.Shape{})

	tlsConfig := &tls.Config{RootCAs: ca.Pool()}
	clusterClient := redis.NewClusterClient(&redis.ClusterOptions{Addrs: finders[:1], Password: password, TLSConfig: tlsConfig, DialerRetries: 1})
	defer clusterClient.Close()
	sentinelClient := redis.NewFailoverClient(&redis.FailoverOptions{SentinelAddrs: finders, MasterName: "mymaster", SentinelPassword: password, Password: password, TLSConfig: tlsConfig})
	defer sentinelClient.Close()
	useClients := func(masters int) (master string) {
		t.Helper()
		wait.NoError(t, func() error {
			clusterClient.ReloadState(t.Context()) // the first slot map may predate the nodes' discovery of each other
			return writeAndScan(t.Context(), clusterClient, masters)
		})
		wait.NoError(t, func() error { return sentinelClient.MSet(t.Context(), "key:0", "a", "key:1", "b").Err() })
		wait.NoError(t, func() (err error) {
			for _, addr := range finders {
				if _, master, err = advertisedBy(t.Context(), &redis.Options{Addr: addr, Password: password, TLSConfig: tlsConfig, MaxRetries: -1}); err == nil {
					break
				}
			}
			return err
		})
		return master
	}
	master := useClients(3 /* masters */)

	for want, options := range map[string]*redis.Options{
		"NOAUTH":    {TLSConfig: tlsConfig},
		"WRONGPASS": {TLSConfig: tlsConfig, Password: "guess"},
	} {
		options.Addr = finders[0]
		// Retry until the error is a refusal, because a timeout proves nothing.
		wait.NoError(t, func() error {
			nodes, _, err := advertisedBy(t.Context(), options)
			if err == nil {
				t.Fatalf("the finder port names %v, want %s", nodes, want)
			}
			if !strings.Contains(err.Error(), want) {
				return fmt.Errorf("%w, want %s", err, want)
			}
			return nil
		})
	}

	wait.NoError(t, func() error { return checkRefusesPlainText(finders[0]) })

	victim := slices.Index([]string{c.RESP(0), c.RESP(1), c.RESP(2)}, master)
	if victim < 0 {
		t.Fatalf("the master %s is not the Redis port of a node", master)
	}
	c.Kill(victim)
	useClients(2 /* masters */)
}

// TestFinderPortTaken checks that a node warns and still serves if another program has its finder port. No client may
// be directed to that program.
func TestFinderPortTaken(t *testing.T) {
	c := processes.New(t, 3)
	listener, err := net.Listen("tcp", c.FinderAddr(1))
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	c.Bootstrap(len(c.Nodes), cluster.Shape{})
	c.Process(1).WaitLine("the finder port is closed", wait.Deadline)
	wait.NoError(t, func() error { return c.Redis(1).Set(t.Context(), "key:0", "v", 0).Err() })

	if master := waitAdvertised(t, c, 0, 2); master != 0 && master != 2 {
		t.Errorf("the master is n%d, want a node whose finder port is open", master+1)
	}
	sentinel := redis.NewSentinelClient(&redis.Options{Addr: c.FinderAddr(0)})
	defer sentinel.Close()
	clusterClient := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{c.FinderAddr(0)}})
	defer clusterClient.Close()
	wait.NoError(t, func() error {
		others, err := sentinel.Sentinels(t.Context(), "mymaster").Result()
		others = slices.DeleteFunc(others, func(s map[string]string) bool { return s["flags"] == "s_down,sentinel,disconnected" })
		if err != nil || len(others) != 1 || net.JoinHostPort(others[0]["ip"], others[0]["port"]) != c.FinderAddr(2) {
			return fmt.Errorf("the other Sentinels that are up are %v (%v), want only n3", others, err)
		}
		clusterClient.ReloadState(t.Context())
		return writeAndScan(t.Context(), clusterClient, 2 /* wantMasters */)
	})
}

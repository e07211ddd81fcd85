//go:build process

package process

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestFinderSecured: the finder port has the TLS and the password of the Redis port, with addresses of both families.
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
	ca, c := tlstest.NewCA(t, "ca"), newCluster(t, 3)
	at := func(i, offset int) string { return net.JoinHostPort(host, strconv.Itoa(c.ports[i]+offset)) }
	files, passwordFile := tlstest.FilesIn(t.TempDir()), filepath.Join(t.TempDir(), "password")
	files.Write(t, ca.Node(t, host), ca)
	if err := os.WriteFile(passwordFile, []byte(password), 0o600); err != nil {
		t.Fatal(err)
	}
	var finders []string
	for i := range c.nodes {
		name := fmt.Sprint("n", i+1)
		c.nodes[i] = launch(t, name, append(flagsAfter("start", files), "--name", name, "--data-dir", c.dataDir(i), "--listen", at(i, 0),
			"--join", at((i+1)%3, 1), "--join", at((i+2)%3, 1), "--resp-password-file", passwordFile)...)
		finders = append(finders, at(i, 4))
	}
	for _, n := range c.nodes {
		n.WaitLine("flotilla: waiting for init", finderPatience)
	}
	if _, stderr, code := flotilla(t, append(flagsAfter("init", files), "--server", at(0, 0))...); code != 0 {
		t.Fatalf("init: exit %d: %s", code, stderr)
	}
	for i := range c.nodes {
		c.waitReady(i)
	}

	trust := &tls.Config{RootCAs: ca.Pool()}
	clustered := redis.NewClusterClient(&redis.ClusterOptions{Addrs: finders[:1], Password: password, TLSConfig: trust, DialerRetries: 1})
	defer clustered.Close()
	failover := redis.NewFailoverClient(&redis.FailoverOptions{SentinelAddrs: finders, MasterName: "mymaster", SentinelPassword: password, Password: password, TLSConfig: trust})
	defer failover.Close()
	use := func(masters int) (master string) {
		t.Helper()
		processes.Eventually(t, finderPatience, func() error {
			clustered.ReloadState(t.Context()) // the first map may be from before the nodes heard each other
			return writeAndScan(t.Context(), clustered, masters)
		})
		processes.Eventually(t, finderPatience, func() error { return failover.MSet(t.Context(), "key:0", "a", "key:1", "b").Err() })
		processes.Eventually(t, finderPatience, func() (err error) {
			for _, addr := range finders {
				if _, master, err = namedBy(t.Context(), &redis.Options{Addr: addr, Password: password, TLSConfig: trust, MaxRetries: -1}); err == nil {
					break
				}
			}
			return err
		})
		return master
	}
	master := use(3)

	for want, options := range map[string]*redis.Options{
		"NOAUTH":    {TLSConfig: trust},
		"WRONGPASS": {TLSConfig: trust, Password: "guess"},
	} {
		options.Addr = finders[0]
		processes.Eventually(t, finderPatience, func() error { // a timeout proves nothing
			nodes, _, err := namedBy(t.Context(), options)
			if err == nil {
				t.Fatalf("the finder port names %v, want %s", nodes, want)
			}
			if !strings.Contains(err.Error(), want) {
				return fmt.Errorf("%w, want %s", err, want)
			}
			return nil
		})
	}

	processes.Eventually(t, finderPatience, func() error { return refusesPlainText(finders[0]) })

	victim := slices.Index([]string{at(0, 2), at(1, 2), at(2, 2)}, master)
	if victim < 0 {
		t.Fatalf("the master %s is not the Redis port of a node", master)
	}
	c.nodes[victim].Kill()
	use(2)
}

func refusesPlainText(addr string) error {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(5 * time.Second))
	fmt.Fprint(conn, "*1\r\n$4\r\nPING\r\n")
	if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(line, "this port speaks TLS") {
		return fmt.Errorf("PING without TLS gets %q (%v)", line, err)
	}
	return nil
}

func flagsAfter(command string, files tlstest.Files) []string {
	return append([]string{command}, flags(files)...)
}

// TestFinderPortTaken: a node whose finder port belongs to another program warns and serves. No client is sent to that program.
func TestFinderPortTaken(t *testing.T) {
	c := newCluster(t, 3)
	other, err := net.Listen("tcp", c.finder(1))
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	c.bringUp()
	c.nodes[1].WaitLine("the finder port is closed", finderPatience)
	processes.Eventually(t, finderPatience, func() error { return c.redis(1).Set(t.Context(), "key:0", "v", 0).Err() })

	if master := c.waitNamed(0, 2); master != 0 && master != 2 {
		t.Errorf("the master is n%d", master+1)
	}
	sentinel := redis.NewSentinelClient(&redis.Options{Addr: c.finder(0)})
	defer sentinel.Close()
	clustered := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{c.finder(0)}})
	defer clustered.Close()
	processes.Eventually(t, finderPatience, func() error {
		others, err := sentinel.Sentinels(t.Context(), "mymaster").Result()
		if err != nil || len(others) != 1 || net.JoinHostPort(others[0]["ip"], others[0]["port"]) != c.finder(2) {
			return fmt.Errorf("the other Sentinels are %v (%v), want only n3", others, err)
		}
		clustered.ReloadState(t.Context())
		return writeAndScan(t.Context(), clustered, 2)
	})
}

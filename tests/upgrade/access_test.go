//go:build process && long

package upgrade

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// Feature level 9 refuses clients that release 0.8.0 admits. These tests roll clusters of that release forth, back and
// forth again under load, and finish the upgrade. No request may fail, unless upgrade finish has named its client.

// accessRoll is a cluster of release 0.8.0 with its clients.
type accessRoll struct {
	rollingUpgrade
	release      releases.Release
	old, current build
	// ca is nil without TLS. With TLS, commands use the certificate of ops.
	ca *tlstest.CA
	// program is the Go client of the release, and counters are its running processes.
	program  string
	counters []*processes.Process
}

func beginAccessRoll(t *testing.T, ca *tlstest.CA, nodes int, nodeFlags ...string) *accessRoll {
	return beginAccessRollFrom(t, releases.Named("0.8.0"), ca, nodes, nodeFlags...)
}

func beginAccessRollFrom(t *testing.T, release releases.Release, ca *tlstest.CA, nodes int, nodeFlags ...string) *accessRoll {
	r := &accessRoll{release: release, old: releasedBuild(t, release), current: currentBuild(t), ca: ca}
	newCluster(t, slices.Repeat([]build{r.old}, nodes), cluster.Shape{Shards: 16, Groups: 2, Replicas: nodes}, func(c *mixedCluster) {
		r.mixedCluster = c
		tlsOfNodes := make([][]string, nodes)
		if ca != nil {
			for i, n := range c.Nodes {
				tlsOfNodes[i] = r.flagsOf(r.serverCertificate(n.Name))
			}
			c.Flags, c.TLS = r.as("ops"), r.configOf(ca.User(t, "ops"))
		}
		adjust := c.Adjust
		c.Adjust = func(i int, line []string) []string { return slices.Concat(adjust(i, line), tlsOfNodes[i], nodeFlags) }
	})
	return r
}

// serverCertificate returns a certificate that is valid for the host of all nodes.
func (r *accessRoll) serverCertificate(name string) tlstest.Pair {
	return r.ca.NodeWith(r.t, func(c *x509.Certificate) { c.Subject.CommonName = name }, "127.0.0.1")
}

func (r *accessRoll) flagsOf(pair tlstest.Pair) []string {
	files := tlstest.FilesIn(r.t.TempDir())
	files.Write(r.t, pair, r.ca)
	return []string{"--tls-ca", files.CA, "--tls-cert", files.Cert, "--tls-key", files.Key}
}

func (r *accessRoll) as(name string) []string { return r.flagsOf(r.ca.User(r.t, name)) }

func (r *accessRoll) configOf(pair tlstest.Pair) *tls.Config {
	return &tls.Config{RootCAs: r.ca.Pool(), Certificates: []tls.Certificate{pair.TLS(r.t)}}
}

// count starts a Go client that increments a key.
func (r *accessRoll) count(key string, flags ...string) {
	if r.program == "" {
		r.program = r.release.BuildProgram(r.t, filepath.Join(releases.Root(r.t), "tests/upgrade/testdata/counter"))
	}
	args := append([]string{"-servers", strings.Join(r.Servers(), ","), "-timeout", wait.Deadline.String(), "-key", key}, flags...)
	counter := processes.Launch(r.t, r.program, key, args...)
	counter.WaitLine("counted", wait.Deadline)
	r.counters = append(r.counters, counter)
}

// countAtRedisPorts starts a Redis client for each node.
func (r *accessRoll) countAtRedisPorts(config *tls.Config, password string) {
	r.redisLoad = r.startRedisLoadWith(func(i int) *redis.Client {
		return r.RedisWith(redis.Options{Addr: r.RESP(i), TLSConfig: config, Password: password})
	})
}

func (r *accessRoll) rollThereAndBackAndThere() {
	for _, b := range []build{r.current, r.old, r.current} {
		for i := range r.Nodes {
			r.replace(i, b)
			r.waitHealthy()
		}
	}
	r.awaitRequests()
}

// awaitRequests waits until every client has made more requests.
func (r *accessRoll) awaitRequests() {
	r.t.Helper()
	for _, counter := range r.counters {
		before := counter.Tail(1)
		wait.NoError(r.t, func() error {
			select {
			case <-counter.Exited:
				return wait.Permanent(fmt.Errorf("the client of %s has failed: %s", counter.Name, counter.Tail(3)))
			default:
			}
			if counter.Tail(1) == before {
				return errors.New("no further requests of " + counter.Name)
			}
			return nil
		})
	}
	for _, counter := range r.redisLoad.counters {
		before := counter.commandsSent.Load()
		wait.For(r.t, "further Redis commands", func() bool { return counter.commandsSent.Load() > before+20 })
	}
}

// stopLastCounter stops the Go client that was started last, which must not have failed.
func (r *accessRoll) stopLastCounter() {
	r.t.Helper()
	last := len(r.counters) - 1
	r.counters[last].Terminate(wait.Deadline)
	r.counters = r.counters[:last]
}

// checkClients checks that all clients still work, and that none of their requests has failed.
func (r *accessRoll) checkClients() {
	r.t.Helper()
	r.awaitRequests()
	r.redisLoad.check(r.t)
	for len(r.counters) > 0 {
		r.stopLastCounter()
	}
}

// expect runs a command with further flags. It checks the exit status, and that the output has the texts.
func (r *accessRoll) expect(line string, flags []string, code int, texts ...string) (output string) {
	r.t.Helper()
	stdout, stderr, got := r.Run(append(strings.Fields(line), flags...)...)
	output = stdout + stderr
	if got != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(output, text) }) {
		r.t.Fatalf("flotilla %s: exit %d, want %d and %q:\n%s", line, got, code, texts, output)
	}
	return output
}

// expectRefusedFinish checks that upgrade finish changes nothing, and names exactly these obstacles.
func (r *accessRoll) expectRefusedFinish(flags []string, obstacles ...string) {
	r.t.Helper()
	output := r.expect("upgrade finish", flags, 1, append(obstacles, "nothing has changed")...)
	_, list, _ := strings.Cut(output, "nothing has changed")
	if got := strings.Count(list, "; ") + 1; got != len(obstacles) {
		r.t.Errorf("upgrade finish names %d obstacles, want only %q:\n%s", got, obstacles, output)
	}
}

func TestAccessWithoutTLS(t *testing.T) {
	r := beginAccessRoll(t, nil /* ca */, 3)
	r.count("anonymous")
	r.countAtRedisPorts(nil, "")
	r.rollThereAndBackAndThere()
	r.MustRun("upgrade", "finish")
	r.expect("put k v", nil, 0)
	r.checkClients()
}

func TestAccessWithARedisPassword(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	tlstest.Replace(t, file, []byte("secret\n"))
	login := []string{"--login-password-file", file}
	r := beginAccessRoll(t, nil /* ca */, 3, "--resp-password-file", file)
	r.expect("put k v", login, 0)
	r.count("with-password", "-password", "secret")
	r.countAtRedisPorts(nil, "secret")
	r.rollThereAndBackAndThere()
	r.expect("upgrade status", nil, 0, "all nodes support feature level 9")

	r.count("anonymous")
	r.expectRefusedFinish(nil, "last seen from 127.0.0.1")
	r.expectRefusedFinish([]string{"--adopt-clients"}, "has not sent the password")
	r.withCommandsOf(r.old, func() { r.expectRefusedFinish(nil, "last seen from 127.0.0.1") })
	r.awaitRequests()
	r.stopLastCounter()
	r.expect("upgrade finish --force", nil, 0, "now needs the password")

	r.waitHealthy()
	r.expect("get k", nil, 1, "--login-password-file")
	r.expect("get k", login, 0, "v")
	r.expect("user set app on", nil, 1, "--login-password-file")
	r.expect("user set app on --rescue", nil, 0)
	r.checkClients()
}

func TestAccessWithTLSAndNoUsers(t *testing.T) {
	r := beginAccessRoll(t, tlstest.NewCA(t, "ca"), 3)
	r.expect("put k v", r.as("nightly"), 0)
	r.count("app", r.as("app")...)
	// The jobs of the chart use the certificate of a node.
	r.count("job", r.flagsOf(r.serverCertificate("n2"))...)
	r.countAtRedisPorts(r.configOf(r.ca.User(t, "cache")), "")
	asNode := r.RedisWith(redis.Options{Addr: r.RESP(0), TLSConfig: r.configOf(r.serverCertificate("n3"))})
	r.rollThereAndBackAndThere()
	if err := asNode.Ping(t.Context()).Err(); err != nil {
		t.Error(err)
	}

	clients := []string{`"app"`, `"cache"`, `"nightly"`, `"ops"`}
	r.expectRefusedFinish(nil, clients...)
	r.withCommandsOf(r.old, func() { r.expectRefusedFinish(nil, clients...) })
	r.expectRefusedFinish([]string{"--force"}, `"ops"`)
	// The refusals have left the way back open.
	r.replace(0, r.old)
	r.waitHealthy()
	r.replace(0, r.current)
	r.waitHealthy()
	r.expect("upgrade finish --adopt-clients", nil, 0, append(clients, "rights are now enforced")...)

	r.awaitRequests()
	r.expect("get k", r.as("nightly"), 0, "v")
	r.expect("get k", r.as("yearly"), 1, `flotilla user set "yearly"`)
	asNode = r.RedisWith(redis.Options{Addr: r.RESP(0), TLSConfig: r.configOf(r.serverCertificate("n3"))})
	if err := asNode.Ping(t.Context()).Err(); err != nil {
		t.Errorf("the certificate of a node at the Redis port: %v", err)
	}
	r.checkClients()

	// An operator who has lost every user gets back in as docs/security.md says.
	r.expect("user delete app cache nightly ops", nil, 0)
	r.expect("user list", nil, 1, "NOPERM")
	r.expect("user set ops reset on ~* &* +@all", r.flagsOf(r.serverCertificate("n1")), 0)
	r.expect("get k", nil, 0, "v")
}

// TestAccessWithOneCommonName has a client whose certificate differs from that of a node only in its host.
func TestAccessWithOneCommonName(t *testing.T) {
	r := beginAccessRoll(t, tlstest.NewCA(t, "ca"), 1)
	ofApp := r.flagsOf(r.ca.NodeWith(t, func(c *x509.Certificate) { c.Subject.CommonName = "n1" }, "app.svc"))
	r.expect("user set ops on ~* &* +@all", nil, 0)
	r.expect("put k v", ofApp, 0)
	r.restart(0, r.current)
	r.waitHealthy()
	r.expect("get k", r.flagsOf(r.serverCertificate("n1")), 0)

	const client = `the client "n1"`
	r.expectRefusedFinish(nil, client)
	r.expectRefusedFinish(append(ofApp, "--adopt-clients", "--force"), client)
	r.expect("upgrade finish --force", nil, 0, client, "is now refused")
}

func TestAccessWithUsersThatAreNotEnforced(t *testing.T) {
	r := beginAccessRoll(t, tlstest.NewCA(t, "ca"), 3)
	for _, user := range []string{"ops on ~* &* +@all", "app on ~app:* +@all >secret", "default resetkeys ~redis-*", "left on ~* +@all", "fired on ~* +@all",
		"n1 on ~* +get", "shop on ~shop:* +@all"} {
		r.expect("user set "+user, nil, 0)
	}
	r.expect("put k v", r.as("left"), 0)
	r.expect("user delete left fired", nil, 0)
	ofShop, ofWeb := r.flagsOf(r.serverCertificate("shop")), r.flagsOf(r.serverCertificate("web"))
	r.count("app:1", r.as("app")...)
	r.count("app:2", append(r.as("shared"), "-user", "app", "-password", "secret")...)
	r.count("shop:1", ofShop...)
	r.count("web:1", ofWeb...)
	r.countAtRedisPorts(r.configOf(r.ca.User(t, "cache")), "")
	r.rollThereAndBackAndThere()
	r.expect("put k v", r.as("fired"), 0)

	r.expectRefusedFinish(nil, `user "n1"`, `"cache"`, `"fired"`, `"web"`)
	r.expectRefusedFinish([]string{"--adopt-clients"}, `user "n1"`, `"web"`)
	r.expect("user delete n1", nil, 0)
	r.expect("user set web on ~web:* +@all", nil, 0)
	r.expect("upgrade finish --adopt-clients", nil, 0, `created the user "cache"`, `"fired"`)

	r.awaitRequests()
	r.expect("get redis-n1", r.as("cache"), 0)
	for _, flags := range [][]string{r.as("cache"), r.as("fired"), r.as("left"), r.as("shared"), ofShop, ofWeb, r.flagsOf(r.serverCertificate("fired"))} {
		r.expect("get k", flags, 1, "NOPERM")
	}
	if output := r.expect("user get cache", nil, 0, "~redis-*"); strings.Contains(output, "nopass") {
		t.Errorf("any client can log in as the adopted user: %s", output)
	}
	r.checkClients()
}

func TestAccessWithEnforcedRightsAndAnOpenDefault(t *testing.T) {
	r := beginAccessRoll(t, tlstest.NewCA(t, "ca"), 3)
	for _, line := range []string{"user set ops on ~* &* +@all", "access enforce", "user set default resetkeys ~redis-*"} {
		r.expect(line, nil, 0)
	}
	r.count("ops:1", r.as("ops")...)
	r.countAtRedisPorts(r.configOf(r.ca.User(t, "cache")), "")
	r.rollThereAndBackAndThere()

	r.expectRefusedFinish(nil, `"cache"`)
	r.expect("upgrade finish --adopt-clients", nil, 0, `created the user "cache"`)
	r.checkClients()
	stranger := r.RedisWith(redis.Options{Addr: r.RESP(0), TLSConfig: r.configOf(r.ca.User(t, "stranger"))})
	if err := stranger.Get(t.Context(), "redis-n1").Err(); !redis.HasErrorPrefix(err, "NOAUTH") {
		t.Errorf("a certificate without a user gets %v, want NOAUTH", err)
	}
}

func TestAccessWithEnforcedRightsAndAStandby(t *testing.T) {
	ca, key := tlstest.NewCA(t, "ca"), filepath.Join(t.TempDir(), "key")
	tlstest.Replace(t, key, []byte(strings.Repeat("k", 32)))
	location := []string{filepath.Join(t.TempDir(), "archive"), "--key-file", key}
	r, standby := beginAccessRoll(t, ca, 3), beginAccessRoll(t, ca, 1)
	for _, line := range []string{"user set ops on ~* &* +@all", "user set app on ~app:* ~redis-* +@all", "access enforce"} {
		r.expect(line, nil, 0)
	}
	r.expect("get k", r.as("stranger"), 1, "NOPERM")
	r.count("app:1", r.as("app")...)
	r.countAtRedisPorts(r.configOf(ca.User(t, "app")), "")
	archive := processes.Launch(t, r.old.path, "archive", r.Args(append([]string{"backup", "archive", "--every", "1s"}, location...)...)...)
	archive.WaitLine("The archive begins", wait.Deadline)
	followWith := func(b build) *processes.Process {
		follow := processes.Launch(t, b.path, "follow", standby.Args(append([]string{"follow", "--temp", t.TempDir()}, location...)...)...)
		follow.WaitLine("follows it", wait.Deadline)
		return follow
	}
	follow := followWith(r.old)
	for _, b := range []build{r.current, r.old, r.current} {
		follow.Terminate(wait.Deadline)
		standby.restart(0, b)
		follow = followWith(b)
	}
	r.rollThereAndBackAndThere()

	// A standby gets the rights of its primary only when it takes over.
	standby.expectRefusedFinish(nil, `"ops"`)
	standby.expect("upgrade finish --adopt-clients", nil, 0)
	archive.Terminate(wait.Deadline)
	processes.Launch(t, r.current.path, "archive", r.Args(append([]string{"backup", "archive", "--every", "1s"}, location...)...)...)
	r.expect("upgrade finish", nil, 0)
	r.checkClients()

	want := r.MustRun("get", "app:1")
	r.expect("freeze", nil, 0)
	standby.expect("take-over --temp "+t.TempDir(), location, 0, "No write is lost")
	standby.expect("get app:1", standby.as("app"), 0, want)
	standby.expect("get redis-n1", standby.as("stranger"), 1, "NOPERM")
}

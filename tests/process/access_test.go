//go:build process && long

package process

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// accessCluster is a cluster with TLS, and with certificates for its users. Nodes n1 and n2 have a Redis password, so
// only n3 asks Redis clients for a certificate.
type accessCluster struct {
	*tlsCluster
	ca *tlstest.CA
	// certificates maps a common name to its files.
	certificates map[string]tlstest.Files
	// securityManual is the text of docs/security.md, followed by that of its reference.
	securityManual string
	// passwords maps a user to its password.
	passwords map[string]string
}

func startAccessCluster(t *testing.T) *accessCluster {
	ca := tlstest.NewCA(t, "ca")
	var manual []byte
	for _, page := range []string{"../../docs/security.md", "../../docs/reference/security.md"} {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		manual = append(manual, text...)
	}
	c := &accessCluster{tlsCluster: newTLSCluster(t, ca), ca: ca, securityManual: string(manual), passwords: map[string]string{"default": "shared"}}
	c.certificates = map[string]tlstest.Files{"node": c.files[0]}
	password := c.writeFile("redis.password", c.passwords["default"]+"\n")
	addTLSFlags := c.Adjust
	c.Adjust = func(i int, line []string) []string {
		if i < 2 {
			line = append(line, "--resp-password-file", password)
		}
		return addTLSFlags(i, line)
	}
	// Access rules do not apply to a node's certificate.
	c.TLS = &tls.Config{RootCAs: c.trustedCAs, Certificates: []tls.Certificate{ca.Node(t, "127.0.0.1").TLS(t)}}
	c.StartAll()
	c.mustRunAs("ops", "init", "--wait", "--shards", "16", "--server", strings.Join(c.Servers(), ","))
	c.Settle()
	return c
}

func (c *accessCluster) writeFile(name, content string) (path string) {
	path = filepath.Join(c.dir, name)
	tlstest.Replace(c.t, path, []byte(content))
	return path
}

func (c *accessCluster) issueCertificate(name string) tlstest.Pair {
	return c.ca.Issue(c.t, func(x *x509.Certificate) { x.Subject.CommonName = name })
}

// argsAs returns a command line with the certificate of a user.
func (c *accessCluster) argsAs(user string, args ...string) []string {
	if _, ok := c.certificates[user]; !ok {
		c.certificates[user] = tlstest.FilesIn(c.t.TempDir())
		c.certificates[user].Write(c.t, c.issueCertificate(user), c.ca)
	}
	return slices.Concat([]string{"--server", c.GRPC(0)}, tlsFlags(c.certificates[user]), args)
}

func (c *accessCluster) mustRunAs(user string, args ...string) string {
	c.t.Helper()
	stdout, stderr, code := flotilla(c.t, c.argsAs(user, args...)...)
	if code != 0 {
		c.t.Fatalf("%s: %q: exit %d: %s%s", user, args, code, stdout, stderr)
	}
	return stdout
}

// wantOutput runs the command line as user. It checks that the exit code equals code, and that the output contains all
// texts.
func (c *accessCluster) wantOutput(user, line string, code int, texts ...string) {
	c.t.Helper()
	stdout, stderr, got := flotilla(c.t, c.argsAs(user, strings.Fields(line)...)...)
	output := strings.Join(strings.Fields(stdout+stderr), " ")
	if got != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(output, text) }) {
		c.t.Errorf("%s: %s: exit %d, want %d and %q:\n%s%s", user, line, got, code, texts, stdout, stderr)
	}
}

// createFromManual creates a user with the first command that the manual shows for it, and waits until all nodes know
// the user.
func (c *accessCluster) createFromManual(user string) {
	c.t.Helper()
	match := regexp.MustCompile(`(?m)^flotilla user set ` + user + ` '([^']*)'( --generate-password)?`).FindStringSubmatch(c.securityManual)
	if match == nil {
		c.t.Fatalf("the manual does not create the user %s", user)
	}
	out := c.mustRunAs("ops", append([]string{"user", "set", user, match[1]}, strings.Fields(match[2])...)...)
	c.passwords[user] = strings.TrimSpace(out)
	c.waitUsers()
}

// waitUsers waits until all nodes have the same users.
func (c *accessCluster) waitUsers() {
	c.t.Helper()
	latest := c.mustRunAs("node", "user", "list")
	for i := 1; i < len(c.Nodes); i++ {
		wait.NoError(c.t, func() error {
			if got := c.mustRunAs("node", "user", "list", "--server", c.GRPC(i)); got != latest {
				return fmt.Errorf("n%d has the users\n%s", i+1, got)
			}
			return nil
		})
	}
}

// login returns a Redis client for database db at n2. It authenticates with only a password.
func (c *accessCluster) login(user string, db int) *redis.Client {
	return c.RedisWith(redis.Options{Addr: c.RESP(1), Username: user, Password: c.passwords[user], DB: db, TLSConfig: &tls.Config{RootCAs: c.trustedCAs}})
}

// loginWithCertificate returns a Redis client for n3 that authenticates with only the current client certificate.
func (c *accessCluster) loginWithCertificate() *redis.Client {
	return c.RedisWith(redis.Options{Addr: c.RESP(2), TLSConfig: c.clientTLSConfig()})
}

// wantReply prints the reply of a Redis command followed by its error, and checks that this text contains want. For
// example, "1<nil>" is the reply 1 without an error.
func (c *accessCluster) wantReply(r *redis.Client, line, want string) {
	c.t.Helper()
	var args []any
	for word := range strings.FieldsSeq(line) {
		args = append(args, word)
	}
	if got := fmt.Sprint(r.Do(c.t.Context(), args...).Result()); !strings.Contains(got, want) {
		c.t.Errorf("%s: %s: %s; want %s", r.Options().Username, line, got, want)
	}
}

// pageStatus requests the web page of n1 as user, and returns the HTTP status code. If user is empty, it sends no login.
func (c *accessCluster) pageStatus(user string) int {
	c.t.Helper()
	login := ""
	if user != "" {
		login = user + ":" + c.passwords[user] + "@"
	}
	response, err := c.HTTPClient(&tls.Config{RootCAs: c.trustedCAs}).Get("https://" + login + c.HTTP(0) + "/")
	if err != nil {
		c.t.Fatal(err)
	}
	response.Body.Close()
	return response.StatusCode
}

// TestAccessManual follows the steps in docs/security.md. It reads the rules of the users from that page and its
// reference.
func TestAccessManual(t *testing.T) {
	c := startAccessCluster(t)
	c.enforce()
	c.tryApplication()
	c.tryDashboardAndTenant()
	c.tryBackups()
	c.saveAndLoadUsers()

	c.wantOutput("ops", "events", 0, "set-user user app - ops", "enforce-access cluster - ops")
	c.wantOutput("ops", "access status", 0, "rights are enforced", "latest refusals")
	c.wantOutput("ops", "user set ops -@admin", 0, "your own user", "a node's certificate")
	c.wantOutput("ops", "user set ops +@all", 1, `it needs the rule "+acl|setuser"`)
	c.mustRunAs("node", "user", "set", "ops", "+@all")
	c.mustRunAs("ops", "access", "enforce", "--off")
	c.wantOutput("ops", "user delete app", 0, "deleted 1 user", "may now do everything")
	c.mustRunAs("app", "status")

	c.Kill(2)
	c.wantOutput("ops", "access enforce", 1, "node n3 did not answer", "--force")
	c.wantOutput("ops", "access enforce --force", 0, "rights are enforced")
}

// enforce turns the enforcement of rights off and on again, and checks what is refused before and after.
func (c *accessCluster) enforce() {
	c.wantOutput("report", "put other 1", 1, `flotilla user set "report"`)
	c.createFromManual("ops")
	if got := c.pageStatus("ops"); got != http.StatusOK {
		c.t.Errorf("the page with the password of ops: got status %d, want 200", got)
	}
	c.mustRunAs("ops", "access", "enforce", "--off")
	c.mustRunAs("report", "put", "other", "1")
	c.wantOutput("ops", "access status", 0, "rights are not enforced", "1 would be refused", `there is no user "report"`, "everybody may look")
	c.wantOutput("report", "access enforce --force", 1, "lock you out")
	c.wantOutput("ops", "access enforce", 1, `there is no user "report"`, "nothing was changed, because 1 client would be refused")
	c.mustRunAs("report", "get", "other")
	c.mustRunAs("ops", "user", "set", "report", "on", "%R~*", "+get", "+acl|log", "+acl|setuser")
	c.wantOutput("ops", "access enforce", 0, "0 would be refused", "rights are enforced")
	c.wantOutput("stranger", "get other", 1, `user "stranger" does not exist`, "--tls-cert")
	if got := c.pageStatus(""); got != http.StatusUnauthorized {
		c.t.Errorf("the page without a password: got status %d, want 401", got)
	}
	c.wantReply(c.login("default", 0), "GET other", "1<nil>")
	c.useClientCert(c.issueCertificate("stranger"))
	wait.NoError(c.t, func() error {
		if err := c.loginWithCertificate().Get(c.t.Context(), "other").Err(); err == nil || !strings.HasPrefix(err.Error(), "NOAUTH") {
			return fmt.Errorf("a client with an unknown certificate and no password got %v, want NOAUTH", err)
		}
		return nil
	})
	c.mustRunAs("ops", "user", "set", "default", "off")
	c.waitUsers()
	c.wantReply(c.login("default", 0), "GET other", "WRONGPASS")
}

func (c *accessCluster) tryApplication() {
	c.createFromManual("app")
	app := c.login("app", 0)
	c.wantReply(app, "SET app:1 x", "OK")
	c.wantReply(app, "GET other", "NOPERM")
	c.wantReply(app, "FLUSHALL", "NOPERM")
	c.useClientCert(c.issueCertificate("app"))
	c.wantReply(c.loginWithCertificate(), "ACL WHOAMI", "app")
	c.wantOutput("ops", "explain access app LRANGE app:1 0 -1", 0, "allowed")
	c.wantOutput("ops", "explain access app GET other", 1, `it needs the rule "%R~other"`)
	c.wantOutput("ops", "explain access nobody PING", 1, `there is no user "nobody"`)

	// The data commands need only rights for data.
	c.mustRunAs("ops", "user", "set", "data", "on ~app:* +get +set +del +incrby +scan")
	c.waitUsers()
	watch := launch(c.t, "watch", c.argsAs("data", "watch", "--prefix", "app:w")...)
	for _, line := range []string{"put app:2 y", "get app:2", "incr app:n", "del app:2"} {
		c.wantOutput("data", line, 0)
	}
	c.mustRunAs("data", "txn", "--if", "app:1 = x", "incr app:a -1", "incr app:b 1", "put app:c 1", "get app:1")
	if got := c.mustRunAs("data", "scan"); !strings.Contains(got, "app:1") || strings.Contains(got, "other") {
		c.t.Errorf("scan printed %q, want app:1 but not the key that the user may not read", got)
	}
	wait.NoError(c.t, func() error {
		if c.mustRunAs("data", "put", "app:w", "seen"); !strings.Contains(watch.Tail(10), "seen") {
			return fmt.Errorf("the watch printed %q", watch.Tail(10))
		}
		return nil
	})
	c.mustRunAs("ops", "user", "set", "data", "-get")
	if code := watch.WaitExit(wait.Deadline); code != 1 {
		c.t.Errorf("the watch of a user that lost its right: exit %d: %s", code, watch.Tail(10))
	}

	// Unless they are refused at once, several of these commands run for longer than the test allows.
	for _, line := range []string{"put other 2 --timeout 1h", "watch other", "status --check --wait 1h", "init --wait --timeout 1h", "events", "move wait", "group add",
		"node list", "upgrade status", "user list", "access status", "bench --duration 1h", "bench --duration 1h --reads 0", "check --duration 1h"} {
		c.wantOutput("data", line, 1, `NOPERM user "data"`, "it needs the rule")
	}

	sentinel := regexp.MustCompile("Sentinel clients also need `([^`]*)`").FindStringSubmatch(c.securityManual)
	c.mustRunAs("ops", "user", "set", "app", sentinel[1])
	c.waitUsers()
	finders, config := []string{c.FinderAddr(0), c.FinderAddr(1)}, c.clientTLSConfig()
	for _, r := range []redis.UniversalClient{
		redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: finders, TLSConfig: config,
			Username: "app", Password: c.passwords["app"], SentinelUsername: "app", SentinelPassword: c.passwords["app"]}),
		redis.NewClusterClient(&redis.ClusterOptions{Addrs: finders, TLSConfig: config, Username: "app", Password: c.passwords["app"]}),
	} {
		if got, err := r.Get(c.t.Context(), "app:1").Result(); got != "x" {
			c.t.Errorf("GET through a %T returned %q and error %v, want x", r, got, err)
		}
		r.Close()
	}
}

func (c *accessCluster) tryDashboardAndTenant() {
	c.createFromManual("dashboard")
	dashboard := c.login("dashboard", 0)
	c.wantReply(dashboard, "GET other", "1<nil>")
	c.wantReply(dashboard, "INFO server", "redis_version")
	c.wantReply(dashboard, "DEL other", "NOPERM")
	c.mustRunAs("dashboard", "status")
	if dashboardStatus, appStatus := c.pageStatus("dashboard"), c.pageStatus("app"); dashboardStatus != http.StatusOK || appStatus != http.StatusForbidden {
		c.t.Errorf("the page has the status %d for dashboard and %d for app, want 200 and 403", dashboardStatus, appStatus)
	}

	c.createFromManual("acme")
	acme := c.login("acme", 3 /* db */)
	for _, step := range [][2]string{{"SET other 3", "OK"}, {"KEYS *", "[other]"}, {"COPY other stolen DB 0", "NOPERM"}, {"SELECT 0", "NOPERM"},
		{"FLUSHALL", "NOPERM"}, {"PUBLISH app:news x", "NOPERM"}, {"SCRIPT FLUSH", "NOPERM"}, {"FLUSHDB", "OK"}} {
		c.wantReply(acme, step[0], step[1])
	}
	c.wantReply(dashboard, "GET other", "1<nil>")
	c.wantOutput("ops", "explain access acme --database 3 FLUSHDB", 0)
	c.wantOutput("ops", "explain access acme FLUSHDB", 1, "database 0")
}

func (c *accessCluster) tryBackups() {
	c.createFromManual("backup")
	c.createFromManual("restore")
	location := filepath.Join(c.dir, "backups")
	c.wantOutput("ops", "explain access backup flotilla backup", 0)
	created := c.mustRunAs("backup", "backup", "create", location)
	restoreKey := "backup restore --prefix app:1 --backup " + strings.TrimSuffix(strings.Fields(created)[1], ":") + " " + location
	archive := launch(c.t, "archive", c.argsAs("backup", "backup", "archive", location, "--every", "1s")...)
	archive.WaitLine("The archive begins", wait.Deadline)
	archive.Terminate(wait.Deadline)
	for _, line := range []string{"create " + location, "archive " + location, "archive --end " + location} {
		c.wantOutput("dashboard", "backup "+line, 1, `it needs the rule "+flotilla|backup"`)
	}
	c.wantOutput("backup", "backup archive --end "+location, 0)
	c.wantOutput("backup", "put other 2", 1, "NOPERM")

	c.mustRunAs("ops", "del", "app:1")
	c.wantOutput("backup", restoreKey, 1, `it needs the rule "+flotilla|restore"`)
	c.wantOutput("restore", restoreKey, 0)
	c.wantOutput("ops", "get app:1", 0, "x")
	c.useClientCert(c.issueCertificate("ops"))
	c.wantReply(c.loginWithCertificate(), "FLUSHALL", "OK")
	c.wantOutput("restore", "backup restore "+location, 0)
	c.wantOutput("ops", "get other", 0, "1")
}

func (c *accessCluster) saveAndLoadUsers() {
	c.wantOutput("ops", "user set typed on +ping --password-file "+c.writeFile("typed.password", "\ufeffpass word\r\n"), 0, "byte-order mark")
	savedUsers := c.mustRunAs("ops", "user", "list")
	c.mustRunAs("ops", "user", "set", "app", "+flushall", "nopass")
	c.wantOutput("ops", "user delete typed acme nobody", 1, "deleted 2 users", "1 of the 3")
	c.wantOutput("ops", "user set --file "+c.writeFile("wrong.acl", savedUsers+"user last +nonsense\n"), 1, "+nonsense", "nothing was changed")
	c.wantOutput("ops", "user get acme", 1, `there is no user "acme"`)
	c.mustRunAs("ops", "user", "set", "--file", c.writeFile("users.acl", savedUsers))
	if got := c.mustRunAs("ops", "user", "list"); got != savedUsers {
		c.t.Errorf("the users are\n%swant\n%s", got, savedUsers)
	}
	c.waitUsers()
	c.passwords["typed"] = "pass word"
	c.wantReply(c.login("typed", 0), "PING", "PONG")
	var app struct{ Passwords int }
	if err := json.Unmarshal([]byte(c.mustRunAs("ops", "user", "get", "app", "-o", "json")), &app); err != nil || app.Passwords != 1 {
		c.t.Errorf("app has %d passwords (error %v), want 1", app.Passwords, err)
	}
}

// TestAccessRescue checks that commands run as the user "default" if there is no TLS, and that --rescue undoes a
// lockout.
func TestAccessRescue(t *testing.T) {
	c := processes.Bootstrap(t, 1, cluster.Shape{Shards: 4, Replicas: 1})
	argsOf := func(line string) []string { return c.Args(strings.Fields(line)...) }
	must := func(line string) {
		t.Helper()
		c.MustRun(strings.Fields(line)...)
	}
	wantFailure(t, argsOf("access enforce"), "without TLS")
	wantFailure(t, argsOf("user delete default"), "cannot be removed")
	must("user set default off")
	for _, line := range []string{"status", "get k", "user set default on"} {
		wantFailure(t, argsOf(line), "NOPERM", "--rescue")
	}
	must("user set default on --rescue")
	must("put k v")
}

//go:build process && long

package process

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/tlstest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

func needsEtcd(t *testing.T) {
	t.Helper()
	for _, program := range []string{"etcd", "etcdctl"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs etcd and etcdctl, from Debian's etcd-server and etcd-client or any release from 3.4 on")
		}
	}
}

// etcdctl holds the flags that point the etcdctl program at one etcd.
type etcdctl []string

func etcdctlAt(addr string) etcdctl { return etcdctl{"--endpoints", addr} }

func (e etcdctl) try(t *testing.T, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	return processes.StartCommand(t, "etcdctl", slices.Concat(e, args)...).Wait(wait.Deadline)
}

func (e etcdctl) run(t *testing.T, args ...string) string {
	t.Helper()
	stdout, stderr, code := e.try(t, args...)
	if code != 0 {
		t.Fatalf("etcdctl %.200s: exit %d: %s", strings.Join(args, " "), code, stderr)
	}
	return stdout
}

func (e etcdctl) grant(t *testing.T, ttl string) (id string) {
	t.Helper()
	return strings.Fields(e.run(t, "lease", "grant", ttl))[1]
}

// content describes an etcd's revision, its keys with their metadata, and its leases.
func (e etcdctl) content(t *testing.T) string {
	t.Helper()
	var response struct {
		Header struct{ Revision int64 }
		Kvs    json.RawMessage
	}
	if err := json.Unmarshal([]byte(e.run(t, "get", "", "--prefix", "-w", "json")), &response); err != nil {
		t.Fatal(err)
	}
	text := fmt.Sprintf("revision %d", response.Header.Revision)
	for _, id := range slices.Sorted(slices.Values(strings.Fields(e.run(t, "lease", "list"))[3:])) { // after "found N leases"
		grantText, _, _ := strings.Cut(e.run(t, "lease", "timetolive", id), ", remaining")
		text += ", " + grantText
	}
	return text + ", " + string(response.Kvs)
}

func (e etcdctl) expect(t *testing.T, description, want string) {
	t.Helper()
	if got := e.content(t); got != want {
		t.Fatalf("%s has\n%.1000s\nwant\n%.1000s", description, got, want)
	}
}

// fill writes keys with leases and several versions. A new etcd then has revision 10, which is a deletion.
func (e etcdctl) fill(t *testing.T) {
	t.Helper()
	lease := e.grant(t, "900")
	e.grant(t, "800")
	for i := range 8 {
		e.run(t, "put", fmt.Sprint("key", i%5), strings.Repeat(fmt.Sprint(i), 1+15_000*i), "--lease", []string{"0", lease}[i%2])
	}
	e.run(t, "del", "key1")
}

// startRealEtcd starts a single etcd member on the data directory dir.
func startRealEtcd(t *testing.T, dir string) (*processes.Process, etcdctl) {
	t.Helper()
	port := porttest.ReserveBlock(t)
	url := fmt.Sprint("http://127.0.0.1:", port)
	p := processes.Launch(t, "etcd", "etcd", "--data-dir", dir, "--listen-client-urls", url, "--advertise-client-urls", url,
		"--listen-peer-urls", fmt.Sprint("http://127.0.0.1:", port+1))
	p.WaitLine("ready to serve client requests", wait.Deadline)
	return p, etcdctlAt(url)
}

func stopRealEtcd(p *processes.Process) {
	_ = p.Cmd.Process.Signal(os.Interrupt)
	p.WaitExit(wait.Deadline)
}

// startEtcdDev starts a development cluster with an etcd port.
func startEtcdDev(t *testing.T, shape cluster.Shape) (*processes.Cluster, etcdctl) {
	t.Helper()
	d := processes.NewDev(t, 1, shape)
	d.Adjust = withEtcdPort(d)
	d.Bootstrap(1, shape)
	return d, etcdctlAt(d.Etcd(0))
}

// withEtcdPort returns an Adjust function that opens the etcd port of each node.
func withEtcdPort(c *processes.Cluster) func(int, []string) []string {
	return func(i int, line []string) []string { return append(line, "--etcd-listen", c.Etcd(i)) }
}

// TestEtcdMigratesToFlotillaAndBack migrates the data of a real etcd both ways. It uses the first etcd in PATH.
func TestEtcdMigratesToFlotillaAndBack(t *testing.T) {
	needsEtcd(t)
	restoreProgram := "etcdutl"
	if _, err := exec.LookPath(restoreProgram); err != nil {
		restoreProgram = "etcdctl" // releases before 3.5 have no etcdutl
	}
	d, virtualEtcd := startEtcdDev(t, cluster.Shape{})
	for name, prepare := range map[string]func(*testing.T, etcdctl){
		"empty": func(*testing.T, etcdctl) {},
		"full":  func(t *testing.T, e etcdctl) { e.fill(t) },
		"compacted": func(t *testing.T, e etcdctl) {
			e.fill(t)
			e.run(t, "compact", "10", "--physical")
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			pathOf := func(name string) string { return filepath.Join(dir, name) }
			process, originalEtcd := startRealEtcd(t, pathOf("first"))
			prepare(t, originalEtcd)
			want := originalEtcd.content(t)
			originalEtcd.run(t, "snapshot", "save", pathOf("coming.db"))
			if _, stderr, _ := d.Run("etcd", "import", "default", pathOf("first/member/snap/db")); !strings.Contains(stderr, "running etcd") {
				t.Fatalf("the import of a running etcd's file printed %s, want a refusal", stderr)
			}
			stopRealEtcd(process)
			for _, file := range []string{"first/member/snap/db", "coming.db"} {
				d.MustRun("etcd", "import", "default", pathOf(file))
				virtualEtcd.expect(t, "the import of "+file, want)
				virtualEtcd.run(t, "snapshot", "save", pathOf("leaving.db"))
				d.MustRun("etcd", "delete", "default", "--accept-loss")
			}
			if _, stderr, code := processes.StartCommand(t, restoreProgram, "snapshot", "restore", pathOf("leaving.db"), "--data-dir", pathOf("last")).Wait(wait.Deadline); code != 0 {
				t.Fatalf("%s snapshot restore: exit %d: %s", restoreProgram, code, stderr)
			}
			_, restoredEtcd := startRealEtcd(t, pathOf("last"))
			restoredEtcd.expect(t, "the restored etcd", want)
			restoredEtcd.run(t, "put", "key0", "again")
		})
	}
}

// TestEtcdSurvivesBackup restores a virtual etcd into a cluster of another shape, which has already received a health
// check. The revision must increase, resuming watchers must get a compaction error, and leases must still expire.
func TestEtcdSurvivesBackup(t *testing.T) {
	needsEtcd(t)
	sourceCluster, sourceEtcd := startEtcdDev(t, cluster.Shape{Shards: 4, Groups: 2})
	sourceEtcd.fill(t)
	_, want, _ := strings.Cut(sourceEtcd.content(t), ",")
	expectRestored := func(e etcdctl, oldRevision int64) (revision int64) {
		t.Helper()
		head, got, _ := strings.Cut(e.content(t), ",")
		if _, err := fmt.Sscanf(head, "revision %d", &revision); err != nil || revision <= oldRevision || got != want {
			t.Fatalf("the restored etcd has %s,%.1000s\nwant a revision above %d,%.1000s", head, got, oldRevision, want)
		}
		return revision
	}
	dir := filepath.Join(t.TempDir(), "backups")
	backUpAndRestore := func() etcdctl {
		runBackup(t, sourceCluster, "create", dir)
		targetCluster, restoredEtcd := startEtcdDev(t, cluster.Shape{Shards: 64, Groups: 3})
		restoredEtcd.run(t, "endpoint", "health")
		runBackup(t, targetCluster, "restore", dir, "--temp", t.TempDir())
		return restoredEtcd
	}
	restoredEtcd := backUpAndRestore()
	revision := expectRestored(restoredEtcd, 10+store.RestoreIncrement)
	if stdout, stderr, _ := restoredEtcd.try(t, "watch", "key0", "--rev=12"); !strings.Contains(stdout+stderr, "compacted") {
		t.Errorf("a watcher that resumes after the backup gets %s%s", stdout, stderr)
	}
	sourceCluster.MustRun("etcd", "delete", "default", "--accept-loss")
	runBackup(t, sourceCluster, "restore", dir, "--prefix", store.Key("default"), "--temp", t.TempDir())
	expectRestored(sourceEtcd, revision)

	lease := sourceEtcd.grant(t, "6")
	processes.Launch(t, "etcdctl", "keep-alive", append(sourceEtcd, "lease", "keep-alive", lease)...)
	sourceEtcd.run(t, "put", "short", "x", "--lease", lease)
	restoredEtcd = backUpAndRestore()
	if got := restoredEtcd.run(t, "get", "short", "--print-value-only"); got != "x\n" {
		t.Fatalf("the key with a short lease is %q after the restore", got)
	}
	wait.NoError(t, func() error {
		if got := restoredEtcd.run(t, "get", "short"); got != "" {
			return fmt.Errorf("the lease of %q does not end", got)
		}
		return nil
	})
}

// etcdRecipes returns the arguments of the commands in docs/etcd.md that create etcds and users.
func etcdRecipes(t *testing.T) (recipes [][]string) {
	t.Helper()
	manual, err := os.ReadFile("../../docs/etcd.md")
	if err != nil {
		t.Fatal(err)
	}
	word := regexp.MustCompile(`'[^']*'|\S+`)
	for _, line := range regexp.MustCompile(`(?m)^flotilla ((?:etcd create|etcd set|etcd list|user set)[^#\n]*)`).FindAllSubmatch(manual, -1) {
		recipes = append(recipes, word.FindAllString(string(line[1]), -1))
	}
	for _, args := range recipes {
		for i := range args {
			args[i] = strings.Trim(args[i], "'")
		}
	}
	return recipes
}

// postToEtcd posts JSON to url. It connects to addr, as if DNS had resolved the URL's host to it.
func postToEtcd(t *testing.T, addr string, config *tls.Config, url, token, body string) string {
	t.Helper()
	transport := &http.Transport{TLSClientConfig: config, DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}}
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Authorization", token)
	response, err := (&http.Client{Transport: transport, Timeout: wait.Deadline}).Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	var text bytes.Buffer
	_, _ = text.ReadFrom(response.Body)
	return text.String()
}

// TestEtcdManual follows docs/etcd.md on a node with TLS. It reads the etcds and the users' rules from that page.
func TestEtcdManual(t *testing.T) {
	ca, c := tlstest.NewCA(t, "ca"), processes.New(t, 1)
	filesOf := func(pair tlstest.Pair) tlstest.Files {
		files := tlstest.FilesIn(t.TempDir())
		files.Write(t, pair, ca)
		return files
	}
	addr, nodeFlags := c.Etcd(0), tlsFlags(filesOf(ca.Node(t, "127.0.0.1", "*.etcd.example")))
	c.Adjust = func(i int, line []string) []string { return withEtcdPort(c)(i, append(line, nodeFlags...)) }
	c.Flags = tlsFlags(filesOf(ca.User(t, "ops")))
	c.TLS = &tls.Config{RootCAs: ca.Pool(), Certificates: []tls.Certificate{ca.User(t, "ops").TLS(t)}}
	c.Bootstrap(1, cluster.Shape{Shards: 4, Replicas: 1, Groups: 2})
	c.Process(0).WaitLine("etcd "+addr, wait.Deadline)
	var password string
	for _, args := range etcdRecipes(t) {
		if out := c.MustRun(args...); slices.Contains(args, "--generate-password") {
			password = strings.TrimSpace(out)
		}
	}

	post := func(user, token, etcd, path, body string) string {
		config := &tls.Config{RootCAs: ca.Pool()}
		if user != "" {
			config.Certificates = []tls.Certificate{ca.User(t, user).TLS(t)}
		}
		return postToEtcd(t, addr, config, "https://"+etcd+".etcd.example:2379/v3/"+path, token, body)
	}
	var login struct{ Token string }
	// The user patroni is created last, so the node knows all users once it can log in.
	wait.NoError(t, func() error {
		response := post("", "", "team-b", "auth/authenticate", fmt.Sprintf(`{"name":"patroni","password":%q}`, password))
		if json.Unmarshal([]byte(response), &login) != nil || login.Token == "" {
			return fmt.Errorf("login: %s", response)
		}
		return nil
	})
	const denied = "permission denied"
	for _, c := range []struct{ user, token, etcd, path, want string }{
		{"team-a", "", "team-a", "kv/put", "revision"},
		{"team-a", "", "team-b", "kv/range", denied},
		{"auditor", "", "team-a", "kv/range", "kvs"},
		{"auditor", "", "team-a", "kv/put", denied},
		{"stranger", "", "team-a", "kv/range", denied},
		{"", "", "team-a", "kv/range", "user name is empty"},
		{"", login.Token, "team-b", "kv/put", "revision"},
		{"", login.Token, "team-a", "kv/range", denied},
	} {
		if got := post(c.user, c.token, c.etcd, c.path, `{"key":"YQ=="}`); !strings.Contains(got, c.want) {
			t.Errorf("case %+v: got %s", c, got)
		}
	}
	c.Flags = tlsFlags(filesOf(ca.User(t, "team-a")))
	if _, stderr, code := c.Run("etcd", "set", "team-a", "--max-bytes=9GiB"); code != 1 || !strings.Contains(stderr, "without restrictions") {
		t.Errorf("a tenant must not be able to raise its own limit; got exit %d: %s", code, stderr)
	}
}

//go:build process && long

package process

import (
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// patroniTTL is the time to live of the leader's lease. Patroni's default is 30 s.
const patroniTTL = 12 * time.Second

// TestEtcdJudgePatroni has Patroni fail over a PostgreSQL server. Patroni uses leases, transactions and watches
// through the JSON gateway. It connects by IP address, so its user name selects the virtual etcd. Another tenant
// has Patroni's leader key in a second virtual etcd, which must not affect this Patroni.
func TestEtcdJudgePatroni(t *testing.T) {
	needsEtcdJudges(t)
	needProgram(t, "patroni")
	initdbPaths, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb") // the pattern is valid
	if len(initdbPaths) == 0 {
		t.Skip("SKIPPED: postgresql is not installed")
	}
	c := bootstrapWithEtcd(t, cluster.Shape{})
	c.MustRun("etcd", "create", "ours", "theirs")
	password := strings.TrimSpace(c.MustRun("user", "set", "patroni", "on ~etcd:{ours} +flotilla|etcd",
		"--generate-password"))
	leaderKey := base64.StdEncoding.EncodeToString([]byte("/service/judge/leader"))
	postToEtcd(t, c.Etcd(0), nil, "http://theirs.etcd.example/v3/kv/put", "",
		fmt.Sprintf(`{"key":%q,"value":"eA=="}`, leaderKey))
	etcdConfig := fmt.Sprintf("{hosts: %q, username: patroni, password: %q}", strings.Join(endpoints(c), ","), password)
	first, second := newPatroni(t, "first", filepath.Dir(initdbPaths[0]), etcdConfig),
		newPatroni(t, "second", filepath.Dir(initdbPaths[0]), etcdConfig)
	const inRecoveryQuery, wordsQuery = "SELECT pg_is_in_recovery()", "SELECT string_agg(word, ' ' ORDER BY id) FROM words"

	first.start()
	first.await(inRecoveryQuery, "f")
	electedAt := time.Now()
	first.exec("CREATE TABLE words (id int, word text); INSERT INTO words VALUES (1, 'before')")
	second.start()
	second.await(wordsQuery, "before")

	// The first Patroni must stay the leader for longer than the time to live, because its keep-alives renew the lease.
	wait.NoError(t, func() error {
		if got, err := second.query(inRecoveryQuery); got == "f" {
			t.Fatalf("the second Patroni took over while the first was healthy (%v)", err)
		}
		if time.Since(electedAt) < patroniTTL*3/2 {
			return fmt.Errorf("the first lease could still be valid")
		}
		return nil
	})
	first.await(inRecoveryQuery, "f")

	first.kill()
	killedAt := time.Now()
	second.await(inRecoveryQuery, "f")
	took := time.Since(killedAt)
	t.Logf("the second took over %s after the kill; the time to live is %s", took.Round(100*time.Millisecond), patroniTTL)
	if took < patroniTTL/3 {
		t.Errorf("the lease of the first Patroni expired before a third of its time to live")
	}
	second.exec("INSERT INTO words VALUES (2, 'after')")

	first.start()
	first.await(wordsQuery, "before after")
	first.await(inRecoveryQuery, "t")
}

// patroni is one Patroni with its PostgreSQL.
type patroni struct {
	t    *testing.T
	name string
	// dir holds patroni.yml, the log and the data.
	dir string
	// binDir holds PostgreSQL's programs.
	binDir string
	// port is PostgreSQL's port. Patroni's API listens on port+1.
	port    int
	process *processes.Process
}

const patroniConfig = `
scope: judge
name: %[1]s
restapi: {listen: "127.0.0.1:%[5]d", connect_address: "127.0.0.1:%[5]d"}
etcd3: %[6]s
watchdog: {mode: "off"}
bootstrap:
  dcs: {ttl: %[7]d, loop_wait: 1, retry_timeout: 5, postgresql: {use_pg_rewind: true}}
  initdb: [no-sync, data-checksums, {auth: trust}, {locale: C}]
postgresql:
  listen: "127.0.0.1:%[4]d"
  connect_address: "127.0.0.1:%[4]d"
  data_dir: "%[2]s/data"
  bin_dir: "%[3]s"
  pgpass: "%[2]s/pgpass"
  basebackup: [no-sync, {checkpoint: fast}]
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
  parameters: {unix_socket_directories: "", fsync: "off", shared_buffers: 16MB}
`

func newPatroni(t *testing.T, name, binDir, etcd string) *patroni {
	t.Helper()
	dir, err := os.MkdirTemp("", "flotilla-patroni-") // other users cannot enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	p := &patroni{t: t, name: name, dir: dir, binDir: binDir, port: porttest.ReserveBlock(t)}
	t.Cleanup(func() {
		p.kill()
		if t.Failed() {
			log, _ := os.ReadFile(filepath.Join(dir, "log")) // missing if it was never started
			t.Logf("last output of Patroni %s:\n%s", name, log[max(0, len(log)-8000):])
		}
		os.RemoveAll(dir)
	})
	config := fmt.Sprintf(patroniConfig, name, dir, binDir, p.port, p.port+1, etcd, int(patroniTTL.Seconds()))
	if err := os.WriteFile(filepath.Join(dir, "patroni.yml"), []byte(config), 0o644); err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		if out, err := exec.Command("chown", "postgres:", dir).CombinedOutput(); err != nil {
			t.Fatalf("chown: %v: %s", err, out)
		}
	}
	return p
}

func (p *patroni) start() {
	p.t.Helper()
	log, err := os.OpenFile(filepath.Join(p.dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		p.t.Fatal(err)
	}
	defer log.Close()
	command := []string{"env", "--chdir", p.dir, "HOME=" + p.dir, "patroni", "patroni.yml"}
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		command = append([]string{"setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups"}, command...)
	}
	p.process = processes.LaunchTo(p.t, log, command[0], p.name, command[1:]...)
}

// kill ends Patroni with SIGKILL, so that it cannot release its lease. It then ends PostgreSQL, which would otherwise
// outlive Patroni.
func (p *patroni) kill() {
	if p.process == nil {
		return
	}
	p.process.Kill()
	p.process = nil
	pidFile := filepath.Join(p.dir, "data", "postmaster.pid")
	text, _ := os.ReadFile(pidFile) // missing if PostgreSQL does not run
	line, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(line)
	// SIGQUIT causes an immediate shutdown, which is like a crash but frees the shared memory.
	if err != nil || pid <= 0 || syscall.Kill(pid, syscall.SIGQUIT) != nil {
		return
	}
	wait.NoError(p.t, func() error {
		if _, err := os.Stat(pidFile); err == nil {
			return fmt.Errorf("PostgreSQL %s still runs", p.name)
		}
		return nil
	})
}

func (p *patroni) query(sql string) (string, error) {
	address := fmt.Sprintf("host=127.0.0.1 port=%d user=postgres dbname=postgres connect_timeout=10", p.port)
	out, err := exec.Command(filepath.Join(p.binDir, "psql"), "-XAtq", "-c", sql, address).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (p *patroni) exec(sql string) {
	p.t.Helper()
	if out, err := p.query(sql); err != nil {
		p.t.Fatalf("%s at %s: %v: %s", sql, p.name, err, out)
	}
}

// await repeats a query until it returns want.
func (p *patroni) await(sql, want string) {
	p.t.Helper()
	wait.NoError(p.t, func() error {
		if got, err := p.query(sql); err != nil || got != want {
			return fmt.Errorf("%s at %s: got %q (%v), want %q", sql, p.name, got, err, want)
		}
		return nil
	})
}

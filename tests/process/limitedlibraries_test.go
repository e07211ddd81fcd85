//go:build process && long

package process

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/flow/admit/userlimit"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// limitedUser is a user whose programs meet its limits.
type limitedUser struct {
	t       *testing.T
	cluster *processes.Cluster
	name    string
	// operator belongs to another user.
	operator *redis.Client
}

func newLimitedUser(t *testing.T, name string) *limitedUser {
	c := processes.Bootstrap(t, 1, cluster.Shape{Replicas: 1})
	addBatchAndWeb(c)
	return &limitedUser{t, c, name, c.RedisWith(redis.Options{Addr: c.RESP(0), Username: "web", Password: "secret"})}
}

func (u *limitedUser) set(flag string, limit int) {
	u.cluster.MustRun("user", "set", u.name, flag, fmt.Sprint(limit))
}

// connections returns the IDs of the user's Redis connections.
func (u *limitedUser) connections() (ids []string) {
	list := u.operator.ClientList(u.t.Context()).Val()
	for _, match := range regexp.MustCompile(`(?m)^id=(\d+) .* user=`+u.name+` `).FindAllStringSubmatch(list, -1) {
		ids = append(ids, match[1])
	}
	if len(ids) == 0 {
		u.t.Fatalf("%s has no connections:\n%s", u.name, list)
	}
	return ids
}

func (u *limitedUser) disconnect(ids []string) {
	for _, id := range ids {
		if err := u.operator.ClientKillByFilter(u.t.Context(), "ID", id).Err(); err != nil {
			u.t.Fatal(err)
		}
	}
}

// exceedRate makes the programs connect again, while a command has to wait for four seconds or more.
func (u *limitedUser) exceedRate() {
	const rate, crowd = 10, 40
	ids := u.connections()
	u.set("--max-rate", rate)
	written, stop := writeAs(u.t, u.cluster.RESP(0), u.name, crowd, 1)
	wait.For(u.t, "the crowd has had a turn", func() bool { return written.Load() >= crowd })
	u.disconnect(ids)
	wait.For(u.t, "the crowd has had two more turns", func() bool { return written.Load() >= 3*crowd })
	u.set("--max-rate", 0)
	stop()
}

// exceedConnections makes the programs connect again while there is no room. Then it makes room, while the last refused
// connections may still be open.
func (u *limitedUser) exceedConnections() {
	ids := u.connections()
	u.set("--max-connections", 1)
	u.disconnect(ids)
	began := time.Now()
	wait.For(u.t, "the programs are refused, also those that pause between attempts", func() bool {
		refusals := u.cluster.Metric(0, `flotilla_user_refused_connections_total{user="`+u.name+`"}`)
		return refusals >= float64(3*len(ids)) && time.Since(began) > userlimit.LobbyTime
	})
	u.set("--max-connections", 1000)
}

// meetLimits checks that the programs work at first, and again after each limit.
func (u *limitedUser) meetLimits(writers steadyWriters) {
	writers.waitAllKeys(u.t)
	for _, exceed := range []func(){u.exceedRate, u.exceedConnections} {
		exceed()
		u.t.Logf("errors at the limit: %v", writers.waitAllKeys(u.t))
	}
}

// TestLibrariesAtLimits checks that the limits of a user leave no program broken. No program is restarted.
func TestLibrariesAtLimits(t *testing.T) {
	t.Run("writers", func(t *testing.T) {
		clients, control := finderClients(t)
		u := newLimitedUser(t, "default")
		u.meetLimits(append(startWriters(t, clients, []string{u.cluster.FinderAddr(0)}), control.start(t, []string{u.cluster.RESP(0)})))
	})
	t.Run("subscribers", func(t *testing.T) {
		u := newLimitedUser(t, "batch")
		u.meetLimits(startSubscribers(t, u.cluster))
	})
	t.Run("workers", func(t *testing.T) {
		u := newLimitedUser(t, "default")
		var workers steadyWriters
		for _, q := range jobQueues {
			t.Run(q.name, q.skipIfMissing)
			if _, err := runProgram(t, q.installCheck, nil); err == nil {
				workers = append(workers, startWorker(t, q, u.cluster.RESP(0)))
			}
		}
		u.meetLimits(workers)
	})
	t.Run("refusal", func(t *testing.T) {
		u, original := newLimitedUser(t, "batch"), redistest.Start(t)
		u.set("--max-connections", 1)
		if _, err := logInAt(t, u.cluster.RESP(0), "batch"); err != nil {
			t.Fatal(err)
		}
		original.Do(t, "CONFIG", "SET", "maxclients", "1")
		if got, want := readAllAfter(t, u.cluster.RESP(0), "AUTH batch secret\r\nPING\r\n"), readAllAfter(t, original.Addr, ""); got != want {
			t.Errorf("a refused connection reads %q; with Redis it reads %q", got, want)
		}
	})
}

// readAllAfter sends text on a new connection, and reads until the server closes it.
func readAllAfter(t *testing.T, addr, text string) string {
	nc, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	nc.SetDeadline(time.Now().Add(wait.Deadline))
	io.WriteString(nc, text)
	received, err := io.ReadAll(nc)
	if err != nil {
		t.Fatal(err)
	}
	return string(received)
}

// startSubscribers starts programs that log in as batch. They are like a finderClient, but subscribe to a channel once,
// publish the keys there, and print "ok KEY" for each message that arrives.
func startSubscribers(t *testing.T, c *processes.Cluster) (subscribers steadyWriters) {
	goProgram := filepath.Join(t.TempDir(), "messages")
	if out, err := exec.Command("go", "-C", "libraries/golang", "build", "-o", goProgram, "./messages").CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	start := func(l library, modes ...string) {
		if _, err := runProgram(t, l.installCheck, nil); err != nil {
			t.Run(l.name, l.skipIfMissing)
			return
		}
		for _, mode := range modes {
			addr := c.RESP(0)
			if strings.HasSuffix(mode, "-sentinel") {
				addr = c.FinderAddr(0)
			}
			client := finderClient{library: library{name: mode, program: slices.Concat(l.program, []string{mode})}}
			subscribers = append(subscribers, client.start(t, []string{addr}))
		}
	}
	start(library{program: []string{goProgram}, installCheck: []string{"true"}}, "go-redis", "go-redis-sentinel", "rueidis")
	start(javaScript("ioredis", "messages.js", "ioredis"), "ioredis", "ioredis-sentinel")
	start(javaScript("node-redis", "messages.js", "redis"), "node-redis", "node-redis-sentinel")
	start(python("redis-py", "messages.py", "python3-redis", "redis"), "redis-py", "redis-py-sentinel")
	return subscribers
}

// startWorker runs the program of a job queue, and gives it five jobs a second. A job that is done counts as a write.
func startWorker(t *testing.T, q jobQueue, addr string) *steadyWriter {
	if q.name == "Celery" {
		// Without these flags, Celery 5.2 may take no more jobs after it has reconnected, also with Redis.
		q.program = slices.Concat(q.program, []string{"--without-heartbeat", "--without-gossip", "--without-mingle"})
	}
	cmd := programCommand(t.Context(), q.program, []string{addr})
	// The workers are children of the program.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	jobs, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w := &steadyWriter{name: q.name, firstWrittenAt: make(map[string]time.Time)}
	var running sync.WaitGroup
	running.Go(func() {
		for i := 0; t.Context().Err() == nil; i++ {
			fmt.Fprintln(jobs, "job"+fmt.Sprint(i))
			time.Sleep(200 * time.Millisecond)
		}
	})
	running.Go(func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			if line := lines.Text(); !strings.HasPrefix(line, "pushed ") {
				w.record(strings.Replace(line, "done ", "ok ", 1))
			}
		}
		cmd.Wait()
	})
	t.Cleanup(running.Wait)
	return w
}

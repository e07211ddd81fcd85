//go:build process && long

package process

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

type library struct {
	name      string
	program   []string
	installed []string // succeeds if the library is there
	install   string
}

// javaScript is a program for Node.js that needs a package.
func javaScript(name, program, needs string) library {
	return library{name, []string{"node", program}, []string{"node", "--input-type=module", "-e", "import '" + needs + "'; process.exit()"}, "npm ci --ignore-scripts --prefix tests/process/libraries"}
}

// libraries are programs that use a client library for Redis as its users do. None of
// them gives its keys a common {tag}. Debian's libraries belong to its own Python.
var libraries = []library{
	{"redis-py", []string{"/usr/bin/python3", "redis_py.py", "-v"}, []string{"/usr/bin/python3", "-c", "import redis"}, "apt-get install python3-redis"},
	{"Django", []string{"/usr/bin/python3", "django_cache.py", "-v"}, []string{"/usr/bin/python3", "-c", "import django_redis"}, "apt-get install python3-django-redis"},
	javaScript("ioredis", "ioredis.js", "ioredis"),
	javaScript("streams and scripts in JavaScript", "streams.js", "redis"),
	javaScript("BullMQ", "bullmq.js", "bullmq"),
	javaScript("other job queues in JavaScript", "queues.js", "bull"),
	javaScript("locks and rate limits in JavaScript", "limits.js", "redlock"),
	javaScript("Socket.IO and other messages in JavaScript", "realtime.js", "socket.io"),
	javaScript("sessions and caches in JavaScript", "caches.js", "connect-redis"),
}

// TestLibraries runs each program on a cluster, with connections to all nodes, and on a
// Redis server, which shows that the program itself is right.
func TestLibraries(t *testing.T) {
	// Compiling rueidis takes longer than a program may run. If this fails, the subtest says why.
	exec.Command("go", "-C", "libraries/golang", "test", "-run", "^$", ".").Run()
	c := processes.Found(t, 3, cluster.Shape{})
	for server, start := range map[string]func(*testing.T) []string{
		"Flotilla": func(*testing.T) []string { return []string{c.RESP(0), c.RESP(1), c.RESP(2)} },
		"Redis":    func(t *testing.T) []string { return []string{redistest.Start(t).Addr} },
	} {
		t.Run(server, func(t *testing.T) {
			t.Parallel() // programs wait most of the time
			addrs := start(t)
			for _, l := range slices.Concat(libraries, packaged) {
				t.Run(l.name, func(t *testing.T) { l.try(t, addrs) })
			}
			t.Run("go-redis", func(t *testing.T) { goRedisAnywhere(t, addrs) })
		})
	}
}

func (l *library) needed(t *testing.T) {
	t.Helper()
	if _, err := run(t, l.installed, nil); err != nil {
		t.Skipf("SKIPPED: %s is not installed (%s)", l.name, l.install)
	}
}

func (l *library) try(t *testing.T, servers []string) {
	l.needed(t)
	began := time.Now()
	out, err := run(t, l.program, servers)
	t.Logf("%s\n%s", time.Since(began).Round(time.Millisecond), out)
	if err != nil {
		t.Error(err)
	}
}

// run runs a program beside the libraries and returns what it printed.
func run(t *testing.T, program, servers []string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+*largeScale)*wait.Deadline)
	defer cancel()
	out, err := command(ctx, program, servers).CombinedOutput()
	return string(out), err
}

func command(ctx context.Context, program, servers []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program[0], program[1:]...)
	cmd.Dir = "libraries"
	cmd.Env = append(os.Environ(), "REDIS="+strings.Join(servers, ","), "PYTHONDONTWRITEBYTECODE=1")
	return cmd
}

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

// library is a test program that uses a Redis client library.
type library struct {
	name    string
	program []string
	// installCheck is a command that succeeds if the library is installed.
	installCheck []string
	// installHint is the command that installs the library, for the message of a skipped test.
	installHint string
}

// javaScript describes a Node.js program that needs an npm package.
func javaScript(name, program, npmPackage string) library {
	return library{name, []string{"node", program}, []string{"node", "--input-type=module", "-e", "import '" + npmPackage + "'; process.exit()"}, "npm ci --ignore-scripts --prefix tests/process/libraries"}
}

// libraries lists programs that use a Redis client library as its users would. None of them gives its keys a common
// {tag}. Debian's Python packages work only with Debian's own Python.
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

// TestLibraries runs each program against a cluster, with connections to all nodes. It also runs each against a Redis
// server, to show that the program itself is correct.
func TestLibraries(t *testing.T) {
	// Compile the Go programs first, because rueidis takes longer to compile than a program may run. If this fails,
	// the subtest reports the error.
	exec.Command("go", "-C", "libraries/golang", "test", "-run", "^$", ".").Run()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	for server, start := range map[string]func(*testing.T) []string{
		"Flotilla": func(*testing.T) []string { return []string{c.RESP(0), c.RESP(1), c.RESP(2)} },
		"Redis":    func(t *testing.T) []string { return []string{redistest.Start(t).Addr} },
	} {
		t.Run(server, func(t *testing.T) {
			t.Parallel() // the programs mostly wait
			addrs := start(t)
			for _, l := range slices.Concat(libraries, packagedLibraries) {
				t.Run(l.name, func(t *testing.T) { l.runAgainst(t, addrs) })
			}
			t.Run("go-redis", func(t *testing.T) { useGoRedisAcrossGroups(t, addrs) })
		})
	}
}

func (l *library) skipIfMissing(t *testing.T) {
	t.Helper()
	if _, err := runProgram(t, l.installCheck, nil); err != nil {
		t.Skipf("SKIPPED: %s is not installed (%s)", l.name, l.installHint)
	}
}

// runAgainst runs the library's program against the servers, and fails the test if the program fails.
func (l *library) runAgainst(t *testing.T, servers []string) {
	l.skipIfMissing(t)
	began := time.Now()
	out, err := runProgram(t, l.program, servers)
	t.Logf("%s\n%s", time.Since(began).Round(time.Millisecond), out)
	if err != nil {
		t.Error(err)
	}
}

// runProgram runs a program in the directory "libraries", and returns its output.
func runProgram(t *testing.T, program, servers []string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+*largeScale)*wait.Deadline)
	defer cancel()
	out, err := programCommand(ctx, program, servers).CombinedOutput()
	return string(out), err
}

func programCommand(ctx context.Context, program, servers []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program[0], program[1:]...)
	cmd.Dir = "libraries"
	cmd.Env = append(os.Environ(), "REDIS="+strings.Join(servers, ","), "PYTHONDONTWRITEBYTECODE=1")
	return cmd
}

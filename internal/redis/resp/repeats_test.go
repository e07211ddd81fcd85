package resp

import (
	"bytes"
	"go/ast"
	goparser "go/parser"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// resendingLibraries maps the beginnings of errors to the client libraries that react by resending commands, at worst
// the whole pipeline. A key that begins with "-" matches anywhere in an error.
var resendingLibraries = map[string]string{
	"TRYAGAIN":    "go-redis, ioredis, StackExchange.Redis",
	"CLUSTERDOWN": "go-redis, ioredis, StackExchange.Redis",
	"LOADING":     "go-redis, redis-py, StackExchange.Redis",
	"READONLY":    "go-redis, node-redis, StackExchange.Redis",
	"MASTERDOWN":  "go-redis, StackExchange.Redis",
	"NOREPLICAS":  "go-redis, StackExchange.Redis",
	"MOVED":       "all that know Redis Cluster",
	"ASK":         "all that know Redis Cluster",
	"MISCONF":     "StackExchange.Redis",
	"BUSY":        "StackExchange.Redis",
	"NOAUTH":      "redis-py",
	"WRONGPASS":   "redis-py",

	"ERR max number of clients reached":                     "go-redis, redis-py, StackExchange.Redis",
	"ERR AUTH <password> called without any password":       "redis-py",
	"ERR invalid password":                                  "redis-py",
	"ERR Client sent AUTH, but no password is set":          "redis-py",
	"ERR problem with LDAP service":                         "redis-py",
	"-READONLY You can't write against a read only replica": "go-redis, anywhere in the text",
}

// harmlessErrors lists the errors in resendingLibraries that the server sends anyway. They are safe, because no command
// runs on the connection before or after them.
var harmlessErrors = map[string]string{
	"ERR max number of clients reached":               "the connection is closed before anything is read",
	"ERR AUTH <password> called without any password": "AUTH is sent by itself when a connection begins",
	"NOAUTH":    "nothing is executed before AUTH",
	"WRONGPASS": "nothing is executed before AUTH",
}

// resendTrigger returns the entry of resendingLibraries that an error line matches, or "" if there is none or it is harmless.
func resendTrigger(text string) string {
	for prefix := range resendingLibraries {
		if strings.HasPrefix(text, prefix) || (prefix[0] == '-' && strings.Contains(text, prefix)) {
			if harmlessErrors[prefix] == "" {
				return prefix
			}
		}
	}
	return ""
}

// TestNoErrorInvitesARepeat checks the error line for each kind of failure, and every string in the package's source
// that can be an error line.
func TestNoErrorInvitesARepeat(t *testing.T) {
	for code := range flotillav1.Code_name {
		for _, message := range []string{"", "LOADING TRYAGAIN"} {
			text := codeText(flotillav1.Code(code), refusals.Other, message)
			if trigger := resendTrigger(text); trigger != "" {
				t.Errorf("%v: the error %q makes %s resend commands", flotillav1.Code(code), text, resendingLibraries[trigger])
			}
		}
	}
	texts := errorLines(t, "*.go", "internal/*/*.go")
	for text, name := range texts {
		// MOVED is allowed, because clients of Redis Cluster repeat only the redirected command.
		if trigger := resendTrigger(text); trigger != "" && (trigger != "MOVED" || name != "redirect.go") {
			t.Errorf("%s: the error %q makes %s resend commands", name, text, resendingLibraries[trigger])
		}
	}
	if len(texts) < 50 {
		t.Errorf("only %d error lines were found in the source", len(texts))
	}
}

// errorLines returns every string in the source files that can be an error line, with the name of its file.
func errorLines(t *testing.T, patterns ...string) map[string]string {
	t.Helper()
	texts := make(map[string]string)
	for _, pattern := range patterns {
		files, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range files {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			file, err := goparser.ParseFile(token.NewFileSet(), name, nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			ast.Inspect(file, func(n ast.Node) bool {
				literal, ok := n.(*ast.BasicLit)
				if !ok || literal.Kind != token.STRING {
					return true
				}
				text, err := strconv.Unquote(literal.Value)
				if err != nil {
					t.Fatal(err)
				}
				text = strings.TrimPrefix(text, "-")
				if code, _, hasSpace := strings.Cut(text, " "); hasSpace && code == strings.ToUpper(code) {
					texts[text] = name
				}
				return true
			})
		}
	}
	return texts
}

// ignorableErrors lists errors that begin with ERR although redis-server does not have them in this form. An application loses
// nothing if it ignores them.
var ignorableErrors = []string{
	// Redis inserts the names into this text.
	errDebug,
	// Redis 7.2 has this error for CLIENT SETINFO.
	"ERR Unrecognized option '",
	"ERR this port speaks TLS, and the client does not (redis-cli --tls)\r\n",
}

// TestOnlyErrorsOfRedisBeginWithERR checks that each of our errors that begins with ERR also occurs in the redis-server
// binary. PHP applications easily overlook such errors, so an error that Redis does not have must begin with another
// word.
func TestOnlyErrorsOfRedisBeginWithERR(t *testing.T) {
	path, err := exec.LookPath("redis-server")
	if err != nil {
		t.Skip("redis-server is not installed")
	}
	binary, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	binary = bytes.ToLower(binary)
	// This file holds replies of Redis 8.
	recorded, err := os.ReadFile("../commands/testdata/conditions.txt")
	if err != nil {
		t.Fatal(err)
	}
	sources := []string{"*.go", "internal/*/*.go", "../*/*.go"}
	for _, pkg := range []string{"catalog", "keyspace", "reply", "syntax"} {
		sources = append(sources, "../../keys/"+pkg+"/*.go")
	}
	for text, name := range errorLines(t, sources...) {
		words, isERR := strings.CutPrefix(text, "ERR ")
		if param := strings.IndexAny(words, "'%\"-0123456789"); param >= 0 {
			words = words[:param]
		}
		isFromNewerRedis := bytes.Contains(recorded, []byte(text)) || filepath.Base(name) == "hashexpiry.go"
		if isERR && !isFromNewerRedis && !slices.Contains(ignorableErrors, text) && !bytes.Contains(binary, []byte(strings.ToLower(words))) {
			t.Errorf("%s: Redis does not have the error %q", name, text)
		}
	}
}

// TestPipelineIsAppliedOnce makes the first command of a pipeline fail with each code. A client with default options
// must not resend the later command, which has run.
func TestPipelineIsAppliedOnce(t *testing.T) {
	s, m := startModel(t, 8, func(o *Options) { o.RequestTimeout = 20 * time.Millisecond })
	c := redis.NewClient(&redis.Options{Addr: s.Addr().String(), ReadTimeout: testDeadline})
	t.Cleanup(func() { c.Close() })
	longTimeoutClient := dial(t, start(t, m, nil).Addr().String())
	ctx := t.Context()
	for number, name := range flotillav1.Code_name {
		code := flotillav1.Code(number)
		if code == flotillav1.Code_OK {
			continue
		}
		m.mu.Lock()
		m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
			if string(requestKeys(q)[0]) == "{down}" {
				return &flotillav1.Response{Code: code}, nil
			}
			return nil, nil
		}
		m.mu.Unlock()
		var incr *redis.IntCmd
		_, err := c.Pipelined(ctx, func(p redis.Pipeliner) error {
			p.Get(ctx, "{down}")
			incr = p.Incr(ctx, name)
			return nil
		})
		if err == nil {
			t.Errorf("%s: the first command did not fail", name)
		}
		// If the process stalls, the INCR may time out too. It then reports an error.
		if n := longTimeoutClient.do("INCRBY", name, "0"); n != ":1\r\n" && (n != ":0\r\n" || incr.Err() == nil) {
			t.Errorf("%s: after one INCR behind a failed command the counter is %q (error %v), want 1", name, n, incr.Err())
		}
	}
}

// TestNoCommandRunsOnARefusedConnection checks that no command runs on a connection beyond MaxClients, because clients
// reconnect and resend their commands after that refusal.
func TestNoCommandRunsOnARefusedConnection(t *testing.T) {
	s, _ := startModel(t, 8, func(o *Options) { o.MaxClients = 1 })
	first := dial(t, s.Addr().String())
	first.expect("$-1\r\n", "GET", "n")
	refusedClient := dial(t, s.Addr().String())
	refusedClient.nc.Write([]byte(array("INCR", "n")))
	io.Copy(io.Discard, refusedClient.nc)
	first.expect("$-1\r\n", "GET", "n")
}

// TestAPipelineTakesTheTimeOfACommand sends a pipeline with many commands for a shard that is down. Only the first may
// wait for the shard, because a client that waits too long resends everything.
func TestAPipelineTakesTheTimeOfACommand(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		s, m := startModel(t, 8, func(o *Options) { o.RequestTimeout = 50 * time.Millisecond })
		var downRequests atomic.Int32
		m.fail = func(q *flotillav1.Request) (*flotillav1.Response, error) {
			if string(requestKeys(q)[0]) != "{down}" {
				return nil, nil
			}
			downRequests.Add(1)
			time.Sleep(time.Duration(q.TimeoutMs) * time.Millisecond)
			return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, nil
		}
		c := dial(t, s.Addr().String())
		const n = 20
		for range n {
			c.send(array("GET", "{down}") + array("SET", "{down}", "v"))
			// Commands that arrive together would share a request.
			time.Sleep(100 * time.Microsecond)
		}
		c.sendLines("GET n; INCR n")
		for range 2 * n {
			if got := c.reply(); !strings.HasPrefix(got, "-NOTAPPLIED ") {
				t.Fatalf("a command for the shard that is down got %q, want NOTAPPLIED", got)
			}
		}
		c.expectReplies("$-1", "-"+errEarlierFailed)
		if downRequests.Load() != 1 {
			t.Errorf("%d requests have waited for the shard, one after the other; want 1", downRequests.Load())
		}
	})
}

// TestBusyIsRetried checks that the server retries after BUSY, because clients do not.
func TestBusyIsRetried(t *testing.T) {
	s, m := startModel(t, 8, nil)
	var refusals atomic.Int32
	m.fail = func(*flotillav1.Request) (*flotillav1.Response, error) {
		if refusals.Add(1)%4 != 0 {
			return nil, codedError{flotillav1.Code_BUSY}
		}
		return nil, nil
	}
	c := dial(t, s.Addr().String())
	c.expect(":1\r\n", "INCR", "n")
	c.expect(":2\r\n", "INCR", "n")
	c.expect("+OK\r\n", "WATCH", "n")
}

func TestTheKindOfARefusalChoosesTheCode(t *testing.T) {
	const want = "DAMAGED other words"
	r := &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: "other words", Refusal: refusals.Detail(refusals.Damaged)}
	if got := faultText(r, nil); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

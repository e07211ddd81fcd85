package resp

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/follow"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// fakeNames implements Names. It reports the changes that a test passes to its method report.
type fakeNames struct {
	changes chan Change
	handled chan struct{}
	running atomic.Int32
}

func (n *fakeNames) StoreSetting(context.Context, string, string) error { return nil }

func (n *fakeNames) FollowNames(ctx context.Context, notify func(Change)) error {
	n.running.Add(1)
	defer n.running.Add(-1)
	for shard := range 16 {
		notify(Change{Kind: NamesResumed, Shard: shard})
	}
	for {
		select {
		case c := <-n.changes:
			notify(c)
			n.handled <- struct{}{}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// report reports a change of each key, and returns when the server has handled them.
func (n *fakeNames) report(kind ChangeKind, keys ...string) {
	for _, key := range keys {
		n.changes <- Change{Kind: kind, Database: 3, Key: key}
		<-n.handled
	}
}

func startNames(t *testing.T) (*Server, *model, *fakeNames) {
	names := &fakeNames{changes: make(chan Change), handled: make(chan struct{})}
	s, m := startModel(t, 16, func(o *Options) { o.Names = names })
	return s, m, names
}

// dialTracking returns a RESP 3 client that has turned tracking on.
func dialTracking(t *testing.T, s *Server, options ...string) *rawClient {
	c := dial(t, s.Addr().String())
	c.do("hello", "3")
	c.expect("+OK\r\n", append([]string{"client", "tracking", "on"}, options...)...)
	return c
}

const invalidationPrefix = ">2\r\n$10\r\ninvalidate\r\n"

// expectInvalidations checks that a client has received invalidations for exactly these keys.
func (c *rawClient) expectInvalidations(keys ...string) {
	c.t.Helper()
	want, got := "", ""
	for _, key := range keys {
		want += invalidationPrefix + array(key)
	}
	for r := c.do("ping"); r != "+PONG\r\n"; r = c.reply() {
		got += r
	}
	if got != want {
		c.t.Errorf("the client got the invalidations %q, want %q", got, want)
	}
}

func TestTrackingCommandsAsRedis(t *testing.T) {
	s, _, _ := startNames(t)
	redis, ours := dial(t, startRedis(t)), dial(t, s.Addr().String())
	for line := range strings.SplitSeq(`caching yes, tracking maybe, tracking on junk, tracking on prefix, tracking on prefix a, tracking on redirect x,
		tracking on redirect 99999, tracking on bcast optin, tracking on optin optout, tracking on bcast prefix ab prefix a, tracking on noloop, caching yes,
		caching no, caching maybe, tracking on bcast, tracking on optin, caching yes, caching no, tracking on optout, tracking off, tracking on optout,
		caching no, tracking off, tracking on bcast prefix b prefix a, tracking on bcast prefix bc, tracking on bcast prefix c, tracking on, tracking off,
		tracking on bcast, tracking off`, ",") {
		for _, args := range [][]string{strings.Fields("client " + line), {"client", "trackinginfo"}, {"client", "getredir"}} {
			if want, got := redis.do(args...), ours.do(args...); got != want {
				t.Errorf("%s after %q:\n ours: %q\nRedis: %q", args[1], line, got, want)
			}
		}
	}
}

func TestWhichKeysAreTracked(t *testing.T) {
	s, _, names := startNames(t)
	defaultClient, optIn, optOut, prefixClient := dialTracking(t, s), dialTracking(t, s, "optin"), dialTracking(t, s, "optout"), dialTracking(t, s, "bcast", "prefix", "b", "prefix", "z")
	for c, word := range map[*rawClient]string{defaultClient: "", optIn: "yes", optOut: "no"} {
		c.do("get", "a")
		c.do("client", "caching", word)
		c.do("mget", "b", "c")
		c.do("hget", "d", "field")
		c.do("client", "caching", word)
		for _, command := range []string{"multi", "get e", "get f", "exec", "set g 1"} {
			c.do(strings.Fields(command)...)
		}
		c.do("eval", "return redis.call('get', KEYS[1])", "1", "h")
	}
	names.report(KeyWritten, strings.Fields("a a b b c d e f g h z")...)
	defaultClient.expectInvalidations(strings.Fields("a b c d e f h")...)
	optIn.expectInvalidations("b", "c", "e", "f")
	optOut.expectInvalidations("a", "d", "h")
	prefixClient.expectInvalidations("b", "b", "z")

	defaultClient.do("get", "a")
	defaultClient.expect("+OK\r\n", "set", "a", "its own")
	defaultClient.expectInvalidations("a")
	defaultClient.do("get", "a")
	defaultClient.do("reset")
	names.report(KeyExpired, "a")
	defaultClient.expectInvalidations()
	if info := defaultClient.do("info", "clients"); !strings.Contains(info, "tracking_clients:3\r\n") {
		t.Errorf("INFO says %q, want tracking_clients:3", info)
	}
}

// TestNoInvalidationOvertakesAValue checks that an invalidation follows the reply to an earlier read. Otherwise the
// client would cache the stale value forever.
func TestNoInvalidationOvertakesAValue(t *testing.T) {
	for _, options := range [][]string{nil, {"bcast"}} {
		s, m, names := startNames(t)
		c := dialTracking(t, s, options...)
		hold := make(chan struct{})
		release := sync.OnceFunc(func() { close(hold) })
		t.Cleanup(release)
		m.mu.Lock()
		m.hold = hold
		m.mu.Unlock()
		c.send(array("get", "k"))
		wait.For(t, "the read is under way", func() bool { m.mu.Lock(); defer m.mu.Unlock(); return m.requests > 0 })
		names.report(KeyWritten, "k")
		release()
		if got := c.reply(); got != "_\r\n" {
			t.Fatalf("%v: the client first got %q, want the value", options, got)
		}
		c.expectInvalidations("k")
	}
}

// TestATransactionIsTrackedWhenItRuns checks that a read in MULTI is tracked from EXEC on. A read gets only one
// invalidation, so a change between the queuing and EXEC must not trigger it.
func TestATransactionIsTrackedWhenItRuns(t *testing.T) {
	s, _, names := startNames(t)
	c := dialTracking(t, s)
	c.do("multi")
	c.do("get", "k")
	names.report(KeyWritten, "k")
	c.expect("*1\r\n_\r\n", "exec")
	names.report(KeyWritten, "k")
	c.expectInvalidations("k")
}

// TestClientsForgetEverythingIfChangesMayBeMissing checks the full invalidation. It lists the keys if the node knows
// them and they fit into the inbox.
func TestClientsForgetEverythingIfChangesMayBeMissing(t *testing.T) {
	const nullInvalidation = invalidationPrefix + "_\r\n"
	s, _, names := startNames(t)
	c, idleClient, bcastClient, largeClient := dialTracking(t, s), dialTracking(t, s), dialTracking(t, s, "bcast"), dialTracking(t, s)
	longKey := strings.Repeat("k", 16<<10)
	for _, kind := range []ChangeKind{NamesInterrupted, NamesResumed, KeysCleared} {
		c.do("get", "k")
		for i := range forgottenBytesMax / len(longKey) {
			largeClient.do("get", fmt.Sprint(longKey, i))
		}
		names.report(kind, "")
		want := map[*rawClient]string{c: invalidationPrefix + array("k"), bcastClient: nullInvalidation, largeClient: nullInvalidation}
		if kind == KeysCleared {
			want[c], want[idleClient] = nullInvalidation, nullInvalidation
		}
		for client, message := range want {
			if got := client.reply(); got != message {
				t.Errorf("after change %d: %.100q, want %q", kind, got, message)
			}
		}
		idleClient.expectInvalidations()
	}
}

// TestRedirectNeedsAClientOfTheSameNodeAndUser checks that REDIRECT refuses foreign client IDs. Behind a load balancer,
// an ID may come from another node.
func TestRedirectNeedsAClientOfTheSameNodeAndUser(t *testing.T) {
	idOf := func(c *rawClient) string { return strings.Trim(c.do("client", "id"), ":\r\n") }
	w, otherServer := startUsers(t, ""), startUsers(t, "")
	const errUnknownID = "-ERR The client ID you want redirect to does not exist"
	w.admin.do("ping")
	w.admin.expectPrefix(errUnknownID, "client tracking on redirect "+idOf(otherServer.admin))
	tenant := w.login("tenant", "+@all ~t*")
	tenant.expectPrefix(errUnknownID, "client tracking on redirect "+idOf(w.admin))
	tenant.expectPrefix("+OK", "client tracking on redirect "+idOf(w.login("tenant", "+@all ~t*")))
}

func TestRedirectedInvalidations(t *testing.T) {
	s, _, names := startNames(t)
	listener := dial(t, s.Addr().String())
	id := strings.Trim(listener.do("client", "id"), ":\r\n")
	listener.do("subscribe", "__redis__:invalidate")
	c := dialTracking(t, s, "redirect", id)
	c.do("mget", "a", "b")
	names.report(KeyDeleted, "a")
	if got, want := listener.reply(), "*3\r\n"+bulkOf("message")+bulkOf("__redis__:invalidate")+array("a"); got != want {
		t.Errorf("the listener got %q, want %q", got, want)
	}
	c.expectInvalidations()
	listener.nc.Close()
	wait.For(t, "the server notices", func() bool { return strings.Contains(c.do("client", "trackinginfo"), "broken_redirect") })
	names.report(KeyDeleted, "b")
	if got := c.reply(); !strings.Contains(got, "tracking-redir-broken") {
		t.Errorf("the client got %q, want tracking-redir-broken", got)
	}
}

// TestAnEarlyInvalidationIsNotTheLast checks that a key stays tracked if a redirected invalidation overtakes the reply
// to a read. The client then caches the value after that invalidation, and needs another one at the next change.
func TestAnEarlyInvalidationIsNotTheLast(t *testing.T) {
	s, m, names := startNames(t)
	listener := dial(t, s.Addr().String())
	hold := make(chan struct{})
	listener.do("hello", "3")
	c := dialTracking(t, s, "redirect", strings.Trim(listener.do("client", "id"), ":\r\n"))
	m.mu.Lock()
	m.hold = hold
	m.mu.Unlock()
	release := sync.OnceFunc(func() { close(hold) })
	t.Cleanup(release)
	c.send(array("get", "k"))
	wait.For(t, "the read is under way", func() bool { m.mu.Lock(); defer m.mu.Unlock(); return m.requests > 0 })
	names.report(KeyWritten, "k")
	release()
	c.reply()
	names.report(KeyWritten, "k", "k")
	listener.expectInvalidations("k", "k")
}

func TestNotifications(t *testing.T) {
	s, _, names := startNames(t)
	c, wildcardSubscriber, admin := dial(t, s.Addr().String()), dial(t, s.Addr().String()), dial(t, s.Addr().String())
	wildcardSubscriber.do("psubscribe", "*")
	if names.running.Load() != 0 {
		t.Error("changes are followed although nobody wants them")
	}
	c.do("psubscribe", "__key*__:*")
	expectEvents := func(want string) {
		t.Helper()
		names.report(KeyWritten, "a")
		names.report(KeyDeleted, "b")
		names.report(KeyExpired, "c")
		got := ""
		for r := c.do("ping"); r != array("pong", ""); r = c.reply() {
			words := strings.Fields(r)
			got += words[6] + " " + words[8] + ","
		}
		if got != want {
			t.Errorf("the subscriber got %q, want %q", got, want)
		}
	}
	admin.expect(array("notify-keyspace-events", "gxKE"), "config", "get", "notify-keyspace-events")
	expectEvents("__keyspace@3__:b del,__keyevent@3__:del b,__keyspace@3__:c expired,__keyevent@3__:expired c,")
	admin.expect("+OK\r\n", "config", "set", "notify-keyspace-events", "Ex")
	expectEvents("__keyevent@3__:expired c,")
	wildcardSubscriber.expect(array("pong", ""), "ping")
}

func TestTheFeedEndsWithItsLastUser(t *testing.T) {
	s, _, names := startNames(t)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	withoutLinger := follow.Options{Watch: s.feed.watch, OnFailure: func(err error) { t.Error(err) }}
	s.feed.Follower = follow.New(t.Context(), &running, withoutLinger)
	c := dial(t, s.Addr().String())
	c.do("psubscribe", "__key*__:*")
	wait.For(t, "changes are followed", func() bool { return names.running.Load() == 1 })
	c.do("punsubscribe")
	wait.For(t, "changes are no longer followed", func() bool { return names.running.Load() == 0 })
}

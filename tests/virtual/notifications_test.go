package virtual

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// eventLog collects the keyspace notifications that commands cause. All keys must have the tag {k}, so that their events
// are in order.
type eventLog struct {
	t      *testing.T
	writer *redis.Client
	events *redis.PubSub
}

func newEventLog(t *testing.T, writer, listener *redis.Client) *eventLog {
	l := &eventLog{t: t, writer: writer, events: listener.PSubscribe(t.Context(), "__key*__:*")}
	t.Cleanup(func() { l.events.Close() })
	if _, err := l.events.ReceiveTimeout(t.Context(), wait.Deadline); err != nil {
		t.Fatal(err)
	}
	return l
}

func (l *eventLog) do(command string) {
	l.t.Helper()
	var args []any
	for word := range strings.FieldsSeq(command) {
		args = append(args, word)
	}
	if err := l.writer.Do(context.Background(), args...).Err(); err != nil && err != redis.Nil {
		l.t.Fatalf("%s: %v", command, err)
	}
}

// of runs a command, and returns its events. The classes g and K must be enabled.
func (l *eventLog) of(command string) (events []string) {
	l.t.Helper()
	const marker = "{k}marker"
	l.do(command)
	l.do("set " + marker + " 1")
	l.do("del " + marker)
	for {
		received, err := l.events.ReceiveTimeout(context.Background(), wait.Deadline)
		m, ok := received.(*redis.Message)
		switch {
		case !ok:
			l.t.Fatalf("after %s and the events %q: %v, %v", command, events, received, err)
		case strings.HasSuffix(m.Channel, marker) && m.Payload == "del":
			return events
		case !strings.HasSuffix(m.Channel, marker) && m.Payload != marker:
			events = append(events, m.Channel+" "+m.Payload)
		}
	}
}

func TestNotificationsAsRedis(t *testing.T) {
	t.Parallel()
	realAddr := redistest.Start(t).Addr
	c := nodetest.OnLoopback(t)
	c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 1, Replicas: 1})
	logAt := func(addr string) *eventLog {
		client := redis.NewClient(&redis.Options{Addr: addr, DB: 3, ReadTimeout: wait.Deadline})
		t.Cleanup(func() { client.Close() })
		return newEventLog(t, client, client)
	}
	ours, reference := logAt(c.RESP(0)), logAt(realAddr)
	large := strings.Repeat("v", 5<<20)
	var manyFields strings.Builder
	for i := range 3000 {
		fmt.Fprintf(&manyFields, " field%d %0100d", i, i)
	}
	for _, classes := range []string{"KEA", "Kg$", "Kgh", "KEgl", "Kgs", "Kgz", "Kgt"} {
		commands := []string{
			"config set notify-keyspace-events " + classes,
			"set {k}s v", "set {k}s v", "set {k}s v nx", "get {k}s", "mset {k}s 1", "set {k}large " + large,
			"hset {k}h f v", "hdel {k}h none", "hset {k}pages" + manyFields.String(), "hset {k}pages field7 changed",
			"rpush {k}l a b", "sadd {k}set a", "sadd {k}set a", "zadd {k}z 1 a", "xadd {k}x * f v",
			"eval redis.call('hset',KEYS[1],'g','w') 1 {k}h", "del {k}h", "unlink {k}pages", "del {k}none", "flushdb",
		}
		if classes == "KEA" {
			commands = append(commands, "set {k}ttl v ex 1000")
		}
		for _, command := range commands {
			if got, want := ours.of(command), reference.of(command); !slices.Equal(got, want) {
				t.Errorf("with %s, %.40s causes %q, in Redis %q", classes, command, got, want)
			}
		}
	}

	// These are the differences that the manual names.
	ours.do("config set notify-keyspace-events KA")
	for _, step := range [][2]string{
		{"incr {k}a", "set"}, {"expire {k}a 1000", "set expire"}, {"incr {k}a", "set expire"}, {"persist {k}a", "set"}, {"del {k}a", "del"},
		{"lpush {k}a 1 2", "rpush"}, {"lpop {k}a", "rpush"}, {"lpop {k}a", "del"},
		{"xgroup create {k}a g $ mkstream", "xadd"}, {"xadd {k}a * f v", "xadd"}, {"xreadgroup group g c streams {k}a >", "xadd"},
		// A consumer that reads after each event must come to rest.
		{"xreadgroup group g c streams {k}a >", ""},
	} {
		if got := strings.ReplaceAll(strings.Join(ours.of(step[0]), " "), "__keyspace@3__:{k}a ", ""); got != step[1] {
			t.Errorf("%s causes %q, want %q", step[0], got, step[1])
		}
	}
}

// TestNotificationsOfWritesOutliveNodes sets notify-keyspace-events once, as an operator does for a program that watches
// its configuration.
func TestNotificationsOfWritesOutliveNodes(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 2})
		logAt := func(writer, listener int) *eventLog {
			return newEventLog(t, goredis.DialNode(t, c.Cluster.Cluster, writer), goredis.DialNode(t, c.Cluster.Cluster, listener))
		}
		want := func(l *eventLog, when string, events ...string) {
			t.Helper()
			if got := l.of("set {k}route v ex 1000"); !slices.Equal(got, events) {
				t.Fatalf("%s, a write causes %q, want %q", when, got, events)
			}
		}
		written := []string{"__keyspace@0__:{k}route set", "__keyspace@0__:{k}route expire"}
		leader := c.LeaderOf("{k}")
		l := logAt((leader+1)%nodes, (leader+2)%nodes)
		want(l, "by default")
		l.do("config set notify-keyspace-events KA")
		want(l, "right after CONFIG SET at another node", written...)
		c.Kill(leader)
		want(l, "after the leader was killed", written...)
		c.Start(leader)
		c.MoveShardOf("{k}")
		want(l, "after a move", written...)

		for i := range nodes {
			c.Kill(i)
		}
		for i := range nodes {
			c.Start(i)
		}
		added := c.AddNode()
		c.Start(added)
		c.WaitReady(added)
		c.Settle()
		want(logAt(0, 1), "after all nodes have restarted", written...)
		l = logAt(0, added)
		want(l, "at a new node", written...)

		c.SetSetting("notify-keyspace-events", "gK")
		c.Settle()
		want(l, "after flotilla settings set")
	})
}

func TestNotificationsOfWritesRespectRights(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 2})
		admin := goredis.DialNode(t, c.Cluster.Cluster, 0)
		loginAt := func(node int, user string, rules ...string) *redis.Client {
			if err := admin.ACLSetUser(t.Context(), user, append(rules, "on", ">secret")...).Err(); err != nil {
				t.Fatal(err)
			}
			o := goredis.DialNode(t, c.Cluster.Cluster, node).Options()
			client := redis.NewClient(&redis.Options{Addr: o.Addr, Dialer: o.Dialer, Username: user, Password: "secret",
				MaintNotificationsConfig: goredis.NoMaintenanceNotifications()})
			t.Cleanup(func() { client.Close() })
			return client
		}
		app := loginAt(1, "app", "~{k}m*", "&*", "+@all", "-@admin")
		if err := app.ConfigSet(t.Context(), "notify-keyspace-events", "KA").Err(); !redis.HasErrorPrefix(err, "NOPERM") {
			t.Errorf("CONFIG SET without the right: %v, want NOPERM", err)
		}
		// At least one of the nodes forwards the change to the leader of the config group.
		for node, classes := range []string{"gK", "AKE", "AK"} {
			if err := loginAt(node, "tuner", "+config|set").ConfigSet(t.Context(), "notify-keyspace-events", classes).Err(); err != nil {
				t.Fatalf("CONFIG SET with only that right: %v", err)
			}
		}
		got := newEventLog(t, admin, app).of("mset {k}other 1 {k}mine 2")
		if want := []string{"__keyspace@0__:{k}mine set"}; !slices.Equal(got, want) {
			t.Errorf("a restricted user gets %q, want %q", got, want)
		}
	})
}

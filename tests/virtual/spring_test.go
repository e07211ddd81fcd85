package virtual

import (
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster/goredis"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestSpringSession replays the commands of Spring Session, which CI cannot install. The commands were taken from its
// source code.
func TestSpringSession(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 2})
		replaySpringSession(t, goredis.DialNode(t, c.Cluster.Cluster, 0), goredis.DialNode(t, c.Cluster.Cluster, 1))
	})
}

// replaySpringSession mimics RedisIndexedSessionRepository as of July 2026. One application listens for events while
// another changes sessions.
func replaySpringSession(t *testing.T, listener, writer *redis.Client) {
	const (
		deleted, expired = "__keyevent@0__:del", "__keyevent@0__:expired"
		created          = "spring:session:event:0:created:"
		sessions         = "spring:session:sessions:"
	)
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	// ConfigureNotifyKeyspaceEventsAction sends CONFIG SET only if one of these classes is missing.
	config, err := listener.ConfigGet(ctx, "notify-keyspace-events").Result()
	must(err)
	for _, class := range "Egx" {
		if !strings.ContainsRune(config["notify-keyspace-events"], class) {
			t.Errorf("CONFIG GET returns %v, without %c", config, class)
		}
	}
	events := listener.Subscribe(ctx, deleted, expired)
	defer events.Close()
	must(events.PSubscribe(ctx, created+"*"))
	for range 3 {
		_, err := events.ReceiveTimeout(ctx, wait.Deadline)
		must(err)
	}
	wantMessage := func(channel, payload string) {
		t.Helper()
		for {
			m, err := events.ReceiveTimeout(ctx, 5*time.Second)
			if err != nil {
				t.Fatalf("no message %q on %s: %v", payload, channel, err)
			}
			if m, ok := m.(*redis.Message); ok && m.Channel == channel && m.Payload == payload {
				return
			}
		}
	}

	// A session consists of a hash and an empty shadow key. The session ends when the shadow key expires or is
	// deleted. The hash lives five minutes longer.
	runSession := func(id string, seconds int, endChannel string) {
		shadow := sessions + "expires:" + id
		must(writer.HMSet(ctx, sessions+id, "creationTime", 1, "maxInactiveInterval", seconds, "lastAccessedTime", 1).Err())
		must(writer.Publish(ctx, created+id, "attributes").Err())
		wantMessage(created+id, "attributes")
		must(writer.Append(ctx, shadow, "").Err())
		must(writer.Expire(ctx, shadow, time.Duration(seconds)*time.Second).Err())
		must(writer.Expire(ctx, sessions+id, time.Duration(seconds+300)*time.Second).Err())
		if endChannel == deleted {
			must(writer.Del(ctx, shadow).Err())
		}
		wantMessage(endChannel, shadow)
		if fields, err := listener.HGetAll(ctx, sessions+id).Result(); len(fields) != 3 {
			t.Errorf("after %s, the session is %v (error %v), want its three fields", endChannel, fields, err)
		}
	}
	runSession("session-1", 1800, deleted)
	runSession("session-2", 1, expired)
}

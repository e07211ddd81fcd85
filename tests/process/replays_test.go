//go:build process && long

package process

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestReplays sends the commands of programs that CI cannot install. The commands were read from their sources.
func TestReplays(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{})
	t.Run("Spring Session", func(t *testing.T) { replaySpringSession(t, c.Redis(0), c.Redis(1)) })
	t.Run("Redis Insight", func(t *testing.T) {
		insight := javaScript("the replay of Redis Insight", "insight.js", "ioredis")
		insight.try(t, []string{c.RESP(2)})
	})
}

// replaySpringSession follows RedisIndexedSessionRepository as of July 2026. One application listens, and another changes sessions.
func replaySpringSession(t *testing.T, listener, other *redis.Client) {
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
	messages := events.Channel()
	hears := func(channel, payload string) error {
		for timeout := time.After(5 * time.Second); ; {
			select {
			case m := <-messages:
				if m.Channel == channel && m.Payload == payload {
					return nil
				}
			case <-timeout:
				return fmt.Errorf("no message %q on %s", payload, channel)
			}
		}
	}

	// A session is a hash, and an empty key whose end is the end of the session. The hash lives five minutes longer.
	// A message is sent at most once, and an election can lose it. Then the next session is tried.
	count := 0
	life := func(seconds int, end string) error {
		count++
		id := fmt.Sprint("session-", count)
		shadow := sessions + "expires:" + id
		must(other.HMSet(ctx, sessions+id, "creationTime", 1, "maxInactiveInterval", seconds, "lastAccessedTime", 1).Err())
		must(other.Publish(ctx, created+id, "attributes").Err())
		if err := hears(created+id, "attributes"); err != nil {
			return err
		}
		must(other.Append(ctx, shadow, "").Err())
		must(other.Expire(ctx, shadow, time.Duration(seconds)*time.Second).Err())
		must(other.Expire(ctx, sessions+id, time.Duration(seconds+300)*time.Second).Err())
		if end == deleted {
			must(other.Del(ctx, shadow).Err())
		}
		if err := hears(end, shadow); err != nil {
			return err
		}
		if fields, err := listener.HGetAll(ctx, sessions+id).Result(); len(fields) != 3 {
			t.Errorf("after %s, the session is %v (%v)", end, fields, err)
		}
		return nil
	}
	wait.NoError(t, func() error { return life(1800, deleted) })
	wait.NoError(t, func() error { return life(1, expired) })
	if count > 2 {
		t.Logf("%d sessions lost a message", count-2)
	}
}

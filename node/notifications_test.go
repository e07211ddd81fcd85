package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestNotificationsAtAnyNode checks that subscribers are notified about keys in any
// database, even after their shard has moved, and never about hidden keys.
func TestNotificationsAtAnyNode(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		ctx := longContext(t)
		writer, subscriber := nodes[0].redis().Conn(), nodes[2].redis().PSubscribe(ctx, "__keyevent@*")
		defer subscriber.Close()
		if _, err := subscriber.Receive(ctx); err != nil {
			t.Fatal(err)
		}
		replyTo(t, writer, "select 4")
		// nextMessage returns "<nil>" after a timeout. With a timeout of a second or more, it skips messages about the
		// probe key.
		nextMessage := func(timeout time.Duration) string {
			for {
				m, err := subscriber.ReceiveTimeout(ctx, timeout)
				if text := fmt.Sprint(m); err != nil || text != "Message<__keyevent@4__:del: probe>" || timeout < time.Second {
					return text
				}
			}
		}
		// waitUntilFollowed waits until the subscriber gets the changes of the probe key's shard.
		waitUntilFollowed := func() {
			wait.For(t, "changes are heard", func() bool {
				replyTo(t, writer, "set probe v")
				replyTo(t, writer, "del probe")
				return nextMessage(100*time.Millisecond) != "<nil>"
			})
		}
		for range 2 {
			waitUntilFollowed()
			// Each step is a command and the notification that it causes, if any. ONCE writes a hidden key.
			for _, step := range [][2]string{
				{"once id 1 rpush {probe}list x", ""},
				{"lpop {probe}list", "del: {probe}list"},
				{"set {probe}session v px 1200", "expired: {probe}session"},
			} {
				if replyTo(t, writer, step[0]); step[1] == "" {
					continue
				}
				if got, want := nextMessage(20*time.Second), "Message<__keyevent@4__:"+step[1]+">"; got != want {
					t.Fatalf("after %s: %q, want %q", step[0], got, want)
				}
			}
			shard := shardmap.Shard(keyname.InDatabase(4, []byte("{probe}")), 16)
			// The groups are numbered from 2 to 5, so this names another group.
			cl.MoveShard(uint64(shard), cl.Map().Shards[shard].Group%4+2)
		}
	})
}

// TestAWatchOfNamesReportsInterruptions checks that a watch of key names reports an
// interruption, and resumes without listing the existing keys.
func TestAWatchOfNamesReportsInterruptions(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		ctx := longContext(t)
		c := nodes[0].client()
		w, err := c.Database(1).WatchNames(ctx)
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		const shard = 3
		next := func(kind client.EventKind) client.Event {
			t.Helper()
			for {
				e, err := w.Next(ctx)
				if err != nil {
					t.Fatalf("no event %s: %v", kind, err)
				}
				if e.Shard == shard && e.Kind == kind {
					return e
				}
			}
		}
		key := keyIn(shard, 16)
		for range 2 {
			next(client.EventComplete)
			if _, err := c.Put(ctx, key, make([]byte, 300<<10)); err != nil {
				t.Fatal(err)
			}
			if e := next(client.EventPut); e.Key != key || e.Database != 0 || len(e.Value) > 0 {
				t.Errorf("key %q of database %d with %d bytes", e.Key, e.Database, len(e.Value))
			}
			group := nodes[0].ctrl.Maps().Current().Shards[shard].Group
			_, term, _ := nodes[0].host.Load().Leader(group)
			wait.For(t, "another node leads", func() bool {
				_, currentTerm, _ := nodes[0].host.Load().Leader(group)
				if currentTerm == term {
					transferLeadership(nodes, group)
				}
				return currentTerm > term
			})
			next(client.EventReset)
		}
	})
}

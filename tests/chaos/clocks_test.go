//go:build chaos

package chaos

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// clockTest is a cluster with wrong clocks, and clients that must not be affected by them.
type clockTest struct {
	*testing.T
	cluster *faultyCluster
	clients map[string]*client.Client
	redis   []*redis.Client
	// keys has one key in each shard.
	keys  []string
	round int
}

func newClockTest(t *testing.T, o clusterOptions) *clockTest {
	o.nodes, o.dir = 3, t.TempDir()
	c := newCluster(t, o, func(err error) { t.Error(err) })
	s := &clockTest{T: t, cluster: c, clients: make(map[string]*client.Client)}
	for name, offset := range map[string]time.Duration{
		"right": 0, "90 s fast": 90 * time.Second, "2 h fast": 2 * time.Hour, "a year fast": 365 * 24 * time.Hour, "2 h slow": -2 * time.Hour, "a year slow": -365 * 24 * time.Hour,
	} {
		store, err := client.New(client.Options{Servers: c.Servers(), Timeout: wait.Deadline, ClusterClock: func(now time.Time) int64 { return now.Add(offset).UnixMilli() }})
		s.must(err)
		t.Cleanup(func() { store.Close() })
		s.clients[name] = store
	}
	for i := range c.Nodes {
		s.redis = append(s.redis, c.Redis(i))
	}
	for shard := range shards {
		s.keys = append(s.keys, keyOf(shard))
	}
	return s
}

func (s *clockTest) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// setClocks sets the same offset on all clocks.
func (s *clockTest) setClocks(ahead time.Duration) {
	s.Helper()
	for i := range s.cluster.Nodes {
		s.must(s.cluster.set(i, func(settings *chaos.Settings) { settings.ClockOffset = ahead }))
	}
}

// writeAll writes to each shard through every client and every node's Redis port. No write may fail.
func (s *clockTest) writeAll(when string) {
	s.Helper()
	s.round++
	value, writes, began := fmt.Sprint(s.round), 0, time.Now()
	for _, key := range s.keys {
		for name, store := range s.clients {
			writes++
			if _, err := store.Put(s.Context(), key, []byte(value)); err != nil {
				s.Errorf("%s: a client whose clock is %s cannot write: %v", when, name, err)
			}
		}
		for i, rdb := range s.redis {
			writes++
			if err := rdb.Set(s.Context(), key, value, 0).Err(); err != nil {
				s.Errorf("%s: %s refuses SET: %v", when, s.cluster.Nodes[i].Name, err)
			}
		}
	}
	if s.Failed() {
		s.FailNow()
	}
	s.Logf("%s: %d writes in %v, none failed", when, writes, time.Since(began).Round(time.Millisecond))
}

// writeExpiring writes a key with a time to live to each shard, and returns the keys.
func (s *clockTest) writeExpiring(ttl time.Duration) (keys []string) {
	s.Helper()
	s.round++
	for i, key := range s.keys {
		keys = append(keys, fmt.Sprintf("{%s}-%d", key, s.round))
		s.must(s.redis[i%len(s.redis)].Set(s.Context(), keys[i], "x", ttl).Err())
	}
	return keys
}

// waitExpired waits until the keys have expired. They were written between firstWriteAt and lastWriteAt. They may
// expire up to lateMax after their TTL, which allows for the offset of the clocks.
func (s *clockTest) waitExpired(keys []string, firstWriteAt, lastWriteAt time.Time, ttl, lateMax time.Duration) {
	s.Helper()
	for _, key := range keys {
		wait.NoError(s, func() error {
			readAt := time.Now()
			n, err := s.redis[0].Exists(s.Context(), key).Result()
			timeLeft, overdue := time.Until(firstWriteAt.Add(ttl)), readAt.Sub(lastWriteAt.Add(ttl+lateMax))
			switch {
			case err != nil:
				return err
			case n == 0 && timeLeft > 0:
				return wait.Permanent(fmt.Errorf("%s expired %v early", key, timeLeft))
			case n == 0:
				return nil
			case overdue > time.Second: // a slow machine cannot cause this, because the read itself began that late
				return wait.Permanent(fmt.Errorf("%s is still there %v after its time", key, overdue))
			}
			return fmt.Errorf("%s is still there", key)
		})
	}
}

// checkExpiry writes keys with a TTL of one second. They must expire neither early nor hours late, as they would if the
// nodes still went by the wrong clocks.
func (s *clockTest) checkExpiry(when string) {
	s.Helper()
	firstWriteAt := time.Now()
	keys := s.writeExpiring(time.Second)
	s.waitExpired(keys, firstWriteAt, time.Now(), time.Second, wait.Deadline)
	s.Logf("%s: keys of one second were gone after %v", when, time.Since(firstWriteAt).Round(time.Millisecond))
}

// moveAll moves each shard to another group.
func (s *clockTest) moveAll() {
	s.Helper()
	for shard, owner := range s.cluster.Map().Shards {
		s.cluster.MustRun("shard", "move", fmt.Sprint(shard), fmt.Sprint(2+(owner.Group-2+1)%groups))
	}
	s.cluster.Settle()
}

// restart kills all nodes at once, and restarts them with the given clock offset.
func (s *clockTest) restart(ahead time.Duration) {
	s.Helper()
	all := s.cluster.RunningNodes()
	s.must(s.cluster.kill(all))
	s.setClocks(ahead)
	for _, i := range all {
		s.cluster.start(i)
	}
	s.cluster.Settle()
}

// TestClocksThatWereWrong starts a cluster with all clocks two hours ahead, writes to each group, and corrects the
// clocks. From then on every write must succeed, whatever the clients' clocks show, even after moves and restarts.
// Only keys that were written before the correction may expire late.
func TestClocksThatWereWrong(t *testing.T) {
	const ahead = 2 * time.Hour
	s := newClockTest(t, clusterOptions{ahead: ahead})
	s.writeAll("while all clocks are 2 h ahead")
	lateKeys := s.writeExpiring(time.Second)
	writtenAt := time.Now()

	s.setClocks(0)
	s.writeAll("after the clocks were put right")
	s.checkExpiry("after the clocks were put right")
	for i, key := range lateKeys {
		ttlMax := time.Until(writtenAt.Add(ahead + time.Second))
		ttl, err := s.redis[i%len(s.redis)].PTTL(t.Context(), key).Result()
		s.must(err)
		if ttl > ttlMax+time.Second {
			t.Errorf("%s lives for another %v, want at most %v", key, ttl, ttlMax)
		}
	}
	s.moveAll()
	s.writeAll("after all shards were moved")
	s.restart(0)
	s.writeAll("after all nodes were restarted")
	s.checkExpiry("after all nodes were restarted")

	longLivedKeys := s.writeExpiring(ahead / 2)
	s.setClocks(ahead)
	s.writeAll("while running clocks have jumped 2 h ahead")
	s.checkExpiry("while running clocks have jumped 2 h ahead")
	s.must(wait.Poll(wait.Deadline, func() error {
		out, err := s.cluster.TryRun(t.Context(), "status")
		if want := "its clock has jumped 2h0m0s ahead"; err == nil && strings.Count(out, want) != 3 {
			err = fmt.Errorf("not every node warns that %s:\n%s", want, out)
		}
		return err
	}))
	s.setClocks(0)
	s.writeAll("after the jump")
	for i, key := range longLivedKeys {
		n, err := s.redis[i%len(s.redis)].Exists(t.Context(), key).Result()
		s.must(err)
		if n != 1 {
			t.Errorf("%s has expired an hour early", key)
		}
	}
	s.cluster.MustVerify()
}

// TestKeysExpireLateByNoMoreThanTheClocksWereOff uses a small clock offset, so that it can wait for the keys to
// expire.
func TestKeysExpireLateByNoMoreThanTheClocksWereOff(t *testing.T) {
	const ahead = 15 * time.Second
	s := newClockTest(t, clusterOptions{ahead: ahead})
	firstWriteAt := time.Now()
	keys := s.writeExpiring(2 * time.Second)
	lastWriteAt := time.Now()
	s.setClocks(0)
	s.waitExpired(keys, firstWriteAt, lastWriteAt, 2*time.Second, ahead)
	s.cluster.MustVerify()
}

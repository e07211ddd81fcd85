//go:build chaos

package chaos

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/chaos"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// clockStory is a cluster whose clocks are wrong, and clients that must not notice.
type clockStory struct {
	*testing.T
	cluster *faultyCluster
	clients map[string]*client.Client
	redis   []*redis.Client
	keys    []string // one in each shard
	round   int
}

func newClockStory(t *testing.T, o clusterOptions) *clockStory {
	o.nodes, o.dir = 3, t.TempDir()
	c := newCluster(t, o, func(err error) { t.Error(err) })
	s := &clockStory{T: t, cluster: c, clients: make(map[string]*client.Client)}
	for name, off := range map[string]time.Duration{
		"right": 0, "90 s fast": 90 * time.Second, "2 h fast": 2 * time.Hour, "a year fast": 365 * 24 * time.Hour, "2 h slow": -2 * time.Hour, "a year slow": -365 * 24 * time.Hour,
	} {
		store, err := client.New(client.Options{Servers: c.Servers(), Timeout: wait.Deadline, ClusterClock: func(now time.Time) int64 { return now.Add(off).UnixMilli() }})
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

func (s *clockStory) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// setClocks changes all clocks by the same amount.
func (s *clockStory) setClocks(ahead time.Duration) {
	s.Helper()
	for i := range s.cluster.Nodes {
		s.must(s.cluster.set(i, func(settings *chaos.Settings) { settings.ClockOffset = ahead }))
	}
}

// writeAll writes to each shard through every client and every node's Redis port. None may fail.
func (s *clockStory) writeAll(when string) {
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
		for i, door := range s.redis {
			writes++
			if err := door.Set(s.Context(), key, value, 0).Err(); err != nil {
				s.Errorf("%s: %s refuses SET: %v", when, s.cluster.Nodes[i].Name, err)
			}
		}
	}
	if s.Failed() {
		s.FailNow()
	}
	s.Logf("%s: %d writes in %v, none failed", when, writes, time.Since(began).Round(time.Millisecond))
}

// expiring writes a key with a time to live to each shard, and returns the keys.
func (s *clockStory) expiring(ttl time.Duration) (keys []string) {
	s.Helper()
	s.round++
	for i, key := range s.keys {
		keys = append(keys, fmt.Sprintf("{%s}-%d", key, s.round))
		s.must(s.redis[i%len(s.redis)].Set(s.Context(), keys[i], "x", ttl).Err())
	}
	return keys
}

// gone waits until the keys have expired. They were written between two points in time, and may
// expire late by the time that the clocks were off.
func (s *clockStory) gone(keys []string, from, to time.Time, ttl, late time.Duration) {
	s.Helper()
	for _, key := range keys {
		wait.NoError(s, func() error {
			asked := time.Now()
			n, err := s.redis[0].Exists(s.Context(), key).Result()
			early, over := time.Until(from.Add(ttl)), asked.Sub(to.Add(ttl+late))
			switch {
			case err != nil:
				return err
			case n == 0 && early > 0:
				return wait.Final(fmt.Errorf("%s expired %v early", key, early))
			case n == 0:
				return nil
			case over > time.Second: // also a slow machine cannot cause this: the read began too late
				return wait.Final(fmt.Errorf("%s is still there %v after its time", key, over))
			}
			return fmt.Errorf("%s is still there", key)
		})
	}
}

// onTime writes keys that live for a second. They must not expire early, and not by the clocks that were hours ahead.
func (s *clockStory) onTime(when string) {
	s.Helper()
	from := time.Now()
	keys := s.expiring(time.Second)
	s.gone(keys, from, time.Now(), time.Second, wait.Deadline)
	s.Logf("%s: keys of one second were gone after %v", when, time.Since(from).Round(time.Millisecond))
}

// moveAll moves each shard to another group.
func (s *clockStory) moveAll() {
	s.Helper()
	for shard, owner := range s.cluster.Map().Shards {
		s.cluster.Must("shard", "move", fmt.Sprint(shard), fmt.Sprint(2+(owner.Group-2+1)%groups))
	}
	s.cluster.Settle()
}

// restart ends all nodes at once, and starts them again with clocks that are ahead.
func (s *clockStory) restart(ahead time.Duration) {
	s.Helper()
	all := s.cluster.Running()
	s.must(s.cluster.kill(all))
	s.setClocks(ahead)
	for _, i := range all {
		s.cluster.start(i)
	}
	s.cluster.Settle()
}

// TestClocksThatWereWrong: all clocks are two hours ahead when the cluster starts, each group gets
// writes, and the clocks are put right. From then on every write succeeds, whatever the clients'
// clocks show, also after moves and restarts. Only keys written meanwhile expire late.
func TestClocksThatWereWrong(t *testing.T) {
	const ahead = 2 * time.Hour
	s := newClockStory(t, clusterOptions{ahead: ahead})
	s.writeAll("while all clocks are 2 h ahead")
	late := s.expiring(time.Second)
	written := time.Now()

	s.setClocks(0)
	s.writeAll("after the clocks were put right")
	s.onTime("after the clocks were put right")
	for i, key := range late {
		most := time.Until(written.Add(ahead + time.Second))
		left, err := s.redis[i%len(s.redis)].PTTL(t.Context(), key).Result()
		if s.must(err); left > most+time.Second {
			t.Errorf("%s lives for another %v, want at most %v", key, left, most)
		}
	}
	s.moveAll()
	s.writeAll("after all shards were moved")
	s.restart(0)
	s.writeAll("after all nodes were restarted")
	s.onTime("after all nodes were restarted")

	long := s.expiring(ahead / 2)
	s.setClocks(ahead)
	s.writeAll("while running clocks have jumped 2 h ahead")
	s.onTime("while running clocks have jumped 2 h ahead")
	s.must(wait.Poll(wait.Deadline, func() error {
		out, err := s.cluster.Try(t.Context(), "status")
		if want := "its clock has jumped 2h0m0s ahead"; err == nil && strings.Count(out, want) != 3 {
			err = fmt.Errorf("not every node warns that %s:\n%s", want, out)
		}
		return err
	}))
	s.setClocks(0)
	s.writeAll("after the jump")
	for i, key := range long {
		n, err := s.redis[i%len(s.redis)].Exists(t.Context(), key).Result()
		if s.must(err); n != 1 {
			t.Errorf("%s has expired an hour early", key)
		}
	}
	s.cluster.MustVerify()
}

// TestAReleasedClientAfterWrongClocks: the client of release 0.1.0 does not know that a refusal
// tells the time, and writes as well.
func TestAReleasedClientAfterWrongClocks(t *testing.T) {
	old := releases.All[0].Binary(t)
	s := newClockStory(t, clusterOptions{ahead: 2 * time.Hour})
	for _, ahead := range []time.Duration{2 * time.Hour, 0} {
		s.setClocks(ahead)
		for _, key := range s.keys {
			if err := run(old + " put " + key + " old --server " + s.cluster.GRPC(1)); err != nil {
				t.Errorf("with clocks %v ahead: %v", ahead, err)
			}
		}
	}
	s.cluster.MustVerify()
}

// TestClocksThatWereWrongBeforeTheUpgradeIsFinished: the time of a group does not go back at
// feature level 1. Clients get it in answers.
func TestClocksThatWereWrongBeforeTheUpgradeIsFinished(t *testing.T) {
	s := newClockStory(t, clusterOptions{binary: releases.All[0].Binary(t)})
	s.cluster.Binary, s.cluster.binaries = binary, slices.Repeat([]string{binary}, len(s.cluster.Nodes))
	for i, ahead := range []time.Duration{2 * time.Hour, 0} {
		s.restart(ahead)
		if i == 0 { // only some groups get writes while the clocks are ahead
			s.must(s.redis[0].Set(t.Context(), s.keys[0], "x", 0).Err())
			s.must(s.redis[0].Set(t.Context(), s.keys[1], "x", 0).Err())
			continue
		}
		s.writeAll("at level 1, after the clocks were put right")
		s.writeAll("at level 1, again")
		if out := s.cluster.Must("upgrade", "status", "-o", "json"); !strings.Contains(out, `"level": 1,`) {
			t.Errorf("the cluster is not at level 1:\n%s", out)
		}
	}
	s.cluster.Must("upgrade", "finish")
	s.cluster.MustVerify()
}

// TestKeysExpireLateByNoMoreThanTheClocksWereOff waits for it.
func TestKeysExpireLateByNoMoreThanTheClocksWereOff(t *testing.T) {
	const ahead = 15 * time.Second
	s := newClockStory(t, clusterOptions{ahead: ahead})
	from := time.Now()
	keys := s.expiring(2 * time.Second)
	to := time.Now()
	s.setClocks(0)
	s.gone(keys, from, to, 2*time.Second, ahead)
	s.cluster.MustVerify()
}

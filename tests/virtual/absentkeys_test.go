package virtual

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// doAll is like conn.pipeline, for any goroutine. It returns the first error, and then closes the connection.
func (c *conn) doAll(commands ...string) (replies []any, err error) {
	if err := c.send(strings.Join(commands, "\n")); err != nil {
		return nil, err
	}
	for range commands {
		reply, err := c.receive(2 * faultDuration)
		if err != nil {
			c.close()
			return replies, err
		}
		replies = append(replies, reply)
	}
	return replies, nil
}

func (s *scenario) mustDoAll(c *conn, commands ...string) (lastReply any) {
	s.t.Helper()
	replies, err := c.doAll(commands...)
	if err != nil {
		s.t.Fatalf("%.100q at %v: %v", commands, c, err)
	}
	return replies[len(replies)-1]
}

// TestWatchNoticesAKeyThatCameAndWent has the results of Redis. In the steps, $k is the watched key, and $far is a key of
// the other group. Each step is a pipeline.
func TestWatchNoticesAKeyThatCameAndWent(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		s.SetSetting("balancing", "off")
		tags := keyOfEachGroup(s.Cluster)
		watcher, other := s.dial(0), s.dial(1)
		const commits, aborts = true, false
		for i, c := range []struct {
			steps       []string
			wantsCommit bool
		}{
			{[]string{"SET $k 1", "DEL $k"}, aborts},
			{[]string{"SET $k 1 PX 5", "PING"}, aborts},
			{[]string{"SET $k 1", "FLUSHDB"}, aborts},
			{[]string{"SET $k 1", "MULTI; FLUSHALL; EXEC"}, aborts},
			{[]string{"SET $k 1", "MOVE $k 5", "FLUSHALL"}, aborts},
			{[]string{"SET $far 1", "RENAME $far $k", "RENAME $k $far"}, aborts},
			{[]string{"MSET $k 1 $far 1", "DEL $k $far"}, aborts},
			{[]string{"RPUSH $k a", "LPOP $k"}, aborts},
			{[]string{"RPUSH $k a; LPOP $k"}, aborts},
			{[]string{"SET $k 1; HSET $k-2 f 1; GETDEL $k"}, aborts},
			{[]string{"HSET $k f 1", "HPEXPIRE $k 5 FIELDS 1 f"}, aborts},
			{[]string{`EVAL "return redis.call('sadd', '$k', 1)" 0`, `EVAL "return redis.call('spop', '$k')" 0`}, aborts},
			{[]string{"WATCH $k; MULTI; SET $far 1; EXEC"}, commits},
			{[]string{"DEL $k", "LPOP $k", "SET $k 1 XX", "EXPIRE $k 1"}, commits},
			{[]string{"SET $k-2 1", "DEL $k-2", "FLUSHDB", "FLUSHALL"}, commits},
			{[]string{"SELECT 7; SET $k 1", "DEL $k; SELECT 0"}, commits},
		} {
			for _, db := range []int{0, 3} {
				for j, tag := range tags {
					names := strings.NewReplacer("$k", fmt.Sprint(tag, i, "-", db), "$far", fmt.Sprint(tags[1-j], "far"))
					s.mustDo(other, "SELECT", db)
					s.mustDoAll(watcher, fmt.Sprint("SELECT ", db), names.Replace("WATCH $k"))
					for _, step := range c.steps {
						s.mustDoAll(other, strings.Split(names.Replace(step), "; ")...)
						time.Sleep(20 * time.Millisecond)
					}
					if n := s.mustDoAll(watcher, names.Replace("WATCH $k"), names.Replace("EXISTS $k")); n != 0 {
						s.t.Fatalf("%q leaves the key behind", c.steps)
					}
					if reply := s.mustDoAll(watcher, "MULTI", "INCR commits", "EXEC"); (reply != nil) != c.wantsCommit {
						s.t.Errorf("after %q on %s, EXEC replies %v, want a commit: %v", c.steps, names.Replace("$k"), reply, c.wantsCommit)
					}
				}
			}
		}
		if reply := s.mustDoAll(watcher, "WATCH own", "SET own 1", "STRLEN own", "DEL own", "MULTI", "PING", "EXEC"); reply != nil {
			s.t.Errorf("after the client's own pipeline has created and deleted the key, EXEC replies %v, want a conflict", reply)
		}
	})
}

// TestWatchNoticesAKeyThatCameAndWentInOneBatch lets three scripts queue up behind a fourth, so that they share a log
// entry. They create the key, read it for the watcher, and delete it. Large values have pages.
func TestWatchNoticesAKeyThatCameAndWentInOneBatch(t *testing.T) {
	runScenario(t, fault{delay: 20 * time.Millisecond}, "", func(s *scenario) {
		s.SetSetting("balancing", "off")
		tags := keyOfEachGroup(s.Cluster)
		conns := []*conn{s.dial(0), s.dial(0), s.dial(0), s.dial(0)}
		watcher := conns[2]
		for i, create := range []string{
			"'rpush', KEYS[1], 1",
			"'rpush', KEYS[1], string.rep('a', 9000), string.rep('b', 9000)",
			"'setbit', KEYS[1], 8000000, 1",
		} {
			for j, tagPair := range [][2]string{{tags[0], tags[0]}, {tags[0], tags[1]}, {tags[1], tags[0]}} {
				key, secondKey := fmt.Sprint(tagPair[0], i, "-", j), tagPair[1]+"second"
				s.mustDo(watcher, "WATCH", key)
				for n, call := range []string{"'exists', KEYS[1]", create, "'exists', KEYS[1]", "'del', KEYS[1]"} {
					script := fmt.Sprintf(`"redis.call('incr', KEYS[2]) return redis.call(%s)"`, call)
					mustSucceed(t, conns[n].send("EVAL", script, 2, key, secondKey))
					time.Sleep(2 * time.Millisecond)
				}
				var seen any
				for _, c := range conns {
					reply, err := c.receive(readTimeout)
					mustSucceed(t, err)
					if c == watcher {
						seen = reply
					}
				}
				if reply := s.mustDoAll(watcher, "MULTI", "EXISTS "+key, "EXEC"); reply != nil {
					t.Errorf("after %s on %s and %s, the watcher has read %v, and EXEC replies %v, want a conflict", create, key, secondKey, seen, reply)
				}
			}
		}
	})
}

// TestAnAbsentKeyCanBeWatchedBesideLoad lets other keys of the same shard come and go, so that the history overflows many
// times. Other clients WATCH the same key, and lock it in their transactions.
func TestAnAbsentKeyCanBeWatchedBesideLoad(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		s.SetSetting("balancing", "off")
		tags := keyOfEachGroup(s.Cluster)
		key, value := tags[0]+"absent", strings.Repeat("v", 16<<10)
		writer, neighbour, watcher := s.dial(1), s.dial(2), s.dial(0)
		s.every(callInterval, func() {
			var commands []string
			for range 4 {
				name := fmt.Sprint(tags[0], rand.Int())
				commands = append(commands, "SET "+name+" "+value, "PEXPIRE "+name+" 50")
			}
			_, err := writer.doAll(commands...)
			s.checkServed(writer, err)
		})
		s.every(callInterval/2, func() {
			replies, err := neighbour.doAll("WATCH "+key, "MULTI", "INCR "+tags[1], "EXEC")
			if s.checkServed(neighbour, err) && replies[3] == nil {
				s.t.Error("a short transaction has failed, although nobody writes its watched key")
			}
		})
		s.mustDo(watcher, "WATCH", key)
		time.Sleep(10 * time.Second)
		if s.mustDoAll(watcher, "MULTI", "INCR "+tags[1], "EXEC") == nil {
			s.t.Error("EXEC has failed, although nobody has written the watched key")
		}
	})
}

// TestWorkersWithWatchPopEachJobOnce reads the first member of a short queue, and removes it in a transaction.
func TestWorkersWithWatchPopEachJobOnce(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		const jobs = 300
		var pops atomic.Int64
		for i := range 4 {
			worker := s.dial(i % nodes)
			s.every(time.Millisecond, func() {
				_, watchErr := worker.doAll("WATCH queue")
				pauseBriefly()
				first, err := worker.doAll("ZRANGE queue 0 0")
				if !s.checkServed(worker, errors.Join(watchErr, err)) {
					return
				}
				pauseBriefly()
				commands := []string{"UNWATCH"}
				if members := first[0].([]any); len(members) > 0 {
					commands = []string{"MULTI", fmt.Sprint("ZREM queue ", members[0]), "EXEC"}
				}
				if replies, err := worker.doAll(commands...); s.checkServed(worker, err) && len(replies) == 3 && replies[2] != nil {
					pops.Add(1)
				}
			})
		}
		producer := s.dial(0)
		for job := range jobs {
			s.mustDo(producer, "ZADD", "queue", job, fmt.Sprint("job", job))
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(10 * time.Second)
		if pops.Load() != jobs {
			t.Errorf("the workers have popped %d jobs, want %d", pops.Load(), jobs)
		}
	})
}

// TestHistoriesWithWatchAreSerializable lets short queues come and go during faults. A transaction that commits must find
// its watched keys as its client has read them before. Then the order of the commits explains all that it has seen.
func TestHistoriesWithWatchAreSerializable(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		s.SetSetting("balancing", "off") // The planner must not move the shard while the test does.
		w := &queueWorkload{scenario: s, keys: keyOfEachGroup(s.Cluster)}
		for i := range 2 * nodes {
			watcher, writer := connTo(s.Cluster, i%nodes), connTo(s.Cluster, i%nodes)
			s.every(callInterval, func() { w.transact(watcher) })
			s.every(2*callInterval, func() { w.disturb(writer) })
		}
		for i, f := range []fault{movedShard, killedLeader, isolatedLeader} {
			s.fault, s.key = f, w.keys[i%2]
			_, group := s.Locate(s.key)
			s.targetGroup(group)
			s.scheduleFault(time.Second)
			s.runFault()
		}
		s.finish()
		t.Logf("%d commits and %d conflicts", w.commits.Load(), w.conflicts.Load())
		if w.commits.Load() == 0 || w.conflicts.Load() == 0 {
			t.Error("want both commits and conflicts")
		}
	})
}

// queueWorkload uses two lists in different groups.
type queueWorkload struct {
	*scenario
	keys               []string
	commits, conflicts atomic.Int64
}

func pauseBriefly() { time.Sleep(rand.N(8 * time.Millisecond)) }

// randomize fills in commands. $a and $b are the keys in random order, and $v is a new value.
func (w *queueWorkload) randomize() *strings.Replacer {
	i := rand.N(2)
	return strings.NewReplacer("$a", w.keys[i], "$b", w.keys[1-i], "$v", fmt.Sprint(rand.Int()))
}

func oneOf(commands ...string) string { return commands[rand.N(len(commands))] }

func (w *queueWorkload) disturb(c *conn) {
	names := w.randomize()
	create := oneOf("RPUSH $a $v", "RPUSH $a $v; PEXPIRE $a 3", `EVAL "return redis.call('rpush', KEYS[1], '$v')" 2 $a $b`)
	remove := oneOf("LPOP $a 9", "DEL $a $b", "RPOPLPUSH $a $b; DEL $b", `EVAL "return redis.call('del', KEYS[1])" 2 $a $b`)
	steps := []string{create, remove}
	if rand.N(2) == 0 {
		steps = []string{create + "; " + remove}
	}
	for _, step := range steps {
		pauseBriefly()
		c.doAll(strings.Split(names.Replace(step), "; ")...) // A failure only makes the history less varied.
	}
}

func (w *queueWorkload) transact(c *conn) {
	names := w.randomize()
	// EVAL may write, so it shares a batch with the writers.
	read := oneOf("LINDEX $a 0", `EVAL "return redis.call('lindex', KEYS[1], 0)" 1 $a`, `EVAL "return redis.call('lindex', KEYS[1], 0)" 2 $a $b`)
	if _, err := c.doAll(names.Replace(oneOf("WATCH $a", "WATCH $a $b"))); err != nil {
		return
	}
	pauseBriefly()
	seen, err := c.doAll(names.Replace(read))
	if err != nil {
		return
	}
	pauseBriefly()
	write := oneOf("LPOP $a", "LPOP $b", "LLEN $b", "PING")
	replies, err := c.doAll("MULTI", names.Replace("LINDEX $a 0"), names.Replace(write), "EXEC")
	switch {
	case errors.As(err, new(refusal)) && !isRetryable(err):
		w.t.Errorf("EXEC at %v has failed: %v", c, err)
	case err != nil:
	case replies[3] == nil:
		w.conflicts.Add(1)
	case replies[3].([]any)[0] != seen[0]:
		w.t.Errorf("%s has returned %v, but the transaction has committed on %v", names.Replace(read), seen[0], replies[3].([]any)[0])
	default:
		w.commits.Add(1)
	}
}

func isRetryable(err error) bool {
	return strings.HasPrefix(err.Error(), "NOTAPPLIED") || strings.HasPrefix(err.Error(), "UNKNOWN")
}

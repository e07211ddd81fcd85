package virtual

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

func isMoved(err error) bool { return err != nil && strings.HasPrefix(err.Error(), "MOVED ") }

// redirectedKey returns a key that gets MOVED at a running node, and that node.
func (s *scenario) redirectedKey() (key string, node int) {
	s.t.Helper()
	for _, node := range s.RunningNodes() {
		c := s.finderConn(node)
		for k := range 2000 {
			if _, err := c.do("EXISTS", k); isMoved(err) {
				return fmt.Sprint(k), node
			}
		}
	}
	s.t.Fatal("no key gets MOVED")
	return "", 0
}

// sendAndFollow acts like a Cluster client. It sends calls without waiting for their replies, with a pause after each. It
// then repeats those that got MOVED at the node that this names. Commas separate the commands of a call.
func (s *scenario) sendAndFollow(c *conn, pause time.Duration, calls ...string) {
	s.t.Helper()
	writes := calls
	if pause == 0 {
		writes = []string{strings.Join(calls, ",")}
	}
	for _, write := range writes {
		mustSucceed(s.t, c.send(strings.ReplaceAll(write, ",", "\n")))
		time.Sleep(pause)
	}
	var redirected []string
	target := -1
	for _, call := range calls {
		for range strings.SplitSeq(call, ",") {
			_, err := c.receive(readTimeout)
			if !isMoved(err) {
				mustSucceed(s.t, err)
				continue
			}
			redirected = append(redirected, call)
			target = slices.IndexFunc([]int{0, 1, 2}, func(i int) bool { return strings.HasSuffix(err.Error(), s.FinderAddr(i)) })
		}
	}
	if redirected != nil {
		s.sendAndFollow(s.finderConn(target), 0, redirected...)
	}
}

func TestNoCommandOvertakesARedirectedOne(t *testing.T) {
	t.Parallel()
	const transaction, inFlight = "MULTI,SET $k 2,EXEC", 60 * time.Millisecond
	for _, hash := range []string{"xxhash", "slots"} {
		t.Run(hash, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(3, cluster.Shape{Groups: 3, Hash: hash})
				s := &scenario{Cluster: c, t: t}
				s.waitAdvertised()
				c.Stop(2)
				time.Sleep(5 * time.Second) // From now on, the same slots are lent.
				key, node := s.redirectedKey()
				check := func(client *conn, pause time.Duration, pipeline string, want any) {
					t.Helper()
					s.sendAndFollow(client, pause, strings.Split(strings.ReplaceAll(pipeline, "$k", key), ";")...)
					if got := s.mustDo(connTo(c, node), "GETDEL", key); got != want {
						t.Errorf("with pauses of %v, %s leaves the value %v, want %v", pause, pipeline, got, want)
					}
				}
				for _, later := range []string{
					transaction,
					"MULTI,SET other 2,SET $k 2,EXEC",
					"WATCH $k;" + transaction,
					"MSET other 2 $k 2",
					`EVAL "redis.call('SET'\x2cKEYS[1]\x2c2)" 2 $k other`,
					"ONCE $id 60 SET $k 2",
					"BLPOP nothing nowhere 2;" + transaction,
				} {
					for _, pause := range []time.Duration{0, inFlight} {
						check(s.finderConn(node), pause, "SET $k 1;"+strings.ReplaceAll(later, "$id", pause.String()), "2")
					}
				}
				check(s.finderConn(node), 0, "SET $k 1;FLUSHDB", nil)
				check(s.finderConn(node), 0, `SET $k 1;EVAL "redis.call('SET'\x2c'$k'\x2c2)" 0`, "2")
				check(s.finderConn(node), inFlight, "RPUSH $k 1;BLPOP $k nothing 1", nil)
				check(s.finderConn(node), inFlight, "SET $k 1;MSET $k 1 other 1;SET other 2;COPY other $k REPLACE", "2")

				// The client would repeat a redirected transaction without its WATCH.
				watcher := s.finderConn(node)
				if _, err := watcher.do("SET", key, 1); !isMoved(err) {
					t.Errorf("SET returned %v, want MOVED", err)
				}
				s.sendAndFollow(watcher, 0, "WATCH other,MULTI,INCR "+key)
				if got := s.mustDo(watcher, "EXEC"); got != nil {
					t.Errorf("EXEC returned %v, want a conflict", got)
				}

				// The MOVED waits behind a slow reply, so the client cannot have seen it.
				other := 1 - node
				for _, delay := range []time.Duration{100, 200, 300} {
					c.Net.SetDelay(c.Nodes[node].Host, c.Nodes[other].Host, delay*time.Millisecond)
					time.Sleep(time.Second)
				}
				check(s.finderConn(node), 1100*time.Millisecond, "MSET a 1 b 1,MGET a b,MSET a 2 b 2,SET $k 1;"+transaction, "2")
				c.Net.SetDelay(c.Nodes[node].Host, c.Nodes[other].Host, 0)

				// The slot is no longer lent when the second SET has its turn.
				c.Start(2)
				check(s.finderConn(node), inFlight, "SET $k 1;"+strings.Repeat("BLPOP nothing nowhere 2;", 7)+"SET $k 2", "2")
			})
		})
	}
}

// TestWhenATransactionGetsMoved pins what the manual says for node-redis before 6.2, which follows no MOVED for EXEC.
func TestWhenATransactionGetsMoved(t *testing.T) {
	t.Parallel()
	for _, hash := range []string{"xxhash", "slots"} {
		t.Run(hash, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(3, cluster.Shape{Groups: 3, Hash: hash})
				s := &scenario{Cluster: c, t: t}
				s.waitAdvertised()
				c.Kill(2)
				time.Sleep(10 * time.Second) // From now on, the same slots are lent.
				key, node := s.redirectedKey()
				transaction := "MULTI\nINCR " + key + "\nEXEC"
				for _, step := range []struct {
					name   string
					writes []string
					// moved has the replies that are MOVED, counted from 0.
					moved []int
					want  any
				}{
					{name: "alone", writes: []string{transaction}, want: "1"},
					{name: "in one write with another command", writes: []string{"SET " + key + " 5\n" + transaction}, want: "6"},
					{name: "behind a redirected command", writes: []string{"SET " + key + " 5", transaction}, moved: []int{0, 3}},
				} {
					client := s.finderConn(node)
					for _, write := range step.writes {
						mustSucceed(t, client.send(write))
						time.Sleep(time.Millisecond)
					}
					var moved []int
					for i := range strings.Count(strings.Join(step.writes, "\n"), "\n") + 1 {
						if _, err := client.receive(readTimeout); isMoved(err) {
							moved = append(moved, i)
						} else {
							mustSucceed(t, err)
						}
					}
					if got := s.mustDo(connTo(c, node), "GETDEL", key); got != step.want || !slices.Equal(moved, step.moved) {
						t.Errorf("%s, the replies %v are MOVED and the value is %v; want %v and %v", step.name, moved, got, step.moved, step.want)
					}
				}
			})
		})
	}
}

// TestAStreamDoesNotKeepARedirectAlive sends commands on two slots, of which one was redirected. A write before each of
// them means that some MOVED is always unsent.
func TestAStreamDoesNotKeepARedirectAlive(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const gap, length = 30 * time.Millisecond, 10 * time.Second
		// repeatTime is the time that docs/reference/redis.md gives a client to repeat a redirected command.
		const repeatTime = 250 * time.Millisecond
		c.Bootstrap(3, cluster.Shape{Groups: 1})
		s := &scenario{Cluster: c, t: t}
		s.waitAdvertised()
		c.Stop(2)
		time.Sleep(5 * time.Second)
		key, node := s.redirectedKey()
		c.Net.SetDelay(c.Nodes[node].Host, c.Nodes[1-node].Host, 2*gap)
		for _, before := range []string{"PING", "MSET a# 1 b# 1"} {
			stream := s.finderConn(node)
			if _, err := stream.do("SET", key, 1); !isMoved(err) {
				t.Fatalf("SET returned %v, want MOVED", err)
			}
			socket := stream.netConn
			sender := startJob(t, func(ctx context.Context) error {
				for i := 0; tick.Sleep(ctx, gap) == nil; i++ {
					// A command that is repeated would count as one that the other node has sent back.
					fmt.Fprintln(socket, strings.ReplaceAll(before+"\nMGET {other}#", "#", fmt.Sprint(i)), key)
				}
				return nil
			})
			began, movedAt := time.Now(), time.Now()
			for hasRun := false; !hasRun; {
				reply, err := stream.receive(readTimeout)
				if _, hasRun = reply.([]any); isMoved(err) {
					movedAt = time.Now()
				} else {
					mustSucceed(t, err)
				}
				if time.Since(began) > length {
					t.Fatalf("behind %s, the stream still gets MOVED after %v", before, length)
				}
			}
			if pause := time.Since(movedAt); pause < repeatTime {
				t.Errorf("behind %s, a command has run %v after the last MOVED, want at least %v", before, pause, repeatTime)
			}
			sender.stop()
		}
	})
}

package virtual

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

// countingPipelines raise the counters $0, $1 and so on, and append to the common key "log". They travel as a shared transaction, as
// frames in turn, as three requests, and as a program.
var countingPipelines = []string{
	"INCR $0; APPEND log $x; INCR $1; INCR $2; INCR $3",
	"INCR $0; INCR $1",
	"INCR $0; INCR $1; APPEND log $x; GET log; INCR $2; INCR $3",
	"INCR $0; APPEND log $x; INCR $1; RPUSH list 1; INCR $2; INCR $3",
}

const countingConnections = 12

func counterOf(connection, i int) string { return fmt.Sprintf("counter%d-%d", connection, i) }

// keepCounting sends countingPipelines until stop is called.
func keepCounting(t *testing.T, c *nodetest.Cluster) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var counting sync.WaitGroup
	for n := range countingConnections {
		commands := strings.NewReplacer("$x", string(rune('a'+n)), "$", fmt.Sprintf("counter%d-", n)).Replace(countingPipelines[n%len(countingPipelines)])
		counting.Go(func() {
			redis := connTo(c, n%len(c.Nodes))
			defer redis.close()
			for ctx.Err() == nil {
				for _, reply := range redis.pipeline(t, strings.Split(commands, "; ")) {
					if err, failed := reply.(refusal); failed {
						t.Errorf("%s: %v", commands, err)
						return
					}
				}
				time.Sleep(rand.N(100 * time.Millisecond))
			}
		})
	}
	return func() {
		cancel()
		counting.Wait()
	}
}

// checkPrefixes checks that a state has a prefix of each pipeline. It returns the state's log, and the number of pipelines that
// it has only in part.
func checkPrefixes(t *testing.T, get func(key string) (client.Item, error)) (log string, partial int) {
	t.Helper()
	value := func(key string) string {
		item, err := get(key)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			t.Errorf("%s: %v", key, err)
		}
		return string(item.Value)
	}
	log = value("log")
	for n := range countingConnections {
		var counters []int
		for command := range strings.SplitSeq(countingPipelines[n%len(countingPipelines)], "; ") {
			if i, isCounter := strings.CutPrefix(command, "INCR $"); isCounter {
				count, _ := strconv.Atoi(value(counterOf(n, int(i[0]-'0'))))
				counters = append(counters, count)
			} else if strings.HasPrefix(command, "APPEND") {
				counters = append(counters, strings.Count(log, string(rune('a'+n))))
			}
		}
		for i := range counters[1:] {
			if counters[i+1] > counters[i] || counters[i+1] < counters[0]-1 {
				t.Errorf("the writes of %q have happened %v times", countingPipelines[n%len(countingPipelines)], counters)
			}
		}
		partial += counters[0] - counters[len(counters)-1]
	}
	return log, partial
}

func getterOf(t *testing.T, kv *client.Client) func(string) (client.Item, error) {
	return func(key string) (client.Item, error) { return kv.Get(t.Context(), key) }
}

// checkLogs checks that the logs of earlier states have the order of the cluster's last one.
func checkLogs(t *testing.T, c *nodetest.Cluster, logs []string, partial int) {
	t.Helper()
	last, _ := checkPrefixes(t, getterOf(t, c.Client()))
	for _, log := range logs {
		if log == "" || !strings.HasPrefix(last, log) {
			t.Errorf("a state has the log %q, which does not begin %q", log, last)
		}
	}
	if partial == 0 {
		t.Error("no state has a part of a pipeline, so the test shows little")
	}
}

func TestAViewHasAPrefixOfEachPipeline(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, reader *client.Client) {
		stop := keepCounting(t, c)
		defer stop()
		time.Sleep(time.Second)
		var logs []string
		partial := 0
		for range 20 {
			mustSucceed(t, reader.View(t.Context(), func(v *client.View) error {
				log, n := checkPrefixes(t, func(key string) (client.Item, error) { return v.Get(t.Context(), key) })
				logs, partial = append(logs, log), partial+n
				return nil
			}))
		}
		stop()
		checkLogs(t, c, logs, partial)
	})
}

// TestCopiesHaveAPrefixOfEachPipeline restores an archive to many moments, and lets a standby take over. The clocks of the
// groups differ, and the links are slow, so that each moment finds transactions at all their steps.
func TestCopiesHaveAPrefixOfEachPipeline(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r, ctx := &regions{t: t, primary: c, standby: nodetest.NewSeparateCluster(t), dir: t.TempDir()}, t.Context()
		c.Adjust = func(i int, o *node.Options) {
			o.Clock = func() time.Time { return time.Now().Add(time.Duration(i) * 70 * time.Millisecond) }
		}
		c.Bootstrap(3, cluster.Shape{Shards: 16, Groups: 3})
		r.standby.Bootstrap(1, cluster.Shape{Shards: 8, Groups: 2})
		c.SetDelay(5 * time.Millisecond)
		archive := r.startArchive(c)
		r.startFollower()
		r.waitCaughtUp()
		stop := keepCounting(t, c)
		defer stop()
		time.Sleep(4 * time.Second)
		whole, err := backup.Create(ctx, backupNodes{c}, r.repo(), backup.Options{})
		mustSucceed(t, err)
		time.Sleep(time.Second)
		archive.stop()
		stop()
		records, err := backup.LoadRecords(ctx, r.repo())
		mustSucceed(t, err)
		mustSucceed(t, r.takeOver(true /* acceptLoss */).wait())
		kv := r.standby.Client()
		log, partial := checkPrefixes(t, getterOf(t, kv))
		logs := []string{log}

		restore := func(records []*backup.Record, cut int64) {
			plan, err := backup.PlanForMoment(records, cut)
			mustSucceed(t, err)
			rebuilt, err := backup.Rebuild(ctx, r.repo(), "prefixes", plan, t.TempDir(), nil)
			mustSucceed(t, err)
			defer rebuilt.Close()
			mustRunCommand(t, kv, "FLUSHALL")
			mustSucceed(t, errorOnly(rebuilt.LoadKeys(ctx, backup.LiveRestore{}, backupNodes{r.standby}, nil)))
			log, n := checkPrefixes(t, getterOf(t, kv))
			logs, partial = append(logs, log), partial+n
		}
		restore([]*backup.Record{whole}, whole.Cut)
		last, earlier := records[len(records)-1].Cut, records[len(records)-3].Cut
		for i := range int64(12) {
			restore(records, last-(last-earlier)*i/12)
		}
		checkLogs(t, c, logs, partial)
	})
}

// TestAGroupThatIsDownDelaysOnlyItsConnections stops each group in turn, among them the one that decides shared transactions.
func TestAGroupThatIsDownDelaysOnlyItsConnections(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(5, cluster.Shape{Shards: 16, Groups: 5, Replicas: 1})
		c.SetSetting("balancing", "off")
		c.SetDelay(time.Millisecond)
		tags := keyOfEachGroup(c)
		for down, downTag := range tags {
			victim := c.LeaderOf(downTag)
			var healthy []string
			for _, tag := range tags {
				if c.LeaderOf(tag) != victim {
					healthy = append(healthy, tag)
				}
			}
			send := func(redis *conn, tags []string, form string) (took time.Duration, fault error) {
				var commands []string
				for i := range 48 {
					commands = append(commands, fmt.Sprintf(form, fmt.Sprintf("%s%s%d-%d", tags[i%len(tags)], form[:1], down, i%8)))
				}
				began := time.Now()
				for _, reply := range redis.pipeline(t, commands) {
					if err, failed := reply.(refusal); failed {
						fault = err
					}
				}
				return time.Since(began), fault
			}
			var sending sync.WaitGroup
			if _, group := c.Locate(downTag); group == c.Map().Shards[0].Group {
				c.Isolate(victim) // Under load, it would leave keys marked.
			} else {
				sending.Go(func() {
					time.Sleep(time.Second)
					c.Isolate(victim)
				})
			}
			for n := range 18 {
				redis, form, usesVictim := connTo(c, (victim+1+n%2)%5), []string{"SET %s 1", "GET %s", "RPUSH %s 1"}[n%3], n < 6
				sending.Go(func() {
					defer redis.close()
					for end := time.Now().Add(4 * time.Second); time.Now().Before(end); time.Sleep(25 * time.Millisecond) {
						if usesVictim {
							if took, _ := send(redis, []string{downTag + "own", healthy[0] + "own", healthy[1] + "own"}, form); took > readTimeout {
								t.Errorf("%q with group %d, which is down, took %v", form, down, took)
							}
						} else if took, err := send(redis, healthy[:3], form); err != nil || took > 200*time.Millisecond {
							t.Errorf("%q without group %d, which is down, took %v (error %v)", form, down, took, err)
							return
						}
					}
				})
			}
			sending.Wait()
			c.Heal()
			c.Settle()
		}
	})
}

// TestTheOrderDoublesTheTimeOfAPipeline has three connections that write common keys, with round trips of 60 ms between the
// nodes. The finder port shows the time without the order.
func TestTheOrderDoublesTheTimeOfAPipeline(t *testing.T) {
	for _, groups := range []int{4, 16} {
		t.Run(fmt.Sprint(groups, " groups"), func(t *testing.T) {
			t.Parallel()
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(3, cluster.Shape{Shards: 256, Groups: groups})
				c.SetDelay(30 * time.Millisecond)
				measure := func(usesFinderPort bool) time.Duration {
					const rounds = 20
					began := time.Now()
					var sending sync.WaitGroup
					for n := range c.Nodes {
						sending.Go(func() {
							redis := &conn{cluster: c, node: n, usesFinderPort: usesFinderPort}
							defer redis.close()
							for range rounds {
								commands := []string{"SET a 1", "SET b 1", "SET c 1", "SET d 1"}
								for range 60 {
									commands = append(commands, fmt.Sprintf("SET %d 1", rand.IntN(100_000)))
								}
								for _, reply := range redis.pipeline(t, commands) {
									if reply != "OK" && !strings.HasPrefix(fmt.Sprint(reply), "MOVED") {
										t.Errorf("SET replied %v", reply)
									}
								}
							}
						})
					}
					sending.Wait()
					return time.Since(began) / rounds
				}
				unordered, ordered := measure(true /* usesFinderPort */), measure(false /* usesFinderPort */)
				if t.Logf("a pipeline takes %v in order, and %v without", ordered, unordered); ordered > unordered*5/2 {
					t.Error("that is more than 2.5 times as long")
				}
			})
		})
	}
}

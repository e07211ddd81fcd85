package virtual

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// rivalry is a cluster with 60 ms between its nodes. In commands, $a, $b and $c are keys of three ascending groups.
type rivalry struct {
	*nodetest.Cluster
	t    *testing.T
	keys *strings.Replacer
}

func newRivalry(t *testing.T, c *nodetest.Cluster) *rivalry {
	addInZones(c, "a", "b", "c")
	c.Bootstrap(3, cluster.Shape{Shards: 16, Groups: 3})
	c.Settle()
	tags := keyOfEachGroup(c)
	c.SetDelay(30 * time.Millisecond)
	return &rivalry{c, t, strings.NewReplacer("$a", tags[0], "$b", tags[1], "$c", tags[2])}
}

// repeat has some clients send commands for as long as goesOn says. It returns the time of the slowest command.
func (c *rivalry) repeat(clientCount int, commands string, goesOn func(round int) bool) (slowest time.Duration) {
	var clients sync.WaitGroup
	var mu sync.Mutex
	for i := range clientCount {
		clients.Go(func() {
			redis := connTo(c.Cluster, i%len(c.Nodes))
			defer redis.close()
			for round := 0; goesOn(round); round++ {
				for command := range strings.SplitSeq(c.keys.Replace(commands), "; ") {
					began := time.Now()
					if _, err := redis.do(strings.ReplaceAll(command, "$n", fmt.Sprint(100*round+i))); err != nil {
						c.t.Errorf("%s: %s: %v", commands, command, err)
						return
					}
					mu.Lock()
					slowest = max(slowest, time.Since(began))
					mu.Unlock()
				}
			}
		})
	}
	clients.Wait()
	return slowest
}

// commits returns the number of transactions so far.
func (c *rivalry) commits() int { return c.total("flotilla_transactions_committed_total") }

func fourRounds(round int) bool { return round < 4 }

// beside runs commands four times on each of some clients, while two others repeat a rival without a pause.
func (c *rivalry) beside(rival string, clientCount int, commands string) {
	var isOver atomic.Bool
	slowestRival := make(chan time.Duration)
	go func() { slowestRival <- c.repeat(2, rival, func(int) bool { return !isOver.Load() }) }()
	time.Sleep(200 * time.Millisecond)
	slowest := c.repeat(clientCount, commands, fourRounds)
	isOver.Store(true)
	c.t.Logf("%v for %.20s, %v for %s", slowest, commands, <-slowestRival, rival)
}

func TestProgramsAcrossGroupsDoNotStarve(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		for _, rival := range []string{
			"MSET $a $n $b $n", "SET $a $n", "SET $b $n", "MSET $a $n $c $n", "MSET $b $n $c $n",
			"INCRBYFLOAT $a 1", "INCRBYFLOAT $b 1", "EVAL redis.call([[incr]],KEYS[1]) 1 $a",
			"EVAL redis.call([[incr]],KEYS[1])redis.call([[incr]],KEYS[2]) 2 $a $c",
		} {
			c.beside(rival, 1, "COPY $a $b REPLACE; COPY $b $a REPLACE")
		}
		for _, rival := range []string{"MSET $a $n $b $n $c $n", "INCR $a; INCR $b; INCR $c"} {
			c.beside(rival, 1, "EVAL redis.call([[incr]],[[$a]])redis.call([[incr]],[[$b]])redis.call([[incr]],KEYS[1]) 1 $c")
		}
	})
}

func TestWritesOfTheSameKeysInSeveralGroupsDoNotTimeOut(t *testing.T) {
	t.Parallel()
	const clients = 24
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		c.beside("SET $a $n", clients, "MSET $a $n $b $n; DEL $a $b")
		for _, commands := range []string{
			"MSET $a $n $b $n", "MSET $a $n $b $n $c $n", "MSET $a $n $b $n; DEL $a $b", "MSETNX $a 1 $b 1; DEL $a $b",
			"DEL $a $b", "MULTI; INCR $a; INCR $b; EXEC",
		} {
			t.Logf("%v for %s", c.repeat(clients, commands, fourRounds), commands)
		}
		for _, command := range []string{"GET $a", "GET $b"} {
			if got, err := connTo(nodes, 0).do(c.keys.Replace(command)); got != fmt.Sprint(4*clients) {
				t.Errorf("%s returns %v (%v), want %d", command, got, err, 4*clients)
			}
		}
	})
}

// TestAScriptOnALargeStringSurvivesAConflict uses a string that is too large for a fetch with fences.
func TestAScriptOnALargeStringSurvivesAConflict(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		const script = "EVAL redis.call([[setbit]],KEYS[1],1,1)redis.call([[incr]],KEYS[2]) 2 $b $a"
		// The second script runs on the cached value of $a at first.
		c.repeat(1, "SETBIT $b 134217727 1; "+script+"; INCR $a; "+script, func(round int) bool { return round == 0 })
	})
}

// TestAMoveLeavesNoFenceBehind moves the keys of contended scripts. A fence that its batch fails to lift would stop them
// for a second.
func TestAMoveLeavesNoFenceBehind(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		c.SetDelay(2 * time.Millisecond)
		const commands = "EVAL redis.call([[incr]],KEYS[1])redis.call([[incr]],KEYS[2])redis.call([[incr]],KEYS[3]) 3 $a $b $c; " +
			"INCR $a; INCR $b; INCR $c"
		var isOver atomic.Bool
		slowest := make(chan time.Duration, 1)
		go func() { slowest <- c.repeat(5, commands, func(int) bool { return !isOver.Load() }) }()
		keys, random := strings.Fields(c.keys.Replace("$a $b $c")), rand.New(rand.NewPCG(1, 2))
		for range 20 {
			c.MoveShardOf(keys[random.IntN(len(keys))])
			time.Sleep(100 * time.Millisecond)
		}
		isOver.Store(true)
		took := <-slowest
		t.Logf("the slowest command took %v", took)
		if took >= 900*time.Millisecond {
			t.Error("a command has waited until a fence ended by itself")
		}
	})
}

// TestScriptsThatFollowAChangingKeyDoNotStarve reads a key whose name is in a key of another group. That name changes
// faster than a leader can fetch both.
func TestScriptsThatFollowAChangingKeyDoNotStarve(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		for _, keys := range [][2]string{{"$a", "$b"}, {"$c", "$a"}} {
			follow := fmt.Sprintf(`return redis.call('exists', '%s' .. (redis.call('get', KEYS[1]) or 0))" 1 %s`, keys[1], keys[0])
			for _, command := range []string{`EVAL "`, `EVAL "#!lua flags=no-writes\n`, `EVAL_RO "`} {
				c.beside("INCR "+keys[0], 3, command+follow)
			}
		}
	})
}

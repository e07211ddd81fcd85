package virtual

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

const (
	hotKeyClients = 24
	hotKeyRounds  = 4
)

// TestTransactionsOnAHotKeyDoNotTimeOut has clients in three zones write a common key together with one of their own.
// If they locked the common key one by one, half of them would time out.
func TestTransactionsOnAHotKeyDoNotTimeOut(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		addInZones(c, "a", "b", "c")
		c.Bootstrap(3, cluster.Shape{Shards: 16, Groups: 3})
		c.Settle()
		tags := keyOfEachGroup(c)
		c.SetDelay(30 * time.Millisecond)
		for i := range tags {
			runOnHotKey(t, c, tags, i, "MSET $common 1 $own 1")
		}
		for _, commands := range []string{
			"MSETNX $common 1 $own 1",
			"WATCH $common; MULTI; SET $common 1; SET $own 1; EXEC",
			"DEL $common $own",
			"MULTI; INCR $common; INCR $own; EXEC",
			"WATCH $own; MULTI; INCR $common; GET $own; EXEC",
			"INCR $common; MULTI; INCR $common; INCR $own; EXEC",
		} {
			runOnHotKey(t, c, tags, 0, commands)
		}
		// Four of the commands after DEL increment the key.
		if got, err := connTo(c, 0).do("GET", tags[0]); got != fmt.Sprint(4*hotKeyClients*hotKeyRounds) {
			t.Errorf("the common key is %v (%v), want %d", got, err, 4*hotKeyClients*hotKeyRounds)
		}
	})
}

// runOnHotKey has all clients repeat some commands. The common key is tags[hot], and their own are in the other groups.
func runOnHotKey(t *testing.T, c *nodetest.Cluster, tags []string, hot int, commands string) {
	var clients sync.WaitGroup
	began := time.Now()
	for i := range hotKeyClients {
		ownGroup := (hot + 1 + i%(len(tags)-1)) % len(tags)
		keys := strings.NewReplacer("$common", tags[hot], "$own", fmt.Sprint(tags[ownGroup], i))
		clients.Go(func() {
			redis := connTo(c, i%len(c.Nodes))
			defer redis.close()
			for range hotKeyRounds {
				for command := range strings.SplitSeq(keys.Replace(commands), "; ") {
					if _, err := redis.do(command); err != nil {
						t.Errorf("%s, common key %s: %s: %v", commands, tags[hot], command, err)
						return
					}
				}
			}
		})
	}
	clients.Wait()
	t.Logf("%s, common key %s: %v", commands, tags[hot], time.Since(began))
}

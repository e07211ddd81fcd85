package node

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/raft"
)

var plannedChanges = map[string]func(*testing.T, testNode, raft.GroupID){
	"transfer": func(t *testing.T, leader testNode, group raft.GroupID) {
		if err := leader.host.Load().Transfer(group, 0); err != nil {
			t.Error(err)
		}
	},
	"stop": func(_ *testing.T, leader testNode, _ raft.GroupID) { leader.stop() },
}

// TestAPlannedChangeOfLeaderLosesNoMessage lets clients publish on a busy channel. The old leader has a slow disk, so it
// learns of its last commits long after the change.
func TestAPlannedChangeOfLeaderLosesNoMessage(t *testing.T) {
	for name, change := range plannedChanges {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, cl *world) {
				var logs [3]hangingLog
				cl.adjust = func(i int, o *Options) { o.fs = errorfs.Wrap(vfs.Default, &logs[i]) }
				nodes := cl.createClusterAs(3, cluster.Shape{Shards: 16, Groups: 1})
				_, group := cl.Locate("key")
				leader := cl.Leader(group)
				finish := publishSteadily(t, nodes[(leader+1)%3])
				time.Sleep(500 * time.Millisecond)
				syncEnd := time.Now().Add(2400 * time.Millisecond) // That is longer than an attempt of the Go client.
				logs[leader].until.Store(syncEnd.UnixNano())
				time.Sleep(250 * time.Millisecond)
				change(t, nodes[leader], raft.GroupID(group))
				time.Sleep(time.Until(syncEnd) + 200*time.Millisecond)
				finish()
			})
		})
	}
}

func TestAPlannedChangeTakesOneElectionIfAllDisksAreSlow(t *testing.T) {
	for name, change := range plannedChanges {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, cl *world) {
				var log hangingLog
				cl.adjust = func(_ int, o *Options) { o.fs = errorfs.Wrap(vfs.Default, &log) }
				nodes := cl.createClusterAs(3, cluster.Shape{Shards: 16, Groups: 1})
				cl.SetSetting("balancing", "off")
				const group = 2
				leader := cl.Leader(group)
				follower := nodes[(leader+1)%3]
				finish := publishSteadily(t, follower)
				log.syncTime.Store(int64(250 * time.Millisecond))
				time.Sleep(1150 * time.Millisecond)
				_, oldTerm, _ := follower.host.Load().Leader(group)
				change(t, nodes[leader], group)
				time.Sleep(2 * time.Second)
				if _, term, hasLeader := follower.host.Load().Leader(group); !hasLeader || term != oldTerm+1 {
					t.Errorf("the group has a leader: %v, after %d elections; want one after the first", hasLeader, term-oldTerm)
				}
				finish()
			})
		})
	}
}

// newPublisher returns a function that publishes a message. The number selects how it does that.
func newPublisher(t *testing.T, n testNode, number int) func(payload string) error {
	ctx, r, kv := t.Context(), n.redis(), n.client()
	return func(payload string) (err error) {
		switch number {
		case 0:
			err = r.Publish(ctx, "news", payload).Err()
		case 1:
			_, err = kv.Publish(ctx, "news", []byte(payload))
		case 2: // A large request has a stream of its own.
			_, err = kv.Publish(ctx, "news", []byte(payload+strings.Repeat(" ", 100<<10)))
		default:
			multi := r.TxPipeline()
			multi.Incr(ctx, fmt.Sprint("counter", number))
			multi.Publish(ctx, "news", payload)
			_, err = multi.Exec(ctx)
		}
		return err
	}
}

// publishSteadily starts publishers and a subscriber at a node. The function that it returns stops them, and checks that
// all acknowledged messages have arrived in order.
func publishSteadily(t *testing.T, n testNode) (finish func()) {
	const publishers = 6
	ctx := t.Context()
	subscription := n.redis().Subscribe(ctx, "news")
	succeed(subscription.Receive(ctx))(t)
	var running sync.WaitGroup
	var isFinished atomic.Bool
	var acknowledged, received [publishers]int
	for p := range publishers {
		publish := newPublisher(t, n, p)
		running.Go(func() {
			for ; !isFinished.Load(); time.Sleep(time.Duration(p+2) * 23 * time.Millisecond) {
				if err := publish(fmt.Sprint(p, acknowledged[p])); err != nil {
					t.Errorf("publisher %d: %v", p, err)
					return
				}
				acknowledged[p]++
			}
		})
	}
	return func() {
		defer subscription.Close()
		isFinished.Store(true)
		running.Wait()
		for {
			message, err := subscription.ReceiveTimeout(ctx, time.Second)
			if err != nil {
				break
			}
			var p, number int
			succeed(fmt.Sscan(message.(*redis.Message).Payload, &p, &number))(t)
			if number != received[p] {
				t.Errorf("message %d of publisher %d has arrived in place of message %d", number, p, received[p])
			}
			received[p] = number + 1
		}
		if received != acknowledged {
			t.Errorf("the messages up to %v have arrived, want %v", received, acknowledged)
		}
	}
}

//go:build long

package virtual

import (
	"math/rand/v2"
	"testing"
	"time"
)

var (
	unpluggedFollower = fault{name: "unplugged-follower", inject: unplug, undo: heal, victim: follower, isSilent: true}
	// movedBehindFollower moves a shard while a follower of its group is cut off. That node still has the old copy.
	movedBehindFollower = fault{name: "moved-behind-follower", inject: isolateAndMove, undo: heal, victim: follower}
)

func isolateAndMove(s *scenario) {
	isolate(s)
	time.Sleep(faultDuration) // The victim may have led the config group.
	move(s)
	time.Sleep(time.Second)
}

// TestLongRedisHistories is TestRedisHistories with both hashes, busier clients, and further faults in a random order.
// Slow links make followers lag.
func TestLongRedisHistories(t *testing.T) {
	for _, hash := range []string{"xxhash", "slots"} {
		for _, delay := range []time.Duration{0, 10 * time.Millisecond} {
			t.Run(hash+"-"+delay.String(), func(t *testing.T) {
				faults := []fault{
					isolatedLeader, isolatedFollower, unpluggedLeader, unpluggedFollower, killedLeader, killedFollower,
					movedShard, movedBehindFollower, cutFastLink,
				}
				rand.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
				runScenario(t, fault{delay: delay, hash: hash}, "{history}", func(s *scenario) {
					checkRedisHistory(s, faults, 4*nodes, 10*time.Millisecond)
				})
			})
		}
	}
}

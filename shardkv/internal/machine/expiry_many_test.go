package machine

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestExpiredKeysGoInOneOrder checks that an entry removes the same expired keys on every replica, whatever the replica
// has cached in expiryIndex.dueKeys, and even if other keys get an earlier expiry in the meantime.
func TestExpiredKeysGoInOneOrder(t *testing.T) {
	for seed := range size.Choose[uint64](t, 4, 20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		steadyRig, restartedRig := newRig(t), newRig(t)
		expiryTime := epoch + 1000
		expiringPut := func() Op {
			// At level 7, a third of the keys are in the index of leases.
			o := put(fmt.Sprint([]string{"k", "l", keyname.EtcdPrefix}[rng.IntN(3)], rng.IntN(1000)), "v")
			o.ExpireAt = expiryTime - int64(rng.IntN(5))
			return o
		}
		fillEntry := entry{stamp: epoch}
		for i := range 3000 {
			fillEntry.commands = append(fillEntry.commands, EncodeCommand(plain(shardmap.ShardID(i%2), expiringPut())))
		}
		for _, r := range []*rig{steadyRig, restartedRig} {
			r.assignShards(t, epoch, 2)
			if seed%2 == 1 {
				r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level7})
			}
			r.apply(t, fillEntry)
		}
		for i := range 70 {
			e := newEntry(expiryTime+int64(100*i), TimeOnly{})
			if i < 15 && rng.IntN(3) == 0 {
				e = newEntry(e.stamp, plain(shardmap.ShardID(rng.IntN(2)), expiringPut()))
			}
			restartedRig.restart(t)
			steadyRig.apply(t, e)
			restartedRig.apply(t, e)
			if x, y := steadyRig.digests(t), restartedRig.digests(t); x != y {
				t.Fatalf("seed %d: after %d entries one replica holds\n%+v, the one that was restarted\n%+v", seed, i+1, x, y)
			}
		}
		if keysLeft := steadyRig.digests(t)[0].Keys + steadyRig.digests(t)[1].Keys; keysLeft > 0 || steadyRig.machine.nextExpiry != math.MaxInt64 {
			t.Fatalf("seed %d: %d keys are left, the next expires at %d", seed, keysLeft, steadyRig.machine.nextExpiry)
		}
	}
}

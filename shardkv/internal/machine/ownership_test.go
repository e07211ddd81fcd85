package machine

import (
	"crypto/rand"
	"math"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
	"github.com/flotilla-kv/flotilla/internal/keys/ownership"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// TestOwnersAtBothLevels checks what level 6 changes for the records and keys of owners, and that level 5 is unchanged.
func TestOwnersAtBothLevels(t *testing.T) {
	id := ownership.NewID([ownership.RandomBytes]byte{1})
	for level, supportsOwners := range map[uint32]bool{protocol.Level5: false, protocol.Level6: true} {
		r := newRig(t)
		r.assignShards(t, epoch, 1)
		r.applyOne(t, epoch, &RaiseLevel{Level: level})
		putKeyList := Op{Kind: OpPut, Key: id.KeyList(), Type: typeOwnership}
		versions := r.applyOne(t, epoch, plain(0, putKeyList, putKeyList)).Results
		if differ := versions[0].Version != versions[1].Version; differ != supportsOwners {
			t.Errorf("at level %d, two writes of a key list have different versions: %v", level, differ)
		}
		r.applyOne(t, epoch, plain(0, Op{Kind: OpPut, Key: []byte("owned"), ExpireAt: id.Number().Mark([]byte("owned"))}))
		if isIndexed := r.machine.nextExpiry != math.MaxInt64; isIndexed == supportsOwners {
			t.Errorf("at level %d, an owned key is in the expiry index: %v", level, isIndexed)
		}
		const year8500 = 206_067_542_400_000
		r.applyOne(t, epoch, plain(0, Op{Kind: OpPut, Key: []byte("ordinary"), ExpireAt: year8500}))
		if r.machine.nextExpiry > year8500 {
			t.Errorf("at level %d, an ordinary key that expires in the year 8500 is not in the expiry index", level)
		}
		for _, flush := range []Span{{Start: []byte{0}}, {}} {
			found := r.applyOne(t, epoch, plain(0, putKeyList, put("key", ""), Op{Kind: OpClear, Span: flush}, get(string(id.KeyList())), get("key"))).Results[3:]
			if found[0].Existed != supportsOwners || found[1].Existed {
				t.Errorf("at level %d, a flush keeps the key list: %v, and a key: %v", level, found[0].Existed, found[1].Existed)
			}
		}
		if got := LevelOf([]Op{putKeyList}); got != protocol.Level6 {
			t.Errorf("a key list needs level %d, want 6", got)
		}
	}
}

// TestARestartUnderALockKeepsTheExpiryIndex restarts one of two replicas while a transaction has locked a key. The level
// may rise in that time.
func TestARestartUnderALockKeepsTheExpiryIndex(t *testing.T) {
	for key, expiry := range map[string]int64{
		"owned": ownership.Number(1).Mark([]byte("owned")),
		lockqueue.NewKey("{a}/lock/", rand.Text()): epoch + hour,
	} {
		for _, level := range []uint32{protocol.Level6, protocol.Level7} {
			steadyRig, restartedRig := newRig(t), newRig(t)
			for _, r := range []*rig{steadyRig, restartedRig} {
				r.assignShards(t, epoch, 1)
				r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level6})
				r.applyOne(t, epoch, plain(0, Op{Kind: OpPut, Key: []byte(key), ExpireAt: expiry}))
				r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, get(key))))
				r.applyOne(t, epoch, &RaiseLevel{Level: level})
				if r == restartedRig {
					r.restart(t)
				}
				r.applyOne(t, epoch, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold})
			}
			steadySum, steadyKeys := steadyRig.contents(t)
			if restartedSum, restartedKeys := restartedRig.contents(t); steadySum != restartedSum {
				t.Errorf("key %q at level %d: one replica holds\n%s\nthe one that was restarted\n%s", key, level, steadyKeys, restartedKeys)
			}
		}
	}
}

package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// TestALoadChangesNoKeyOfAnOpenGroup checks that from level 5 on, a Load into an open group cannot change an existing
// key or its pages. Level 4 allows that. At both levels, a Load of the same records can be repeated.
func TestALoadChangesNoKeyOfAnOpenGroup(t *testing.T) {
	for level, code := range map[uint32]Code{protocol.Level4: CodeOK, protocol.Level5: CodeInvalid} {
		r := newRig(t)
		r.assignShards(t, epoch, 1)
		r.applyOne(t, epoch, &RaiseLevel{Level: level})
		load := func(op Op) *Load { return &Load{Write: *plain(0, op)} }
		page := string(keyname.Page([]byte("k"), 1, 0))
		for range 2 {
			r.wantAnswer(t, load(put(page, "v")), CodeOK, "")
			r.wantAnswer(t, load(put("k", "v")), CodeOK, "")
		}
		expiringPut := put("k", "v")
		expiringPut.ExpireAt = epoch + 1000
		for _, op := range []Op{put(page, "w"), put(string(keyname.Page([]byte("k"), 1, 1)), "v"), put("k", "w"), expiringPut} {
			r.wantAnswer(t, load(op), code, "")
		}
	}
}

// TestARemadeShardPassesTheVersionsOfARestore checks that a shard that is recreated empty starts at a higher version
// than one that is restored at the same time.
func TestARemadeShardPassesTheVersionsOfARestore(t *testing.T) {
	restoredRig, recreatedRig := newRig(t), newRig(t)
	restoredRig.assignShards(t, epoch, 1)
	restoredRig.apply(t, newEntry(epoch, &RaiseLevel{Level: protocol.Level5}, &Close{Name: "b"}, &Load{Name: "b", VersionFloor: 1}))
	recreatedRig.assignShards(t, epoch, 0)
	recreatedRig.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level5})
	if restoredVersion, recreatedVersion := restoredRig.machine.shards[0].Writes, recreatedRig.settle(t, rigGroup, 1, true /* recreate */).Writes; recreatedVersion <= restoredVersion {
		t.Errorf("a restored shard is at version %d and a recreated one at %d, want the second higher", restoredVersion, recreatedVersion)
	}
}

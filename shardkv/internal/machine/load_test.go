package machine

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestAClosedGroupServesOnlyItsBackup closes a group, loads keys and opens it again.
func TestAClosedGroupServesOnlyItsBackup(t *testing.T) {
	r := newRigAtHighestLevel(t, 2)
	expect := func(c Command, code Code, wantText string) {
		t.Helper()
		if a := r.applyOne(t, epoch, c); a.Refused != code || !strings.Contains(a.Message, wantText) {
			t.Errorf("%T: %v %q, want %v %q", c, a.Refused, a.Message, code, wantText)
		}
	}
	load := func(backup string) *Load { return &Load{Name: backup, Write: *plain(1, put("k", "v"))} }
	expect(load("monday"), CodeInvalid, "not closed")
	r.applyOne(t, epoch, plain(1, put("old", "v")))
	expect(&Close{Name: "monday"}, CodeInvalid, "shard 1 has keys")
	r.applyOne(t, epoch, plain(1, del("old")))

	expect(&Close{Name: "monday"}, CodeOK, "")
	r.restart(t)
	expect(&Close{Name: "monday"}, CodeOK, "")
	expect(&Close{Name: "tuesday"}, CodeInvalid, "monday is being restored")
	expect(&Open{Name: "tuesday"}, CodeInvalid, "monday is being restored")
	expect(load("tuesday"), CodeInvalid, "not closed")
	expect(plain(0, put("k", "v")), CodeUnavailable, "monday is being restored")
	expect(newPrepare(1, stepNumber(9, 1), part(0, put("k", "v"))), CodeUnavailable, "monday is being restored")
	expect(load("monday"), CodeOK, "")
	expect(&Load{Name: "monday", VersionFloor: 1000, Write: Write{Shard: 1}}, CodeOK, "")
	r.restart(t)
	expect(load("monday"), CodeOK, "")
	expect(&MoveEntry{Kind: MoveBeginExport, Shard: 1, ID: 1, Generation: 1, Peer: 9}, CodeBusy, "monday is being restored")

	expect(&Open{Name: "monday"}, CodeInvalid, "shard 1 has a part of backup monday")
	expect(&Open{Name: "monday", Mode: OpenSoon}, CodeOK, "")
	expect(&Open{Name: "monday", Mode: OpenRestored}, CodeOK, "")
	if a := r.applyOne(t, epoch, plain(1, get("k"))); string(a.Results[0].Value) != "v" {
		t.Errorf("a get of the loaded key returned %s, want the value v", show(a))
	}
	expect(load("monday"), CodeInvalid, "not closed")
	expect(&Close{Name: "monday"}, CodeInvalid, "monday is already restored")
	expect(&Close{Name: "tuesday"}, CodeInvalid, "shard 1 has keys")
	if a := r.applyOne(t, epoch, plain(1, del("k"), put("k", "w"))); a.Results[1].Version <= 1000 {
		t.Errorf("the versions do not continue above those of the backup: %s", show(a))
	}
	r.applyOne(t, epoch, plain(1, del("k")))
	expect(&Close{Name: "monday"}, CodeOK, "")
	expect(load("monday"), CodeOK, "")
	expect(&Load{Name: "monday", Write: *plain(0, put("k", "v"))}, CodeOK, "")
	expect(&Open{Name: "monday", Mode: OpenCleared}, CodeOK, "")
	if a := r.applyOne(t, epoch, plain(1, get("k"))); a.Results[0].Existed {
		t.Error("a key of a restore that was given up is still there")
	}
}

// TestARestoredGroupSaysSo checks that a group reports whether it is already restored. A restore that was interrupted
// while opening the groups can then open the rest, instead of starting over.
func TestARestoredGroupSaysSo(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	wantRestored := func(want bool) {
		t.Helper()
		for _, c := range []*Close{{Name: "monday", DryRun: true}, {Name: "monday"}} {
			if a := r.applyOne(t, epoch, c); a.Refused != CodeOK || a.Restored != want {
				t.Errorf("%+v: %v %q, restored %v, want %v", c, a.Refused, a.Message, a.Restored, want)
			}
		}
	}
	r.applyOne(t, epoch, &Close{Name: "monday", DryRun: true})
	if a := r.applyOne(t, epoch, plain(0, put("k", "v"), del("k"))); a.Refused != CodeOK {
		t.Fatalf("a group that was only checked does not serve: %s", a.Message)
	}
	wantRestored(false)
	if a := r.applyOne(t, epoch, &Open{Name: "monday", Mode: OpenSoon}); a.Refused != CodeOK {
		t.Fatalf("OpenSoon was refused: %s", a.Message)
	}
	if a := r.applyOne(t, epoch, plain(0, put("k", "v"))); a.Refused != CodeUnavailable {
		t.Error("the group serves too early")
	}
	r.restart(t)
	wantRestored(true)
	r.applyOne(t, epoch, &Open{Name: "monday", Mode: OpenRestored})
	for range 2 {
		// The group has no keys, so it can be closed for a new restore.
		wantRestored(false)
	}
}

// TestTheHistoryBeginsAboveTheBackup checks that the history begins above the backup's versions. So a watch that starts
// after a restore misses nothing, and one that continues from an earlier version gets an error.
func TestTheHistoryBeginsAboveTheBackup(t *testing.T) {
	r := newRigAtHighestLevel(t, 2)
	r.applyOne(t, epoch, plain(0, put("k", "v"), del("k")))
	r.applyOne(t, epoch, &Close{Name: "monday"})
	r.apply(t, newEntry(epoch, &Load{Name: "monday", VersionFloor: 1 << 50}, &Load{Name: "monday", Write: *plain(0, put("k", "v"))}), newEntry(epoch, &Load{Name: "monday", VersionFloor: 1 << 50, Write: Write{Shard: 1}}))
	for shard, lastVersion := range []uint64{1<<50 + 1, 1 << 50} {
		if history, _, _ := r.machine.History.Shard(shardmap.ShardID(shard)); history.BeginVersion != 1<<50 || history.LastVersion != lastVersion {
			t.Errorf("shard %d: the history goes from %d to %d, want 1<<50 to %d", shard, history.BeginVersion, history.LastVersion, lastVersion)
		}
	}
}

// TestALoadStoresRecordsAsTheyAre restores a level-2 backup, which has a long string in a single record. If the restore
// split it into pages, the shard's digest would differ from the backup's.
func TestALoadStoresRecordsAsTheyAre(t *testing.T) {
	sum := func(r *rig) Sum {
		t.Helper()
		s, _, err := SumShard(r.replica, 0, epoch)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	longValue := strings.Repeat("x", 300<<10)
	sourceRig := newRig(t)
	sourceRig.assignShards(t, epoch, 1)
	sourceRig.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level2})
	sourceRig.applyOne(t, epoch, plain(0, put("k", longValue)))
	// Restore a whole backup, and then single keys into a cluster that is in service.
	for _, backup := range []string{"monday", ""} {
		targetRig := newRigAtHighestLevel(t, 1)
		if backup != "" {
			targetRig.applyOne(t, epoch, &Close{Name: backup})
		}
		if a := targetRig.applyOne(t, epoch, &Load{Name: backup, Write: *plain(0, put("k", longValue))}); a.Refused != CodeOK {
			t.Fatalf("the load was refused: %s", a.Message)
		}
		if sum(targetRig) != sum(sourceRig) {
			t.Errorf("backup %q: the digest differs from that of the backup", backup)
		}
		targetRig.applyOne(t, epoch, &Open{Name: backup, Mode: OpenRestored})
		if a := targetRig.applyOne(t, epoch, plain(0, appendTo("k", "y"), get("k"))); string(a.Results[1].Value) != longValue+"y" {
			t.Errorf("backup %q: the string has %d bytes after an append", backup, len(a.Results[1].Value))
		}
	}
	closedRig := newRigAtHighestLevel(t, 1)
	closedRig.applyOne(t, epoch, &Close{Name: "monday"})
	if a := closedRig.applyOne(t, epoch, &Load{Write: *plain(0, put("k", "v"))}); a.Refused != CodeUnavailable {
		t.Errorf("some keys were loaded while a whole backup is restored: %v", a.Refused)
	}
}

// TestContentsSum checks that copies with the same keys have the same digest. Versions do not matter, and neither do
// expired keys or the pages of deleted collections that are still stored.
func TestContentsSum(t *testing.T) {
	const digestTime = epoch + 60_000
	sum := func(r *rig) Sum {
		t.Helper()
		s, served, err := SumShard(r.replica, 0, digestTime)
		if err != nil || !served {
			t.Fatalf("SumShard: served is %v, error %v; want a served shard", served, err)
		}
		return s
	}
	expiring := func(key string, expires int64) Op { return Op{Kind: OpPut, Key: []byte(key), ExpireAt: expires} }
	a, b := newRigAtHighestLevel(t, 1), newRigAtHighestLevel(t, 1)
	a.applyOne(t, epoch, plain(0, largeSet("set", 7, 20)...))
	a.applyOne(t, epoch, plain(0, put("k", "v"), expiring("e", digestTime+1)))

	b.applyOne(t, epoch, plain(0, put("k", "before"), put("gone", "v"), expiring("soon", digestTime)))
	b.applyOne(t, epoch, plain(0, largeSet("gone", 9, 300)...))
	b.applyOne(t, epoch, plain(0, expiring("e", digestTime+1), put("k", "v"), del("gone")))
	b.applyOne(t, epoch, plain(0, largeSet("set", 7, 20)...))
	if x, y := sum(a), sum(b); x != y || x.Count == 0 {
		t.Errorf("the digests are %v and %v, want equal and not empty", x, y)
	}
	for _, change := range []Op{put("k", "w"), del("e"), expiring("e", digestTime+2), put("more", "")} {
		sumBefore := sum(b)
		b.applyOne(t, epoch, plain(0, change))
		if sum(b) == sumBefore {
			t.Errorf("%v %s does not change the digest", change.Kind, change.Key)
		}
	}
}

// TestARestoreIsBulkData checks that a Load into a closed group is a bulk write. The store puts such data directly into
// finished files, so it is durable without a flush.
func TestARestoreIsBulkData(t *testing.T) {
	r := newPebbleRig(t)
	r.assignShards(t, epoch, 1)
	r.raiseToHighestLevel(t, epoch)
	r.applyOne(t, epoch, &Close{Name: "monday"})
	r.applyOne(t, epoch, &Load{Name: "monday", Write: *plain(0, put("k", strings.Repeat("v", 1<<20)))})
	// Taking a snapshot drains the store's buffer.
	snapshot, err := r.replica.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Close()
	if index, err := r.replica.DurableApplied(); index != r.index || err != nil {
		t.Errorf("index %d is durable (%v), want %d", index, err, r.index)
	}
}

// TestALoadIsEncodedWithoutGrowing checks that a Load is encoded into a buffer of the right size. Each time the buffer
// grew, the leader would copy the records again.
func TestALoadIsEncodedWithoutGrowing(t *testing.T) {
	load := &Load{Name: "monday"}
	for range 128 {
		load.Ops = append(load.Ops, put("k", strings.Repeat("v", 4<<10)))
	}
	if n := testing.AllocsPerRun(10, func() { EncodeCommand(load) }); n > 2 {
		t.Errorf("%v allocations, want at most 2", n)
	}
}

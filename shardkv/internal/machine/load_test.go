package machine

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestAClosedGroupServesOnlyItsBackup closes a group, loads keys and opens it again.
func TestAClosedGroupServesOnlyItsBackup(t *testing.T) {
	r := levelled(t, 2)
	refuses := func(c Command, code Code, why string) {
		t.Helper()
		if a := r.one(t, epoch, c); a.Refused != code || !strings.Contains(a.Message, why) {
			t.Errorf("%T: %v %q, want %v %q", c, a.Refused, a.Message, code, why)
		}
	}
	load := func(backup string) *Load { return &Load{For: backup, Write: *plain(1, put("k", "v"))} }
	refuses(load("monday"), CodeInvalid, "not closed")
	r.one(t, epoch, plain(1, put("old", "v")))
	refuses(&Close{For: "monday"}, CodeInvalid, "shard 1 has keys")
	r.one(t, epoch, plain(1, del("old")))

	refuses(&Close{For: "monday"}, CodeOK, "")
	r.restart(t)
	refuses(&Close{For: "monday"}, CodeOK, "")
	refuses(&Close{For: "tuesday"}, CodeInvalid, "monday is being restored")
	refuses(&Open{For: "tuesday"}, CodeInvalid, "monday is being restored")
	refuses(load("tuesday"), CodeInvalid, "not closed")
	refuses(plain(0, put("k", "v")), CodeUnavailable, "monday is being restored")
	refuses(prepared(1, step(9, 1), part(0, put("k", "v"))), CodeUnavailable, "monday is being restored")
	refuses(load("monday"), CodeOK, "")
	refuses(&Load{For: "monday", After: 1000, Write: Write{Shard: 1}}, CodeOK, "")
	r.restart(t)
	refuses(load("monday"), CodeOK, "")
	refuses(&MoveEntry{Kind: MoveBeginExport, Shard: 1, ID: 1, Generation: 1, Peer: 9}, CodeBusy, "monday is being restored")

	refuses(&Open{For: "monday"}, CodeInvalid, "shard 1 has a part of backup monday")
	refuses(&Open{For: "monday", How: OpenSoon}, CodeOK, "")
	refuses(&Open{For: "monday", How: OpenRestored}, CodeOK, "")
	if a := r.one(t, epoch, plain(1, get("k"))); string(a.Results[0].Value) != "v" {
		t.Errorf("the loaded key is %s", show(a))
	}
	refuses(load("monday"), CodeInvalid, "not closed")
	refuses(&Close{For: "monday"}, CodeInvalid, "monday is already restored")
	refuses(&Close{For: "tuesday"}, CodeInvalid, "shard 1 has keys")
	if a := r.one(t, epoch, plain(1, del("k"), put("k", "w"))); a.Results[1].Version <= 1000 {
		t.Errorf("the versions do not continue above those of the backup: %s", show(a))
	}
	r.one(t, epoch, plain(1, del("k")))
	refuses(&Close{For: "monday"}, CodeOK, "")
	refuses(load("monday"), CodeOK, "")
	refuses(&Load{For: "monday", Write: *plain(0, put("k", "v"))}, CodeOK, "")
	refuses(&Open{For: "monday", How: OpenCleared}, CodeOK, "")
	if a := r.one(t, epoch, plain(1, get("k"))); a.Results[0].Existed {
		t.Error("a key of a restore that was given up is still there")
	}
}

// TestARestoredGroupSaysSo: a restore that broke off while it opened the groups must be able to open the others, and not begin again.
func TestARestoredGroupSaysSo(t *testing.T) {
	r := levelled(t, 1)
	check := func(restored bool) {
		t.Helper()
		for _, c := range []*Close{{For: "monday", Check: true}, {For: "monday"}} {
			if a := r.one(t, epoch, c); a.Refused != CodeOK || a.Restored != restored {
				t.Errorf("%+v: %v %q, restored %v, want %v", c, a.Refused, a.Message, a.Restored, restored)
			}
		}
	}
	r.one(t, epoch, &Close{For: "monday", Check: true})
	if a := r.one(t, epoch, plain(0, put("k", "v"), del("k"))); a.Refused != CodeOK {
		t.Fatalf("a group that was only checked does not serve: %s", a.Message)
	}
	check(false)
	if a := r.one(t, epoch, &Open{For: "monday", How: OpenSoon}); a.Refused != CodeOK {
		t.Fatal(a.Message)
	}
	if a := r.one(t, epoch, plain(0, put("k", "v"))); a.Refused != CodeUnavailable {
		t.Error("the group serves too early")
	}
	r.restart(t)
	check(true)
	r.one(t, epoch, &Open{For: "monday", How: OpenRestored})
	for range 2 {
		check(false) // it has no keys, and is closed again
	}
}

// TestTheHistoryBeginsAboveTheBackup: a watch that begins after a restore misses nothing, and one that continues from a version before it gets an error.
func TestTheHistoryBeginsAboveTheBackup(t *testing.T) {
	r := levelled(t, 2)
	r.one(t, epoch, plain(0, put("k", "v"), del("k")))
	r.one(t, epoch, &Close{For: "monday"})
	r.apply(t, newEntry(epoch, &Load{For: "monday", After: 1 << 50}, &Load{For: "monday", Write: *plain(0, put("k", "v"))}), newEntry(epoch, &Load{For: "monday", After: 1 << 50, Write: Write{Shard: 1}}))
	for shard, through := range []uint64{1<<50 + 1, 1 << 50} {
		if now, _, _ := r.machine.History.Shard(shardmap.ShardID(shard)); now.Begin != 1<<50 || now.Through != through {
			t.Errorf("shard %d: the history goes from %d to %d, want 1<<50 to %d", shard, now.Begin, now.Through, through)
		}
	}
}

// TestALoadStoresRecordsAsTheyAre: a backup of level 2 has a long string in one record. If the restore stored it with pages, the
// digest of the shard would not be that of the backup.
func TestALoadStoresRecordsAsTheyAre(t *testing.T) {
	sum := func(r *rig) Sum {
		t.Helper()
		s, _, err := SumShard(r.replica, 0, epoch)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	long := strings.Repeat("x", 300<<10)
	from := newRig(t)
	from.born(t, epoch, 1)
	from.one(t, epoch, &RaiseLevel{Level: protocol.Level2})
	from.one(t, epoch, plain(0, put("k", long)))
	for _, backup := range []string{"monday", ""} { // the whole backup, or some keys into a cluster that serves
		to := levelled(t, 1)
		if backup != "" {
			to.one(t, epoch, &Close{For: backup})
		}
		if a := to.one(t, epoch, &Load{For: backup, Write: *plain(0, put("k", long))}); a.Refused != CodeOK {
			t.Fatal(a.Message)
		}
		if sum(to) != sum(from) {
			t.Errorf("backup %q: the digest differs from that of the backup", backup)
		}
		to.one(t, epoch, &Open{For: backup, How: OpenRestored})
		if a := to.one(t, epoch, plain(0, appendTo("k", "y"), get("k"))); string(a.Results[1].Value) != long+"y" {
			t.Errorf("backup %q: the string has %d bytes after an append", backup, len(a.Results[1].Value))
		}
	}
	closed := levelled(t, 1)
	closed.one(t, epoch, &Close{For: "monday"})
	if a := closed.one(t, epoch, &Load{Write: *plain(0, put("k", "v"))}); a.Refused != CodeUnavailable {
		t.Errorf("some keys were loaded while a whole backup is restored: %v", a.Refused)
	}
}

// TestContentsSum: copies with the same keys have the same digest, whatever their versions are and whatever else is
// still stored.
func TestContentsSum(t *testing.T) {
	const later = epoch + 60_000
	sum := func(r *rig) Sum {
		t.Helper()
		s, served, err := SumShard(r.replica, 0, later)
		if err != nil || !served {
			t.Fatal(served, err)
		}
		return s
	}
	expiring := func(key string, at int64) Op { return Op{Kind: OpPut, Key: []byte(key), ExpireAt: at} }
	a, b := levelled(t, 1), levelled(t, 1)
	a.one(t, epoch, plain(0, largeSet("set", 7, 20)...))
	a.one(t, epoch, plain(0, put("k", "v"), expiring("e", later+1)))

	b.one(t, epoch, plain(0, put("k", "before"), put("gone", "v"), expiring("soon", later)))
	b.one(t, epoch, plain(0, largeSet("gone", 9, 300)...))
	b.one(t, epoch, plain(0, expiring("e", later+1), put("k", "v"), del("gone")))
	b.one(t, epoch, plain(0, largeSet("set", 7, 20)...))
	if x, y := sum(a), sum(b); x != y || x.Count == 0 {
		t.Errorf("%v and %v", x, y)
	}
	for _, change := range []Op{put("k", "w"), del("e"), expiring("e", later+2), put("more", "")} {
		before := sum(b)
		if b.one(t, epoch, plain(0, change)); sum(b) == before {
			t.Errorf("%v %s does not change the digest", change.Kind, change.Key)
		}
	}
}

// TestARestoreIsBulkData: the store writes what a closed group loads as finished files. They are durable without a flush.
func TestARestoreIsBulkData(t *testing.T) {
	r := newPebbleRig(t)
	r.born(t, epoch, 1)
	r.raise(t, epoch)
	r.one(t, epoch, &Close{For: "monday"})
	r.one(t, epoch, &Load{For: "monday", Write: *plain(0, put("k", strings.Repeat("v", 1<<20)))})
	snapshot, err := r.replica.Snapshot() // drains the store's buffer
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Close()
	if index, err := r.replica.DurableApplied(); index != r.index || err != nil {
		t.Errorf("index %d is durable (%v), want %d", index, err, r.index)
	}
}

// TestALoadIsEncodedWithoutGrowing: each time the buffer grew, the leader would copy the records again.
func TestALoadIsEncodedWithoutGrowing(t *testing.T) {
	load := &Load{For: "monday"}
	for range 128 {
		load.Ops = append(load.Ops, put("k", strings.Repeat("v", 4<<10)))
	}
	if n := testing.AllocsPerRun(10, func() { EncodeCommand(load) }); n > 2 {
		t.Errorf("%v allocations, want at most 2", n)
	}
}

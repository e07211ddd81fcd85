package statestore

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestPatchReplacesARange(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		r, source := s.Replica(key(2, 1)), OpenModel(NewModel(), nil).Replica(key(2, 2))
		put(t, source, 2, "a=new", "b=new", "d=new")
		if err := patchFrom(source, r, KeyRange{}); !errors.Is(err, ErrNoState) {
			t.Errorf("a patch of a replica without state returned %v, want ErrNoState", err)
		}
		put(t, r, 1, "a=hot", "b=hot")
		flush(t, s)
		put(t, r, 2, "c=buffered", "d=buffered")
		oldView, err := r.View()
		if err := errors.Join(err, patchFrom(source, r, KeyRange{[]byte("b"), []byte("d")})); err != nil {
			t.Fatal(err)
		}
		defer closeTest(t, oldView)
		wantContent(t, r, "a=hot b=new d=buffered")
		wantGet(t, r.Get, "b", "new")
		wantGet(t, oldView.Get, "b", "hot")
		wantGet(t, oldView.Get, "c", "buffered")
		put(t, r, 3, "z=1")
		for _, keyRange := range []KeyRange{{[]byte("b"), []byte("d")}, {}} {
			err := patchFrom(source, r, keyRange)
			if index, _ := r.DurableApplied(); index != 3 || err != nil {
				t.Errorf("after a patch of %q, index %d is durable (error: %v), want 3", keyRange, index, err)
			}
		}
		wantContent(t, r, "a=new b=new d=new")
	})
}

func TestPatchRefusesWrongKeys(t *testing.T) {
	onBothEngines(t, func(t *testing.T, s *Store) {
		r := s.Replica(key(2, 1))
		put(t, r, 1, "b=old")
		// Each case has the bounds of the range, followed by the keys to add.
		for _, c := range [][]string{{"b", "d", "a"}, {"b", "d", "d"}, {"b", "d", "c", "b"}, {"b", "d", "c", "c"}, {"", "d", ""}, {"d", "b"}} {
			p := r.NewPatch(KeyRange{[]byte(c[0]), []byte(c[1])})
			for _, k := range c[2:] {
				_ = p.Add([]byte(k), nil)
			}
			if err := p.Finish(); !errors.Is(err, ErrBadStream) || p.Abort() != nil {
				t.Errorf("a patch with the keys %q in the range %q returned %v, want ErrBadStream", c[2:], c[:2], err)
			}
		}
		wantContent(t, r, "b=old")
	})
}

func TestPatchesRepairTheModel(t *testing.T) {
	m, id := NewModel(), key(2, 1)
	m.OnDamage(func(raft.ReplicaKey) {})
	r := OpenModel(m, nil).Replica(id)
	put(t, r, 1, "a=1", "b=2", "c=3")
	m.Flush()
	m.Damage(id, []byte("c"), nil)
	m.Damage(id, []byte("a"), []byte("b"))
	_, _, _ = r.Get([]byte("a"))
	_, _, _ = r.Get([]byte("c"))
	for _, wantRanges := range []string{"[{a b} {c }]", "[{c }]"} {
		m.Crash()
		r = OpenModel(m, nil).Replica(id)
		if got := fmt.Sprintf("%s", r.Unreadable()); got != wantRanges {
			t.Fatalf("the unreadable ranges are %s, want %s", got, wantRanges)
		}
		if err := patchFrom(m.Inspect().Replica(id), r, r.Unreadable()[0]); err != nil {
			t.Fatal(err)
		}
	}
	if r.Damaged() || m.HasDamage(id) {
		t.Error("the replica is still damaged")
	}
	if err := errors.Join(r.MarkDifferent(), patchFrom(r, r, KeyRange{})); err != nil || !r.Damaged() {
		t.Errorf("a patch has removed the mark of a different replica: %v", err)
	}
}

func TestPatchKeepsTheMarkOfADifferentReplica(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		r := w.store.Replica(key(3, 1))
		w.must(errors.Join(r.MarkDifferent(), patchFrom(r, r, KeyRange{})))
		w.expect(r.Damaged() && r.Different(), "a patch has removed the mark of a different replica")
	})
}

// smallDisk simulates a disk that is almost full. Its free space is smallReserve plus spareBytes, minus the size of
// the incoming files.
type smallDisk struct {
	vfs.FS
	spareBytes uint64
}

const smallReserve = 4 << 20

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	usage := vfs.DiskUsage{TotalBytes: 4 * smallReserve, AvailBytes: smallReserve + d.spareBytes}
	names, err := d.List("state/install")
	for _, name := range names {
		if info, err := d.Stat("state/install/" + name); err == nil {
			usage.AvailBytes -= min(usage.AvailBytes, uint64(info.Size()))
		}
	}
	return usage, err
}

func TestARepairLeavesTheReserveOfTheDisk(t *testing.T) {
	sweepTest(t, 0 /* seed */, func(w *sweepRig) {
		w.close()
		o, limitedDisk := w.options(), &smallDisk{FS: w.fs, spareBytes: 2 << 20}
		o.FS = limitedDisk
		w.store = openTest(w.t, o)
		r, modelReplica := w.store.Replica(key(2, 1)), w.model.Replica(key(2, 1))
		noise := make([]byte, 60_000)
		for i := range noise {
			noise[i] = byte(w.rng.Int())
		}
		for row := range 80 {
			put(w.t, modelReplica, 9, string(rowKey(row))+"="+string(noise))
		}
		stream, _ := streamOf(modelReplica)
		freeAfterRefusal := func() uint64 {
			w.must(r.MarkDifferent())
			in := r.NewInstall(raft.SnapshotMark{Index: 9, Term: 1, Membership: membership()})
			defer in.Abort()
			w.expect(errors.Is(in.Add([]byte(stream)), ErrNoRoom), "the snapshot is accepted")
			usage, _ := limitedDisk.GetDiskUsage("")
			return usage.AvailBytes
		}
		w.expect(freeAfterRefusal() >= smallReserve, "the repair has used the reserve")
		limitedDisk.spareBytes = 7 << 20
		copyTo(w.t, modelReplica, r)
		limitedDisk.spareBytes = 2 << 20
		w.expect(freeAfterRefusal() == smallReserve+limitedDisk.spareBytes, "the repair has begun to write, although the size of the old copy shows that it cannot fit")
	})
}

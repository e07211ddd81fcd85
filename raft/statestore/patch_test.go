package statestore

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestPatchReplacesARange(t *testing.T) {
	engines(t, func(t *testing.T, s *Store) {
		r, from := s.Replica(key(2, 1)), OpenModel(NewModel(), nil).Replica(key(2, 2))
		put(t, from, 2, "a=new", "b=new", "d=new")
		if err := patchFrom(from, r, KeyRange{}); !errors.Is(err, ErrNoState) {
			t.Errorf("a patch of nothing: %v", err)
		}
		put(t, r, 1, "a=hot", "b=hot")
		flush(t, s)
		put(t, r, 2, "c=buffered", "d=buffered")
		before, err := r.View()
		if err := errors.Join(err, patchFrom(from, r, KeyRange{[]byte("b"), []byte("d")})); err != nil {
			t.Fatal(err)
		}
		defer closeTest(t, before)
		want(t, r, "a=hot b=new d=buffered")
		wantGet(t, r.Get, "b", "new")
		wantGet(t, before.Get, "b", "hot")
		wantGet(t, before.Get, "c", "buffered")
		put(t, r, 3, "z=1")
		for _, x := range []KeyRange{{[]byte("b"), []byte("d")}, {}} {
			err := patchFrom(from, r, x)
			if index, _ := r.DurableApplied(); index != 3 || err != nil {
				t.Errorf("after a patch of %q, index %d is durable: %v", x, index, err)
			}
		}
		want(t, r, "a=new b=new d=new")
	})
}

func TestPatchRefusesWrongKeys(t *testing.T) {
	engines(t, func(t *testing.T, s *Store) {
		r := s.Replica(key(2, 1))
		put(t, r, 1, "b=old")
		for _, c := range [][]string{{"b", "d", "a"}, {"b", "d", "d"}, {"b", "d", "c", "b"}, {"b", "d", "c", "c"}, {"", "d", ""}, {"d", "b"}} {
			p := r.NewPatch(KeyRange{[]byte(c[0]), []byte(c[1])})
			for _, k := range c[2:] {
				_ = p.Add([]byte(k), nil)
			}
			if err := p.Finish(); !errors.Is(err, ErrBadStream) || p.Abort() != nil {
				t.Errorf("%q in the range %q: %v", c[2:], c[:2], err)
			}
		}
		want(t, r, "b=old")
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
	for _, ranges := range []string{"[{a b} {c }]", "[{c }]"} {
		m.Crash()
		r = OpenModel(m, nil).Replica(id)
		if got := fmt.Sprintf("%s", r.Unreadable()); got != ranges {
			t.Fatalf("the unreadable ranges are %s, want %s", got, ranges)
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
	sweepTest(t, 0, func(w *sweepRig) {
		r := w.store.Replica(key(3, 1))
		w.must(errors.Join(r.MarkDifferent(), patchFrom(r, r, KeyRange{})))
		w.expect(r.Damaged() && r.Different(), "the mark is gone")
	})
}

// smallDisk has spare bytes of free space for incoming files, beyond its reserve of 4 MiB.
type smallDisk struct {
	vfs.FS
	spare uint64
}

const smallReserve = 4 << 20

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	usage := vfs.DiskUsage{TotalBytes: 4 * smallReserve, AvailBytes: smallReserve + d.spare}
	names, err := d.List("state/install")
	for _, name := range names {
		if info, err := d.Stat("state/install/" + name); err == nil {
			usage.AvailBytes -= min(usage.AvailBytes, uint64(info.Size()))
		}
	}
	return usage, err
}

func TestARepairLeavesTheReserveOfTheDisk(t *testing.T) {
	sweepTest(t, 0, func(w *sweepRig) {
		w.close()
		o, small := w.options(), &smallDisk{FS: w.fs, spare: 2 << 20}
		o.FS = small
		w.store = openTest(w.t, o)
		r, truth := w.store.Replica(key(2, 1)), w.truth.Replica(key(2, 1))
		noise := make([]byte, 60_000)
		for i := range noise {
			noise[i] = byte(w.rng.Int())
		}
		for row := range 80 {
			put(w.t, truth, 9, string(rowKey(row))+"="+string(noise))
		}
		stream, _ := streamOf(truth)
		freeAfterRefusal := func() uint64 {
			w.must(r.MarkDifferent())
			in := r.NewInstall(raft.SnapshotMark{Index: 9, Term: 1, Membership: membership()})
			defer in.Abort()
			w.expect(errors.Is(in.Add([]byte(stream)), ErrNoRoom), "the snapshot is accepted")
			usage, _ := small.GetDiskUsage("")
			return usage.AvailBytes
		}
		w.expect(freeAfterRefusal() >= smallReserve, "the repair has used the reserve")
		small.spare = 7 << 20
		copyTo(w.t, truth, r)
		small.spare = 2 << 20
		w.expect(freeAfterRefusal() == smallReserve+small.spare, "the size of the old copy was ignored")
	})
}

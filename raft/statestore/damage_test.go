package statestore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// damageRig is a closed store whose only table holds groups 2, 3 and 4, each with the rows 0 to 99.
type damageRig struct {
	t       *testing.T
	options Options
	table   string
	fatal   chan error
}

func rowKey(row int) []byte { return fmt.Appendf(nil, "row%02d", row) }

func rowValue(g uint64, row int) string {
	return fmt.Sprintf("<%d/%d>", g, row) + strings.Repeat("v", 1000)
}

func putRows(t *testing.T, r *Replica) {
	for row := range 100 {
		put(t, r, 1, string(rowKey(row))+"="+rowValue(uint64(r.id.Group), row))
	}
}

func newDamageRig(t *testing.T, level uint32) *damageRig {
	d := &damageRig{t: t, fatal: make(chan error, 1)}
	d.options = Options{
		Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler),
		OnFatal: func(err error) { d.fatal <- err }, OnDamage: func(raft.ReplicaKey) {},
		Replicas: func() []raft.ReplicaKey { return []raft.ReplicaKey{key(2, 1), key(3, 1), key(4, 1), key(5, 1)} },
	}
	s := openTest(t, d.options)
	d.must(s.ForNode.Prepare(level))
	for g := uint64(2); g <= 4; g++ {
		putRows(t, s.Replica(key(g, 1)))
	}
	closeTest(t, s)
	tables, err := filepath.Glob(filepath.Join(d.options.Dir, "pebble", "*.sst"))
	if len(tables) != 1 {
		t.Fatalf("want one table: %v, %v", tables, err)
	}
	d.table = tables[0]
	return d
}

func (d *damageRig) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

// flip flips a bit in the value of a row of group g.
func (d *damageRig) flip(g uint64, row int) {
	text, err := os.ReadFile(d.table)
	d.must(err)
	d.flipByteOf(d.table, int64(bytes.Index(text, []byte(rowValue(g, row)))))
}

// readDamagedRow reads a row that must be unreadable.
func (d *damageRig) readDamagedRow(s *Store, g uint64, row int) {
	d.t.Helper()
	if _, found, err := s.Replica(key(g, 1)).Get(rowKey(row)); !IsDamage(err) {
		d.t.Fatalf("Get of a damaged row returned found=%v and error %v, want an error about damage", found, err)
	}
}

// waitMarked waits until the given replicas are marked as damaged, and checks that no other one is.
func (d *damageRig) waitMarked(s *Store, want ...raft.ReplicaKey) {
	d.t.Helper()
	wait.For(d.t, "the marks", func() bool { return len(s.Damaged()) >= len(want) || len(d.fatal) > 0 })
	if len(d.fatal) > 0 {
		d.t.Fatal(<-d.fatal)
	}
	if got := s.Damaged(); !slices.Equal(got, want) {
		d.t.Fatalf("the marked replicas are %v, want %v", got, want)
	}
}

// receive returns an install that has received a complete copy of a replica.
func (d *damageRig) receive(r *Replica) *Install {
	intact := OpenModel(NewModel(), nil).Replica(r.id)
	putRows(d.t, intact)
	snapshot, err := intact.Snapshot()
	d.must(err)
	defer snapshot.Close()
	in := r.NewInstall(snapshot.Mark)
	for {
		chunk, err := snapshot.Next()
		if errors.Is(err, io.EOF) {
			return in
		}
		d.must(errors.Join(err, in.Add(chunk)))
	}
}

// compact makes Pebble merge the damaged table with a newer one.
func (d *damageRig) compact(s *Store) error {
	for g := uint64(2); g <= 4; g++ {
		put(d.t, s.Replica(key(g, 1)), 2, "z=1")
	}
	d.must(s.Flush())
	return s.engine.(*pebbleEngine).db.Compact(d.t.Context(), []byte{0}, []byte{1}, false /* parallelize */)
}

func TestDamageMarksItsReplicaUntilItIsReplaced(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	d.flip(2 /* group */, 50 /* row */)
	d.flip(4 /* group */, 50 /* row */)
	s := openTest(t, d.options)
	d.readDamagedRow(s, 2, 50)
	d.waitMarked(s, key(2, 1), key(4, 1))
	d.must(d.receive(s.Replica(key(2, 1))).Abort())
	closeTest(t, s)

	s = openTest(t, d.options)
	if len(s.Damaged()) != 2 {
		t.Fatalf("after a restart, the marked replicas are %v, want two", s.Damaged())
	}
	oldView, err := s.Replica(key(2, 1)).View()
	d.must(err)
	d.must(d.receive(s.Replica(key(2, 1))).Finish())
	_, _, err = oldView.Get(rowKey(50))
	if !IsDamage(err) {
		t.Errorf("a view from before the repair returned %v, want an error about damage", err)
	}
	d.expectScrub(s, 1 /* wantReplicas */, 0 /* wantProblems */)
	_ = oldView.Close()
	d.must(s.Replica(key(4, 1)).Destroy())
	d.must(d.compact(s))
	closeTest(t, s)

	s = openTest(t, d.options)
	defer closeTest(t, s)
	d.waitMarked(s)
	for g := uint64(2); g <= 3; g++ {
		for row := range 100 {
			if value, _, err := s.Replica(key(g, 1)).Get(rowKey(row)); string(value) != rowValue(g, row) {
				t.Fatalf("group %d row %d has the wrong value %.10q (error: %v)", g, row, value, err)
			}
		}
	}
}

func TestDamageThatACompactionFinds(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	d.flip(3 /* group */, 50 /* row */)
	s := openTest(t, d.options)
	defer closeTest(t, s)
	if err := d.compact(s); !IsDamage(err) {
		t.Fatalf("the compaction returned %v, want an error about damage", err)
	}
	d.waitMarked(s, key(3, 1))
	d.must(d.receive(s.Replica(key(3, 1))).Finish())
	d.must(d.compact(s))
	d.waitMarked(s)
}

func TestDamageThatStopsTheStore(t *testing.T) {
	for name, c := range map[string]struct {
		level           uint32
		row             int
		withoutOnDamage bool
	}{
		"beside an older release": {level: protocol.Level4, row: 50},
		"without OnDamage":        {level: protocol.Level5, row: 50, withoutOnDamage: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDamageRig(t, c.level)
			if c.withoutOnDamage {
				d.options.OnDamage = nil
			}
			d.flip(3, c.row)
			s := openTest(t, d.options)
			d.readDamagedRow(s, 3, c.row)
			wait.For(t, "the store to stop or to mark a replica", func() bool { return len(d.fatal)+len(s.Damaged()) > 0 })
			if len(d.fatal) == 0 || !IsDamage(<-d.fatal) {
				t.Error("the store does not stop because of damage")
			}
		})
	}
}

func TestDamageIsNotForgottenByAReader(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	d.flip(3 /* group */, 50 /* row */)
	s := openTest(t, d.options)
	defer closeTest(t, s)
	r := s.Replica(key(3, 1))
	seekTwice := func(it *Iter) error {
		it.SeekGE(rowKey(50))
		it.SeekGE(rowKey(90))
		return it.Close()
	}
	if err := seekTwice(r.NewIter(nil, nil)); !IsDamage(err) {
		t.Errorf("an iterator that has passed damage returned %v from Close, want an error about damage", err)
	}
	for name, read := range map[string]func(*Batch){
		"Get":         func(b *Batch) { _, _, _ = b.Get(rowKey(50)) },
		"Iter":        func(b *Batch) { _ = seekTwice(b.Iter(nil, nil)) },
		"DeleteRange": func(b *Batch) { b.DeleteRange(rowKey(10), rowKey(90)) },
	} {
		b := r.NewBatch()
		read(b)
		b.SetApplied(2, 1 /* term */, membership())
		if err := b.Commit(); !IsDamage(err) {
			t.Errorf("a commit after a failed %s returned %v, want an error about damage", name, err)
		}
	}
	snapshot, err := r.Snapshot()
	d.must(err)
	defer snapshot.Close()
	for err == nil {
		_, err = snapshot.Next()
	}
	if !IsDamage(err) {
		t.Errorf("a snapshot ends with %v, want an error about damage", err)
	}
}

package statestore

import (
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

func TestScrubFindsColdDamageOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := newDamageRig(t, protocol.Level5)
		d.options.ScrubEvery = time.Minute
		s := openTest(t, d.options)
		defer closeTest(t, s)
		expect := func(replicas, files int) {
			t.Helper()
			time.Sleep(2*time.Minute + time.Second)
			if len(s.Damaged()) != replicas || len(s.DamagedFiles()) != files || len(d.fatal) > 0 {
				t.Fatalf("damaged are %v and %v, with %d fatal errors", s.Damaged(), s.DamagedFiles(), len(d.fatal))
			}
		}
		expect(0, 0)
		d.flip(2, 50)
		expect(1, 0)
		d.must(d.receive(s.Replica(key(2, 1))).Finish())
		expect(0, 0)
	})
}

func TestScrubContinuesAfterARestart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := newDamageRig(t, protocol.Level5)
		d.options.ScrubEvery = time.Hour
		s := openTest(t, d.options)
		putRows(t, s.Replica(key(5, 1)))
		closeTest(t, s)
		var done uint64
		for range 2 {
			s = openTest(t, d.options)
			time.Sleep(2 * scrubFirstPause)
			closeTest(t, s)
			at := s.engine.(*pebbleEngine).scrubber.at
			if at.done <= done {
				t.Fatalf("at %+v after file %d", at, done)
			}
			done = at.done
		}
	})
}

// Whichever block of keys is damaged, the scrubber finds it. If it marks a replica, a snapshot removes the damage.
func TestScrubOfEachBlock(t *testing.T) {
	for at := 100; at < 300_000; at += size.Of(t, 100_000, 8_000) {
		d := newDamageRig(t, protocol.Level5)
		text, err := os.ReadFile(d.table)
		d.must(err)
		text[at] ^= 1
		d.must(os.WriteFile(d.table, text, 0o600))
		s := openTest(t, d.options)
		s.engine.(*pebbleEngine).scrubber.step()
		if len(s.Damaged())+len(s.DamagedFiles()) != 1 {
			t.Fatalf("byte %d: damaged are %v and %v", at, s.Damaged(), s.DamagedFiles())
		}
		for _, id := range s.Damaged() {
			d.must(d.receive(s.Replica(id)).Finish())
			d.must(d.compact(s))
		}
		closeTest(t, s)
	}
}

// The scrubber must accept tables that were ingested, cut or deleted, and tables that have only deletions.
func TestScrubRaisesNoFalseAlarm(t *testing.T) {
	d := newDamageRig(t, protocol.Level5)
	s := openTest(t, d.options)
	defer closeTest(t, s)
	e := s.engine.(*pebbleEngine)
	var seen []pebble.SSTableInfo
	checkAll := func() {
		t.Helper()
		d.must(s.Flush())
		levels, err := e.db.SSTables()
		d.must(err)
		seen = append(seen, slices.Concat(levels...)...)
		for _, table := range seen {
			path := filepath.Join(filepath.Dir(d.table), fileName(table))
			if err := e.scrubber.read(table, path); err != nil && !isNotExist(err) {
				t.Fatalf("reading %s: %v", path, err)
			}
			if e.scrubber.check(table, path) || len(s.Damaged()) > 0 {
				t.Fatalf("%s counts as damaged", path)
			}
		}
	}
	d.must(d.receive(s.Replica(key(3, 1))).Finish())
	checkAll()
	mustLoad(t, s.Replica(key(5, 1)), 1, 0)
	checkAll()
	for g := uint64(2); g <= 4; g++ {
		lo, hi := s.Replica(key(g, 1)).bounds(rowKey(10), nil)
		d.must(e.db.DeleteRange(lo, hi, pebble.NoSync))
	}
	checkAll()
	d.must(s.Replica(key(3, 1)).Destroy())
	checkAll()
	d.must(d.compact(s))
	checkAll()
	if !slices.ContainsFunc(seen, func(table pebble.SSTableInfo) bool { return table.Virtual }) {
		t.Error("no table was cut")
	}
}

func TestScrubWithoutFileDescriptors(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d := newDamageRig(t, protocol.Level5)
		var exhausted atomic.Bool
		d.options.FS = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if exhausted.Load() && (op.Kind == errorfs.OpOpen || op.Kind == errorfs.OpCreate) {
				return syscall.EMFILE
			}
			return nil
		}))
		s := openTest(t, d.options)
		defer closeTest(t, s)
		time.Sleep(time.Minute) // Pebble reads the statistics of its tables after it has opened.
		exhausted.Store(true)
		s.engine.(*pebbleEngine).scrubber.step()
		exhausted.Store(false)
		if len(s.Damaged())+len(s.DamagedFiles()) > 0 {
			t.Errorf("damaged are %v and %v", s.Damaged(), s.DamagedFiles())
		}
	})
}

package statestore

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
)

// blockingFS blocks the creation of files of one category until the channel release is closed.
type blockingFS struct {
	vfs.FS
	category vfs.DiskWriteCategory
	release  chan struct{}
}

func (fs blockingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == fs.category {
		<-fs.release
	}
	return fs.FS.Create(name, category)
}

func TestTheWriteRateFallsSmoothlyWhileCompactionsAreBehind(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fs := blockingFS{vfs.NewMem(), pebblefiles.CompactionWrites, make(chan struct{})}
		l := newLoadRig(t, fs)
		defer closeTest(t, l)
		var lastRate int64
		for range pacedDepth + 8 {
			l.load(2 /* group */, 1 /* keyCount */, noise(10))
			l.must(l.Flush())
			time.Sleep(time.Second)
			depth, rate := l.Stats().Depth, l.WriteRate()
			fallsGently := rate < lastRate && rate >= lastRate*8/10
			isBadStep := lastRate > 0 && !fallsGently
			if rate > 0 != (depth >= pacedDepth) || isBadStep {
				t.Errorf("at depth %d the rate goes from %d to %d", depth, lastRate, rate)
			}
			lastRate = rate
		}
		close(fs.release)
		time.Sleep(time.Minute)
		if lastRate == 0 || l.WriteRate() != 0 {
			t.Errorf("the rate was %d, and is %d after the compactions", lastRate, l.WriteRate())
		}
	})
}

func TestStatsCountStallsAndHits(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		fs := blockingFS{vfs.NewMem(), "pebble-memtable-flush", make(chan struct{})}
		l := newLoadRig(t, fs)
		defer func() { closeTest(t, l) }()
		time.AfterFunc(5*time.Second, func() { close(fs.release) })
		for range memTablesMax {
			l.must(l.pebble().db.Set(l.Replica(key(2, 1)).key(numberedKey(0)), make([]byte, 200<<10), pebble.NoSync))
		}
		if s := l.Stats(); s.Stalls == 0 || s.Stalled != 5*time.Second {
			t.Errorf("%d stalls took %v, want at least one stall and 5 s in total", s.Stalls, s.Stalled)
		}
		l.load(2 /* group */, 2 /* keyCount */, noise(10))
		l.reopen()
		for _, n := range []int{0, 0, 0, 1, 1} {
			wantGet(t, l.Replica(key(2, 1)).Get, string(numberedKey(n)), string(noise(10)(n)))
		}
		if s := l.Stats(); s.KeyHits != 3 || s.KeyMisses != 2 || s.BlockHits == 0 || s.BlockMisses == 0 {
			t.Errorf("the statistics are %+v, want 3 key hits, 2 key misses, and some hits and misses of blocks", s)
		}
	})
}

func TestBackgroundWorkFollowsCoresAndMemory(t *testing.T) {
	for _, c := range []struct{ cores, cacheMiB, wantCompactions, wantDrains int }{
		{cores: 2, cacheMiB: 1024, wantCompactions: 2, wantDrains: 1},
		{cores: 32, cacheMiB: 1024, wantCompactions: 16, wantDrains: 8},
		{cores: 32, cacheMiB: 64, wantCompactions: 2, wantDrains: 8},
	} {
		o := testOptions(t, vfs.NewMem())
		o.Cores = c.cores
		o.Cache = pebble.NewCache(int64(c.cacheMiB) << 20)
		s := openTest(t, o)
		e := s.engine.(*pebbleEngine)
		if _, compactions := e.options.CompactionConcurrencyRange(); compactions != c.wantCompactions || cap(e.buffers.slots) != c.wantDrains {
			t.Errorf("in the case %+v, the store allows %d compactions and %d drains", c, compactions, cap(e.buffers.slots))
		}
		closeTest(t, s)
		o.Cache.Unref()
	}
}

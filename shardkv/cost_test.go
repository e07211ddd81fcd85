package shardkv

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/cost"
)

func TestScansSpreadTheirTime(t *testing.T) {
	for _, used := range []time.Duration{cost.TimedMin, 400 * time.Millisecond} {
		m, now := new(meter), time.Unix(1000, 0)
		m.load(2 /* group */, 7 /* term */, now, false /* withHotKeys */)
		for range 400 * time.Millisecond / used {
			m.countScanTime(1, []uint32{3, 5, 7}, 8 /* shardCount */, used)
		}
		got := m.load(2 /* group */, 7 /* term */, now.Add(time.Second), false /* withHotKeys */).Shards
		if len(got) != 4 {
			t.Fatalf("scans of %v: got %v, want four shards", used, got)
		}
		for i, s := range got {
			if s.Shard != uint64(1+2*i) || s.TimedUsPerS < 90_000 || s.TimedUsPerS > 110_000 {
				t.Errorf("scans of %v: got %v, want shard %d with about 100 ms", used, s, 1+2*i)
			}
		}
	}
}

func TestASimulationTimesNothing(t *testing.T) {
	b := newTestServer(t, testGroup, nil, func(o *Options) { o.Manual = true })
	defer b.server.Close()
	if b.server.interpreter.Clock != nil {
		t.Error("a manual server has a real clock")
	}
}

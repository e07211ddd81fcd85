package shardkv

import (
	"maps"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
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

func TestEachCommandOfAFrameChargesItsOwner(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		s := w.participant.server
		s.interpreter.Now = func() time.Time { // TIME takes a millisecond.
			time.Sleep(time.Millisecond)
			return time.Now()
		}
		costly := encodeCommands(frame.Writes|frame.Programs, wireScript("redis.call('time') return 1", keyIn(0)))
		for _, test := range []struct {
			owners []uint64
			want   map[uint64]uint32
		}{
			{[]uint64{7, 8, 9, 8}, map[uint64]uint32{8: 2000, 9: 1000}},
			{[]uint64{7, 8}, nil},
		} {
			q := w.frameRequest(0, commandEncoder{frame.Programs}.incr(keyIn(0)), costly, costly, costly)
			q.Group, q.CommandOwners = uint64(testGroup), test.owners
			done := make(chan *flotillav1.Response, 1)
			s.Submit(t.Context(), []*flotillav1.Request{q}, func(r *flotillav1.Response) { done <- r })
			if got := w.wantCode(<-done, flotillav1.Code_OK); !maps.Equal(got.TimedUs, test.want) {
				t.Errorf("owners %v: got %v, want the times %v", test.owners, got, test.want)
			}
		}
	})
}

package machine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// fillForLargeClear writes some keys, and returns clears of them that together are large.
func fillForLargeClear(t *testing.T, r *rig) []Op {
	const keys = 100
	fill := plain(movedShard)
	for i := range keys {
		fill.Ops = append(fill.Ops, put(fmt.Sprint("k", i), ""))
	}
	r.applyOne(t, epoch, fill)
	return slices.Repeat([]Op{{Kind: OpClear, Span: Span{Prefix: []byte("k")}}}, clearedKeysMax/keys+1)
}

func TestALargeClearEndsAnExportForGood(t *testing.T) {
	x := startMoveAt(t, protocol.Level7)
	w := numbered(movedShard, alice, 1, 1, fillForLargeClear(t, x.source)...)
	wantCode(t, x.source.applyOne(t, epoch, w), CodeOK)
	x.source.restart(t)
	wantCode(t, x.applyStep(x.source, t, MoveBeginExport, nil), CodeInvalid)
	wantCode(t, x.applyStep(x.source, t, MoveHandOff, nil), CodeInvalid)
	if a := x.source.applyOne(t, epoch, w); !a.Replayed {
		t.Errorf("the retry got %s, want the recorded answer", show(a))
	}
}

func TestALargeClearWaitsForTheResultOfTheVerification(t *testing.T) {
	for _, result := range []MoveKind{MoveVerified, MoveDiffers} {
		x := startMoveAt(t, protocol.Level7)
		x.handOver(t, 1<<16)
		w := numbered(movedShard, alice, 1, 1, fillForLargeClear(t, x.target)...)
		wantCode(t, x.target.applyOne(t, epoch, w), CodeBusy)
		x.target.restart(t)
		if !x.target.machine.shards[movedShard].importState.IsAwaited {
			t.Error("the target does not know that a clear waits")
		}
		x.mustApplyStep(x.target, t, result, nil)
		wantCode(t, x.target.applyOne(t, epoch, w), CodeOK)
	}
}

func TestAClearThatDoesNotRunEndsNoExport(t *testing.T) {
	for name, edit := range map[string]func(*Write){
		"refused session":  func(w *Write) { w.Session.ID.Birth += 2 * birthAheadMax.Milliseconds() },
		"branch not taken": func(w *Write) { w.Ops, w.Otherwise = nil, w.Ops },
	} {
		x := startMoveAt(t, protocol.Level7)
		w := numbered(movedShard, alice, 1, 1, fillForLargeClear(t, x.source)...)
		edit(w)
		x.source.applyOne(t, epoch, w)
		if state := x.source.machine.shards[movedShard].State; state != ShardExporting {
			t.Errorf("%s: the shard is %v, want it exporting", name, state)
		}
	}
}

func TestEndedExportsAreForgotten(t *testing.T) {
	for gap, want := range map[time.Duration]Code{time.Minute: CodeBusy, 2 * time.Hour: CodeOK} {
		x := startMoveAt(t, protocol.Level7)
		for i := range endedExportsMax {
			if i > 0 {
				x.mustApplyStep(x.source, t, MoveBeginExport, nil)
			}
			wantCode(t, x.source.applyOne(t, epoch, plain(movedShard, fillForLargeClear(t, x.source)...)), CodeOK)
			x.ID++
		}
		w := plain(movedShard, fillForLargeClear(t, x.source)...)
		x.source.restart(t)
		x.stamp += gap.Milliseconds()
		x.mustApplyStep(x.source, t, MoveBeginExport, nil)
		// Only the gap counts. A move that takes long keeps its protection.
		wantCode(t, x.source.applyOne(t, x.stamp+(3*time.Hour).Milliseconds(), w), want)
	}
}

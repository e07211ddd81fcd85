package machine

import (
	"fmt"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

func TestTheEffectsOfALargeClearSurviveARestart(t *testing.T) {
	clearAndRestart := func(r *rig) *Shard {
		const keys = 100
		fill := plain(movedShard)
		for i := range keys {
			fill.Ops = append(fill.Ops, put(fmt.Sprint("k", i), ""))
		}
		r.applyOne(t, epoch, fill)
		clears := slices.Repeat([]Op{{Kind: OpClear, Span: Span{Prefix: []byte("k")}}}, clearedKeysMax/keys+1)
		wantCode(t, r.applyOne(t, epoch, numbered(movedShard, alice, 1, 1, clears...)), CodeOK)
		r.restart(t)
		return r.machine.shards[movedShard]
	}
	x := startMoveAt(t, protocol.Level7)
	if sh := clearAndRestart(x.source); sh.State != ShardOwned || sh.endedExports != 1 {
		t.Errorf("the source has %+v, want one ended export", sh.ShardRecord)
	}
	wantCode(t, x.applyStep(x.source, t, MoveBeginExport, nil), CodeInvalid)
	wantCode(t, x.applyStep(x.source, t, MoveHandOff, nil), CodeInvalid)

	x = startMoveAt(t, protocol.Level7)
	x.handOver(t, 1<<16)
	if sh := clearAndRestart(x.target); !sh.lacksDigest() {
		t.Errorf("the target has %+v, want no digest", sh.importState)
	}
}

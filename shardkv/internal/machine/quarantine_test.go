package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// servedMove returns a move whose target has the given level, and has just begun to serve the shard.
func servedMove(t *testing.T, level uint32) *migration {
	x := startMove(t, epoch, plain(movedShard, put("k", "v")))
	x.target.applyOne(t, epoch, &RaiseLevel{Level: level})
	x.handOver(t, 1<<20)
	return x
}

func (x *migration) wantQuarantine(t *testing.T, want bool) {
	t.Helper()
	x.target.restart(t)
	if a := x.target.applyOne(t, epoch, plain(movedShard, get("k"))); a.Damaged != want || (a.Refused == CodeOK) == want {
		t.Fatalf("got %s, want a refusal: %t", show(a), want)
	}
}

// TestAQuarantineFinishesWhatWasPromised finds the difference between the steps of transactions. Keys of other groups
// would stay locked if the shard did not resolve its intents, or did not tell its verdicts.
func TestAQuarantineFinishesWhatWasPromised(t *testing.T) {
	x := servedMove(t, protocol.Level9)
	r := x.target
	write, decide := numbered(movedShard, alice, 1, 1, incr("n", 1)), newDecide(2, part(movedShard, put("a", "decided")))
	prepare := newPrepare(3, stepNumber(8, 1), part(movedShard, put("b", "resolved")))
	underWay := []Command{write, decide, prepare}
	for _, c := range underWay {
		wantCode(t, r.applyOne(t, epoch, c), CodeOK)
	}
	x.mustApplyStep(r, t, MoveDiffers, nil)
	x.wantQuarantine(t, true)

	for _, retry := range underWay {
		wantCode(t, r.applyOne(t, epoch, retry), CodeOK)
	}
	wantVerdict(t, r.applyOne(t, epoch, &AskVerdict{Home: stepNumber(movedShard, 2)}), VerdictComparesHold)
	wantCode(t, r.applyOne(t, epoch, &Resolve{Number: stepNumber(movedShard, 3), Verdict: VerdictComparesHold}), CodeOK)

	overwrite := part(movedShard, put("k", "new"))
	for _, c := range []Command{
		numbered(movedShard, alice, 4, 1, overwrite.Ops...), newDecide(5, overwrite), newPrepare(6, stepNumber(8, 2), overwrite),
		&ProgramBatch{Parts: []TxnPart{overwrite}},
	} {
		if a := r.applyOne(t, epoch, c); !a.Damaged {
			t.Errorf("a new %T got %s, want a refusal", c, show(a))
		}
	}
	x.mustApplyStep(r, t, MoveRelease, nil)
	for key, value := range map[string]string{"k": "v", "n": "1", "a": "decided", "b": "resolved"} {
		r.wantValue(t, movedShard, key, value)
	}
}

// A client sends a program to the shard that was last the home for its keys, even if it uses no key of that shard.
func TestAShardInQuarantineCanBeTheHomeOfAProgram(t *testing.T) {
	x := servedMove(t, protocol.Level9)
	x.mustApplyStep(x.target, t, MoveDiffers, nil)
	decide := newDecide(2, part(movedShard))
	decide.Programs = []ProgramAnswer{programAnswer(movedShard, 7, "done")}
	wantCode(t, x.target.applyOne(t, epoch, decide), CodeOK)
}

func TestAQuarantineEndsForGood(t *testing.T) {
	for _, decision := range []MoveKind{MoveRelease, MoveVerified} {
		x := servedMove(t, protocol.Level9)
		x.mustApplyStep(x.target, t, MoveDiffers, nil)
		x.applyStep(x.target, t, decision, func(c *MoveEntry) { c.ID++ })
		x.wantQuarantine(t, true)
		x.mustApplyStep(x.target, t, decision, nil)
		x.mustApplyStep(x.target, t, MoveDiffers, nil)
		x.wantQuarantine(t, false)
	}
}

// TestAnUpgradeBeginsNoQuarantine checks that finishing an upgrade takes no shard away that an operator is correcting.
func TestAnUpgradeBeginsNoQuarantine(t *testing.T) {
	x := servedMove(t, protocol.Level8)
	x.mustApplyStep(x.target, t, MoveDiffers, nil)
	x.target.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level9})
	x.wantQuarantine(t, false)
}

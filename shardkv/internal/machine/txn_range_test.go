package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// recordRanges is the history of compares of spans, with writes while these are locked.
func recordRanges(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 1)
	apply := func(c Command) *Answer {
		a := rec.apply(t, r, c)
		rec.recordStored(t, r)
		return a
	}
	for range 200 {
		rec.advanceTime()
		compares := []Compare{CountIs(Span{Start: rec.key(), End: pickOf(rec, nil, rec.key())}, uint64(rec.pick(3)))}
		ops := []Op{{Kind: OpPut, Key: rec.key()}}
		apply(&Write{Session: rec.nextNumber(0), Compares: compares, Ops: ops, Otherwise: rec.ops()})
		number := rec.nextNumber(0)
		a := apply(&Prepare{Session: number, Home: stepNumber(9, 1), Parts: []TxnPart{{Compares: compares, Ops: ops}}})
		apply(plain(0, rec.op()))
		apply(&Resolve{Number: TxnNumber{ID: number.ID, Seq: number.Seq}, Verdict: max(a.Verdict, VerdictAborted), Moment: rec.time, DecidedAt: rec.time - 1})
	}
}

func TestALockedSpanStopsOnlyWritesInIt(t *testing.T) {
	r := newRigAtLevel(t, protocol.Level9)
	put := func(key string) Command { return plain(0, Op{Kind: OpPut, Key: []byte(key)}) }
	count := func(n uint64) []Compare { return []Compare{CountIs(Span{Prefix: []byte("a/"), End: []byte("a/5")}, n)} }
	r.wantAnswer(t, put("a/1"), CodeOK, "")
	number := Session{ID: SessionID{Client: 7, Birth: epoch}, Seq: 1, Lowest: 1}
	prepare := &Prepare{Session: number, Home: stepNumber(9, 1), Parts: []TxnPart{{Compares: count(1)}}}
	if a := r.wantAnswer(t, prepare, CodeOK, ""); a.Verdict != VerdictComparesHold {
		t.Fatalf("the verdict is %d", a.Verdict)
	}
	r.wantAnswer(t, put("a/2"), CodeBusy, "locked")
	r.wantAnswer(t, plain(0, Op{Kind: OpDelete, Key: []byte("a/1")}), CodeBusy, "locked")
	r.wantAnswer(t, plain(0, Op{Kind: OpClear, Span: Span{Prefix: []byte("a")}}), CodeBusy, "locked")
	r.wantAnswer(t, plain(0, Op{Kind: OpClear, Span: Span{Start: []byte("a/5")}}), CodeOK, "")
	r.wantAnswer(t, put("a/5"), CodeOK, "")
	for n := range uint64(3) {
		if a := r.wantAnswer(t, &Write{Compares: count(n), Ops: []Op{{Kind: OpPut, Key: []byte("b")}}}, CodeOK, ""); a.Compared != (n == 1) {
			t.Errorf("the compare with %d keys gives %t", n, a.Compared)
		}
	}
	r.wantAnswer(t, &Resolve{Number: TxnNumber{ID: number.ID, Seq: number.Seq}, Verdict: VerdictComparesHold}, CodeOK, "")
	r.wantAnswer(t, put("a/2"), CodeOK, "")
}

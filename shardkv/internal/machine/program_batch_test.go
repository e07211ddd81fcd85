package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// programAnswer returns the answer of a program (Redis commands that run together) with one reply.
func programAnswer(shard shardmap.ShardID, seq uint64, reply string) ProgramAnswer {
	return ProgramAnswer{Shard: shard, Session: session(seq), Compared: true, Replies: [][]byte{[]byte(reply)}}
}

func versionCompares(key string, version uint64) []Compare {
	return []Compare{VersionIs([]byte(key), version)}
}

// TestABatchTakesEffectAsAWhole checks that a batch has no effect if a key has changed since its programs read it. The
// programs' numbers can then be used again.
func TestABatchTakesEffectAsAWhole(t *testing.T) {
	r := newRigAtHighestLevel(t, 3)
	r.applyOne(t, epoch, plain(0, put("a", "1")))
	batch := &ProgramBatch{Programs: []ProgramAnswer{programAnswer(0, 1, "one"), programAnswer(2, 1, "two")}, Parts: []TxnPart{
		{Shard: 0, Compares: versionCompares("a", 0), Ops: []Op{put("a", "2")}},
		{Shard: 2, Compares: versionCompares("b", 0), Ops: []Op{put("b", "x")}},
	}}
	if a := r.applyOne(t, epoch, batch); a.Refused != CodeOK || a.Compared {
		t.Fatalf("a batch whose key has changed got %s, want a failed compare", show(a))
	}
	if a := r.applyOne(t, epoch, plain(2, get("b"))); a.Results[0].Existed {
		t.Fatal("half of the batch has taken effect")
	}
	batch.Parts[0].Compares = versionCompares("a", 1)
	if a := r.applyOne(t, epoch, batch); a.Refused != CodeOK || !a.Compared {
		t.Fatalf("a batch whose keys are unchanged got %s, want it to take effect", show(a))
	}
	for shard, want := range map[shardmap.ShardID]string{0: "2", 2: "x"} {
		if a := r.applyOne(t, epoch, plain(shard, get(map[shardmap.ShardID]string{0: "a", 2: "b"}[shard]))); string(a.Results[0].Value) != want {
			t.Errorf("shard %d has %q, want %q", shard, a.Results[0].Value, want)
		}
	}
}

// TestContent checks that a content comparison notices every change that a program could see, but does not depend on
// how often the key was written.
func TestContent(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	// Type 1 is a hash. Each otherRecord below differs from it in one field.
	hash := Record{Type: 1, Expires: epoch + 10_000, Value: []byte("field")}
	store := func(r Record) Op {
		return Op{Kind: OpPut, Key: []byte("h"), Type: r.Type, Value: r.Value, ExpireAt: r.Expires}
	}
	contentMatches := func() bool {
		w := plain(0, get("other"))
		w.Compares = []Compare{ContentIs([]byte("h"), hash)}
		return r.applyOne(t, epoch, w).Compared
	}
	if contentMatches() {
		t.Error("the comparison holds although the key does not exist")
	}
	for _, otherRecord := range []Record{{Type: 2, Expires: hash.Expires, Value: hash.Value}, {Type: 1, Value: hash.Value}, {Type: 1, Expires: hash.Expires, Value: []byte("fields")}} {
		r.applyOne(t, epoch, plain(0, store(otherRecord)))
		if contentMatches() {
			t.Errorf("%+v counts as %+v", otherRecord, hash)
		}
		r.applyOne(t, epoch, plain(0, store(hash)))
		if !contentMatches() {
			t.Error("the comparison fails although the key has the same content again")
		}
	}
	w := plain(0, get("other"))
	if w.Level() > protocol.Level1 {
		t.Errorf("a plain write needs level %d, want 1", w.Level())
	}
	w.Compares = []Compare{ContentIs([]byte("h"), hash)}
	if w.Level() != protocol.Level2 {
		t.Errorf("a write that compares contents needs level %d, want 2", w.Level())
	}
}

// TestAProgramIsAnsweredOnce checks that a committed program is not committed again, whichever other programs share its
// batch.
func TestAProgramIsAnsweredOnce(t *testing.T) {
	r := newRigAtHighestLevel(t, 2)
	incrBatch := func(programs ...ProgramAnswer) *ProgramBatch {
		return &ProgramBatch{Programs: programs, Parts: []TxnPart{part(0, incr("n", 1))}}
	}
	r.applyOne(t, epoch, incrBatch(programAnswer(0, 1, "first")))
	r.restart(t)
	if a := r.applyOne(t, epoch, incrBatch(programAnswer(0, 1, "again"))); !a.Replayed || string(a.Results[0].Value) != "first" {
		t.Errorf("a retry got %s, want the first answer", show(a))
	}
	r.applyOne(t, epoch, newPrepare(8, stepNumber(9, 8), part(0, incr("n", 1))))
	if a := r.applyOne(t, epoch, incrBatch(programAnswer(0, 1, "again"))); !a.Replayed {
		t.Errorf("a retry while its key is locked got %s, want the recorded answer", show(a))
	}
	r.applyOne(t, epoch, &Resolve{Number: stepNumber(0, 8), Verdict: VerdictAborted})
	if a := r.applyOne(t, epoch, incrBatch(programAnswer(0, 2, "new"), programAnswer(0, 1, "again"))); !a.MustSplit {
		t.Errorf("a retry in a batch with a new program got %s, want a request to split the batch", show(a))
	}
	if a := r.applyOne(t, epoch, incrBatch(programAnswer(1, 5, "twice"), programAnswer(1, 5, "twice"))); !a.MustSplit {
		t.Errorf("a batch with the same number twice got %s, want a request to split the batch", show(a))
	}
	unservedAnswer := programAnswer(1, 6, "")
	unservedAnswer.Shard = 77
	if a := r.applyOne(t, epoch, incrBatch(programAnswer(0, 2, "new"), unservedAnswer)); !a.MustSplit {
		t.Errorf("a batch with a shard that is not served got %s, want a request to split the batch", show(a))
	}
	if a := r.applyOne(t, epoch, plain(0, get("n"))); string(a.Results[0].Value) != "1" {
		t.Errorf("the counter is %s, want 1", a.Results[0].Value)
	}
	sum, _ := r.contents(t)
	r.restart(t)
	r.applyOne(t, epoch, TimeOnly{})
	if sumAfter, _ := r.contents(t); sum != sumAfter {
		t.Error("a restarted replica has another state")
	}
}

// TestADecisionAnswersPrograms checks that a transaction that commits programs has no effect if one of them already has
// an answer.
func TestADecisionAnswersPrograms(t *testing.T) {
	r := newRigAtHighestLevel(t, 2)
	decide := func(seq uint64, p ProgramAnswer) *Decide {
		return &Decide{Shard: 1, Session: session(seq), Verdict: VerdictComparesHold, Participants: []TxnNumber{stepNumber(9, seq)},
			Parts: []TxnPart{part(1, incr("n", 1))}, Programs: []ProgramAnswer{p}}
	}
	if a := r.applyOne(t, epoch, decide(1, programAnswer(0, 7, "done"))); a.Verdict != VerdictComparesHold {
		t.Fatalf("the first Decide got %s, want VerdictComparesHold", show(a))
	}
	r.restart(t)
	if a := r.applyOne(t, epoch, decide(2, programAnswer(0, 7, "again"))); a.Verdict != VerdictCompareFailed {
		t.Errorf("a Decide with an answered program got %s, want VerdictCompareFailed", show(a))
	}
	if a := r.applyOne(t, epoch, &ProgramBatch{Programs: []ProgramAnswer{programAnswer(0, 7, "")}}); string(a.Results[0].Value) != "done" {
		t.Errorf("a retry of the program got %s, want the reply done", show(a))
	}
	if a := r.applyOne(t, epoch, plain(1, get("n"))); string(a.Results[0].Value) != "1" {
		t.Errorf("the counter is %s, want 1", a.Results[0].Value)
	}
}

// TestOtherTypes checks that string operations either refuse a value of another type, or replace it.
func TestOtherTypes(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	hash := put("h", "stored form")
	hash.Type = 1
	hash.ExpireAt = epoch + 1000
	r.applyOne(t, epoch, plain(0, hash))
	getset, getdel := put("h", "x"), del("h")
	getset.ReturnPrevious, getdel.ReturnPrevious = true, true
	for _, op := range []Op{get("h"), incr("h", 1), {Kind: OpAppend, Key: []byte("h")}, getset, getdel} {
		if a := r.applyOne(t, epoch, plain(0, op)); a.Results[0].Status != StatusWrongType || a.Results[0].Type != 1 || a.Results[0].Value != nil {
			t.Errorf("operation %d on a hash got %s, want StatusWrongType", op.Kind, show(a))
		}
	}
	getAnyType, getLength := get("h"), get("h")
	getAnyType.AnyType = true
	getLength.NoValue = true
	r.applyOne(t, epoch, plain(0, Op{Kind: OpExpire, Key: []byte("h"), ExpireAt: epoch + 5000}))
	a := r.applyOne(t, epoch, plain(0, getAnyType, getLength, scanAll()))
	if got := a.Results[0]; string(got.Value) != "stored form" || got.Type != 1 || got.Expires != epoch+5000 {
		t.Errorf("a get with AnyType got %s, want the stored hash with its new expiry", show(a))
	}
	if a.Results[1].Number != int64(len("stored form")) || a.Results[2].Pairs[0].Type != 1 || a.Results[2].Pairs[0].Value != nil {
		t.Errorf("a get of the length and a scan got %s, want the length, and the type without the value", show(a))
	}
	r.applyOne(t, epoch, plain(0, put("h", "text")))
	if a := r.applyOne(t, epoch, plain(0, get("h"))); string(a.Results[0].Value) != "text" || a.Results[0].Type != 0 {
		t.Errorf("after a put over the hash, a get returned %s, want the string", show(a))
	}
}

// TestSplice checks that a splice replaces a part of a value, and has no effect if the range or the type does not
// match.
func TestSplice(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, plain(0, put("s", "hello world")))
	splice := func(offset, cutBytes uint64, newText string) Op {
		return Op{Kind: OpSplice, Key: []byte("s"), Offset: offset, CutBytes: cutBytes, Value: []byte(newText), ExpireAt: epoch + 100}
	}
	spliceOfOtherType := splice(0, 1, "")
	spliceOfOtherType.Type = 1
	for _, op := range []Op{splice(12, 0, "x"), splice(3, 9, "x"), splice(3, ^uint64(0), "x"), spliceOfOtherType} {
		if a := r.applyOne(t, epoch, plain(0, op)); a.Results[0].Status != StatusConditionFailed {
			t.Errorf("a splice of %d bytes at offset %d got %s, want StatusConditionFailed", op.CutBytes, op.Offset, show(a))
		}
	}
	r.applyOne(t, epoch, plain(0, splice(5, 1, ", "), splice(12, 0, "!")))
	if a := r.applyOne(t, epoch, plain(0, get("s"))); string(a.Results[0].Value) != "hello, world!" || a.Results[0].Expires != epoch+100 {
		t.Errorf("after two splices a get returned %s, want the edited text with its expiry", show(a))
	}
	if a := r.applyOne(t, epoch+100, plain(0, splice(0, 0, "x"))); a.Results[0].Status != StatusConditionFailed {
		t.Errorf("a splice of an expired key got %s, want StatusConditionFailed", show(a))
	}
}

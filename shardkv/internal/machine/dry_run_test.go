package machine

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
)

func mustSucceed(ops ...Op) []Op {
	ops = slices.Clone(ops)
	for i := range ops {
		ops[i].MustSucceed = true
	}
	return ops
}

func showFailures(failures []Failure) (text string) {
	for _, f := range failures {
		text += fmt.Sprintf("[otherwise=%v index=%d status=%d value=%q]", f.InOtherwise, f.Index, f.Result.Status, f.Result.Value)
	}
	return text
}

// comparesOwnWrite reports whether an operation compares the version of a key that an earlier one may have written.
func comparesOwnWrite(ops []Op) bool {
	for i, o := range ops {
		writesKey := func(earlier Op) bool { return !earlier.IsReadOnly() && string(earlier.Key) == string(o.Key) }
		if (o.Condition == putIfVersion || o.Version != 0) && slices.ContainsFunc(ops[:i], writesKey) {
			return true
		}
	}
	return false
}

// TestADryRunFindsWhatWouldFail runs random operations on a copy of the replica, without MustSucceed. If one fails there,
// the write must report it and change no key. Otherwise it must have the same results.
func TestADryRunFindsWhatWouldFail(t *testing.T) {
	defer largestring.SmallPages(20, 7)()
	var undoneCount, appliedCount int
	rapid.Check(t, func(t *rapid.T) {
		g := newLogGenerator(0, 1)
		g.raisePercent = 100 // Include collections.
		r := newRigAtHighestLevel(t, 1)
		for range 10 {
			ops := slices.Concat(g.ops(t, "ops"), g.ops(t, "more ops"))
			if comparesOwnWrite(ops) {
				continue
			}
			other := newRig(t)
			r.copyTo(t, other)
			want := other.applyOne(t, g.time, plain(0, ops...))
			before, writes := show(r.applyOne(t, g.time, plain(0, scanAll()))), r.machine.Writes(0)
			got := r.applyOne(t, g.time, plain(0, mustSucceed(ops...)...))
			i := slices.IndexFunc(want.Results, func(r Result) bool { return r.Status != StatusDone && r.Status != StatusAbsent })
			if i < 0 {
				appliedCount++
				if show(got) != show(want) {
					t.Fatalf("%+v:\n  got  %s\n  want %s", ops, show(got), show(want))
				}
				continue
			}
			undoneCount++
			if !got.Undone || len(got.Failures) != 1 || got.Failures[0].Index != i || got.Failures[0].Result.Status != want.Results[i].Status {
				t.Fatalf("%+v: got %s %s, want the failure of operation %d in %s", ops, show(got), showFailures(got.Failures), i, show(want))
			}
			if after := show(r.applyOne(t, g.time, plain(0, scanAll()))); after != before || r.machine.Writes(0) != writes {
				t.Fatalf("%+v was undone, but has changed the keys from %s to %s", ops, before, after)
			}
			r.applyOne(t, g.time, plain(0, ops...))
		}
	})
	if undoneCount == 0 || appliedCount == 0 {
		t.Errorf("%d writes were undone and %d applied, want some of each", undoneCount, appliedCount)
	}
}

func TestADryRunSeesEarlierOperations(t *testing.T) {
	defer largestring.SmallPages(20, 7)()
	large := strings.Repeat("x", 30)
	putIf := func(key string, c Condition, expected string) Op {
		return Op{Kind: OpPut, Key: []byte(key), Condition: c, Expected: []byte(expected)}
	}
	for name, c := range map[string]struct {
		ops      []Op
		isUndone bool
	}{
		"a grown large string":           {[]Op{appendTo("large", "y"), putIf("large", putIfValue, large+"y")}, false},
		"a large string before it grew":  {[]Op{appendTo("large", "y"), putIf("large", putIfValue, large)}, true},
		"a cleared key":                  {[]Op{{Kind: OpClear, Span: Span{Prefix: []byte("l")}}, putIf("large", putIfAbsent, "")}, false},
		"a key outside of a clear":       {[]Op{{Kind: OpClear, Span: Span{Prefix: []byte("m")}}, putIf("large", putIfAbsent, "")}, true},
		"a write before a clear":         {[]Op{put("a", "1"), {Kind: OpClear}, putIf("a", putIfPresent, "")}, true},
		"version 0 of a key that is new": {[]Op{put("a", "1"), putIf("a", putIfVersion, "")}, true},
		"version 0 of a deleted key":     {[]Op{del("large"), putIf("large", putIfVersion, "")}, false},
	} {
		r := newRigAtHighestLevel(t, 1)
		r.applyOne(t, epoch, plain(0, put("large", large)))
		if a := r.applyOne(t, epoch, plain(0, mustSucceed(c.ops...)...)); a.Undone != c.isUndone {
			t.Errorf("%s: got %s, want undone to be %v", name, show(a), c.isUndone)
		}
	}
}

func TestARetryOfAnUndoneWriteStaysUndone(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, plain(0, put("bob", "20.50")))
	transfer := numbered(0, alice, 1, 1, mustSucceed(incr("ann", -30), incr("bob", 30))...)
	first := r.applyOne(t, epoch, transfer)
	r.applyOne(t, epoch, plain(0, put("bob", "20")))
	r.restart(t)
	retry := r.applyOne(t, epoch, transfer)
	for _, a := range []*Answer{first, retry} {
		if got := showFailures(a.Failures); a.Refused != CodeInvalid || !a.Undone || !a.Compared || got != `[otherwise=false index=1 status=3 value=""]` {
			t.Errorf("got %s %s, want the failure of the second operation", show(a), got)
		}
	}
	if a := r.applyOne(t, epoch, &Outcome{ID: alice, Seq: 1}); a.Outcome != OutcomeNotApplied {
		t.Errorf("the outcome is %d, want OutcomeNotApplied", a.Outcome)
	}
}

func TestAParticipantKeepsTheFailuresOfBothBranches(t *testing.T) {
	r := newRigAtHighestLevel(t, 2)
	r.applyOne(t, epoch, plain(1, put("text", "x")))
	failing := TxnPart{Shard: 1, Ops: mustSucceed(incr("n", 1), incr("text", 1)), Otherwise: mustSucceed(incr("text", 1))}
	prepare := newPrepare(1, stepNumber(9, 1), part(0, put("a", "1")), failing)
	const want = `[otherwise=false index=2 status=3 value=""][otherwise=true index=0 status=3 value=""]`
	for range 2 {
		if a := r.applyOne(t, epoch, prepare); a.Verdict != VerdictComparesHold || showFailures(a.Failures) != want {
			t.Errorf("got %s %s, want %s", show(a), showFailures(a.Failures), want)
		}
		r.restart(t)
	}
}

func TestTheHomeUndoesOnlyTheSelectedBranch(t *testing.T) {
	for _, c := range []struct {
		verdict                           Verdict
		opsFail, otherwiseFails, isUndone bool
	}{
		{VerdictComparesHold, true, false, true},
		{VerdictComparesHold, false, true, false},
		{VerdictCompareFailed, true, false, false},
		{VerdictCompareFailed, false, true, true},
	} {
		r := newRigAtHighestLevel(t, 1)
		a := r.applyOne(t, epoch, &Decide{
			Session: session(1), Verdict: c.verdict, OpsFail: c.opsFail, OtherwiseFails: c.otherwiseFails, Participants: []TxnNumber{stepNumber(9, 1)},
			Parts: []TxnPart{{Ops: []Op{put("a", "1")}, Otherwise: []Op{put("a", "2")}}},
		})
		isAborted := r.applyOne(t, epoch, &AskVerdict{Home: stepNumber(0, 1)}).Verdict == VerdictAborted
		isUnchanged := r.machine.Writes(0) == 0
		if a.Undone != c.isUndone || isAborted != c.isUndone || isUnchanged != c.isUndone {
			t.Errorf("%+v: got %s, aborted %v, unchanged %v", c, show(a), isAborted, isUnchanged)
		}
	}
}

// Earlier releases ignore the flag in a frame, so their entries must be applied without it.
func TestAFrameRefusesACommandThatWouldFail(t *testing.T) {
	for level, wantWrites := range map[uint32]uint64{protocol.Level8: 2, protocol.Level9: 1} {
		r := newRig(t)
		r.assignShards(t, epoch, 1)
		r.applyOne(t, epoch, &RaiseLevel{Level: level})
		before := r.machine.Writes(0)
		r.applyOne(t, epoch, plain(0, put("text", "x")))
		commands := appendFrameCommand(nil, frame.Head{}, frame.Op{Kind: frame.Incr, Key: []byte("n"), By: 1},
			frame.Op{Kind: frame.Incr, Flags: frame.MustSucceed, Key: []byte("text"), By: 1})
		r.applyOne(t, epoch, &Frame{Session: session(1), Commands: commands})
		if got := r.machine.Writes(0) - before; got != wantWrites {
			t.Errorf("at level %d there were %d writes, want %d", level, got, wantWrites)
		}
	}
}

// recordDryRuns applies writes and transactions whose operations must succeed, beside a virtual etcd.
func recordDryRuns(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 1)
	apply := func(c Command) *Answer {
		a := rec.apply(t, r, c)
		fmt.Fprintln(rec.hash, a.Undone, showFailures(a.Failures))
		rec.recordStored(t, r)
		return a
	}
	ops := func(mayHaveSpans bool) (ops []Op) {
		for len(ops) < 3 {
			o := rec.op()
			o.MustSucceed, o.ReplacesEtcd = rec.pick(3) == 0, rec.pick(8) == 0
			if !o.HasSpan() && rec.pick(4) == 0 {
				o.Key = []byte("etcd:{a}")
			}
			if mayHaveSpans || !o.HasSpan() {
				ops = append(ops, o)
			}
		}
		return ops
	}
	for range 300 {
		rec.advanceTime()
		apply(plain(0, Op{Kind: OpPut, Key: []byte("etcd:{a}"), Type: typeEtcd}))
		compares := []Compare{Exists(rec.key())}
		parts := []TxnPart{{Compares: compares, Ops: ops(false), Otherwise: ops(false)}}
		switch number := rec.nextNumber(0); rec.pick(3) {
		case 0:
			apply(&Write{Session: number, Compares: compares, Ops: ops(true), Otherwise: ops(true)})
		case 1:
			apply(&Decide{Session: number, Verdict: VerdictComparesHold, OpsFail: rec.pick(4) == 0, OtherwiseFails: rec.pick(4) == 0, Parts: parts})
		default:
			a := apply(&Prepare{Session: number, Home: stepNumber(9, 1), Parts: parts})
			apply(&Resolve{Number: TxnNumber{ID: number.ID, Seq: number.Seq}, Verdict: max(a.Verdict, VerdictAborted)})
		}
	}
}

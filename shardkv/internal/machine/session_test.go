package machine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

var alice = SessionID{Client: 0xa11ce, Birth: epoch}

func wantCode(t fataler, a *Answer, code Code) {
	t.Helper()
	if a.Refused != code {
		t.Fatalf("got %v %q, want %v", a.Refused, a.Message, code)
	}
}

// wantNumber checks that an answer has a single result with the given Number, and whether it is the replay of a recorded
// answer.
func wantNumber(t *testing.T, a *Answer, number int64, replayed bool) {
	t.Helper()
	wantCode(t, a, CodeOK)
	if len(a.Results) != 1 || a.Results[0].Number != number || a.Replayed != replayed {
		t.Fatalf("got %s, want number %d, replayed %v", show(a), number, replayed)
	}
}

// TestARetryIsAnsweredNotApplied checks that a retry gets the recorded answer, and is not applied a second time.
func TestARetryIsAnsweredNotApplied(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	firstWrite := numbered(0, alice, 1, 1, incr("n", 5))
	wantNumber(t, r.applyOne(t, epoch, firstWrite), 5, false /* replayed */)
	wantNumber(t, r.applyOne(t, epoch, firstWrite), 5, true /* replayed */)
	r.restart(t)
	wantNumber(t, r.applyOne(t, epoch+1, firstWrite), 5, true /* replayed */)

	wantNumber(t, r.applyOne(t, epoch, numbered(0, alice, 2, 2, incr("n", 1))), 6, false /* replayed */)
	// The first write is now acknowledged, so its answer is gone.
	wantCode(t, r.applyOne(t, epoch, firstWrite), CodeInvalid)
	r.restart(t)
	wantCode(t, r.applyOne(t, epoch, firstWrite), CodeInvalid)
	wantNumber(t, r.applyOne(t, epoch, plain(0, incr("n", 0))), 6, false /* replayed */)
}

// TestALargeAnswerIsKept checks that a large answer is repeated in full.
func TestALargeAnswerIsKept(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	largeValue := strings.Repeat("v", 1<<20)
	r.applyOne(t, epoch, plain(0, put("k", largeValue)))
	swap := numbered(0, alice, 1, 1, Op{Kind: OpPut, Key: []byte("k"), Value: []byte("new"), ReturnPrevious: true})
	for i := range 3 {
		a := r.applyOne(t, epoch, swap)
		wantCode(t, a, CodeOK)
		if string(a.Results[0].Value) != largeValue || a.Replayed != (i > 0) {
			t.Fatalf("attempt %d returned %d bytes with Replayed %v, want the large value, replayed only for a retry", i, len(a.Results[0].Value), a.Replayed)
		}
		r.restart(t)
	}
}

func TestAnEndedSessionNeverWrites(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	w := numbered(0, alice, 1, 1, incr("n", 1))
	wantNumber(t, r.applyOne(t, epoch, w), 1, false /* replayed */)
	endTime := epoch + sessionLifetime.Milliseconds()
	wantNumber(t, r.applyOne(t, endTime-1, w), 1, true /* replayed */)
	wantCode(t, r.applyOne(t, endTime, w), CodeSessionExpired)
	if s := r.machine.shards[0].sessions; len(s.byID) != 0 || len(s.ends) != 0 || r.machine.sessionTotals != (tally{}) {
		t.Fatalf("%d sessions are still kept, and the totals are %+v; want none", len(s.byID), r.machine.sessionTotals)
	}
	// The session stays refused, even if the clock goes back.
	for stamp := endTime; stamp < endTime+3; stamp++ {
		wantCode(t, r.applyOne(t, stamp-1000, w), CodeSessionExpired)
		wantCode(t, r.applyOne(t, stamp, numbered(0, alice, 2, 1, incr("n", 1))), CodeSessionExpired)
		r.restart(t)
	}
	if a := r.applyOne(t, endTime, &Outcome{Shard: 0, ID: alice, Seq: 2}); a.Outcome != OutcomeExpired {
		t.Fatalf("the outcome is %v, want expired", a.Outcome)
	}
	wantNumber(t, r.applyOne(t, endTime, plain(0, incr("n", 0))), 1, false /* replayed */)
}

func TestASessionFromTheFutureIsRefused(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	atLimit, pastLimit := alice, alice
	atLimit.Birth, pastLimit.Birth = epoch+birthAheadMaxAtLevel1.Milliseconds(), epoch+birthAheadMaxAtLevel1.Milliseconds()+1
	wantCode(t, r.applyOne(t, epoch, numbered(0, atLimit, 1, 1, incr("n", 1))), CodeOK)
	wantCode(t, r.applyOne(t, epoch, numbered(0, pastLimit, 1, 1, incr("n", 1))), CodeSessionExpired)
}

func TestOutcomeClosesTheNumber(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	for range 2 {
		if a := r.applyOne(t, epoch, &Outcome{Shard: 0, ID: alice, Seq: 1}); a.Outcome != OutcomeNotApplied {
			t.Fatalf("the outcome of an unused number is %v, want not applied", a.Outcome)
		}
		wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 1, 1, incr("n", 1))), CodeInvalid)
		r.restart(t)
	}
	wantNumber(t, r.applyOne(t, epoch, numbered(0, alice, 2, 1, incr("n", 1))), 1, false /* replayed */)
	a := r.applyOne(t, epoch, &Outcome{Shard: 0, ID: alice, Seq: 2})
	if a.Outcome != OutcomeApplied || a.Results[0].Number != 1 {
		t.Fatalf("the outcome of an applied write is %s, want applied, with its result", show(a))
	}
}

// TestARefusalThatDependsOnTheStateIsRecorded checks that a retry cannot succeed after the client has been told that
// the write was refused.
func TestARefusalThatDependsOnTheStateIsRecorded(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)

	unmetCondition := numbered(0, alice, 1, 1, Op{Kind: OpPut, Key: []byte("k"), Value: []byte("v"), Condition: putIfPresent})
	firstAnswer := r.applyOne(t, epoch, unmetCondition)
	r.applyOne(t, epoch, plain(0, put("k", "there")))
	if retry := r.applyOne(t, epoch, unmetCondition); retry.Results[0].Status != StatusConditionFailed || firstAnswer.Results[0].Status != StatusConditionFailed {
		t.Fatalf("the first attempt got %s and the retry %s, want a failed condition for both", show(firstAnswer), show(retry))
	}

	fillLarge(t, r, 9)
	oversizedWrite := numbered(0, alice, 2, 1, append([]Op{put("mark", "x")}, getLarge(9)...)...)
	wantCode(t, r.applyOne(t, epoch, oversizedWrite), CodeInvalid)
	r.applyOne(t, epoch, plain(0, Op{Kind: OpClear}))
	wantCode(t, r.applyOne(t, epoch, oversizedWrite), CodeInvalid)
	r.restart(t)
	wantCode(t, r.applyOne(t, epoch, oversizedWrite), CodeInvalid)
	if a := r.applyOne(t, epoch, &Outcome{Shard: 0, ID: alice, Seq: 2}); a.Outcome != OutcomeNotApplied {
		t.Fatalf("the outcome of the refused write is %s, want not applied", show(a))
	}
}

// fillLarge stores n values of the largest size.
func fillLarge(t *testing.T, r *rig, n int) {
	t.Helper()
	value := strings.Repeat("x", limits.ValueBytesMax)
	for i := range n {
		wantCode(t, r.applyOne(t, epoch, plain(0, put(fmt.Sprint("large", i), value))), CodeOK)
	}
}

func repeat(o Op, n int) (ops []Op) {
	for range n {
		ops = append(ops, o)
	}
	return ops
}

func getLarge(n int) (ops []Op) {
	for i := range n {
		ops = append(ops, get(fmt.Sprint("large", i)))
	}
	return ops
}

// TestNothingHappensPastTheBounds checks that a write that may exceed the limits of one request is refused before its
// first operation, the put of "mark", takes effect.
func TestNothingHappensPastTheBounds(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	fillLarge(t, r, 9)
	appends := []Op{put("mark", "x")}
	for range 40 {
		appends = append(appends, appendTo("large0", ""))
	}
	getSet := Op{Kind: OpPut, Key: []byte("large1"), Value: []byte("small"), ReturnPrevious: true}
	for name, ops := range map[string][]Op{
		"answers":  append([]Op{put("mark", "x")}, getLarge(9)...),
		"work":     appends,
		"previous": {put("mark", "x"), getSet, appendTo("large1", strings.Repeat("y", limits.ValueBytesMax)), getSet, getSet, getSet, getSet, getSet, getSet, getSet, getSet, getSet},
		"growth":   append([]Op{put("mark", "x"), appendTo("grows", strings.Repeat("y", limits.ValueBytesMax))}, repeat(get("grows"), 9)...),
		"scans":    {put("mark", "x"), scanAll(), scanAll(), scanAll(), scanAll(), scanAll(), scanAll(), scanAll(), scanAll(), scanAll()},
	} {
		t.Run(name, func(t *testing.T) {
			digestBefore, _ := Digest(r.replica, 0)
			a := r.applyOne(t, epoch, plain(0, ops...))
			wantCode(t, a, CodeInvalid)
			if digestAfter, _ := Digest(r.replica, 0); digestAfter != digestBefore {
				t.Fatalf("a refused write has changed the digest from %+v to %+v", digestBefore, digestAfter)
			}
		})
	}
	withinLimits := append([]Op{put("mark", "x")}, getLarge(2)...)
	if a := r.applyOne(t, epoch, plain(0, withinLimits...)); a.Refused != CodeOK || len(a.Results) != 3 {
		t.Fatalf("2 values of 4 MiB were refused: %v %s", a.Refused, a.Message)
	}
}

// TestAFullTableSaysBusy checks that a full session refuses writes instead of dropping an answer. The client makes room
// by acknowledging answers.
func TestAFullTableSaysBusy(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	e := entry{stamp: epoch}
	for seq := range uint64(sessionAnswersMax) {
		e.commands = append(e.commands, EncodeCommand(numbered(0, alice, seq+1, 1, put("k", ""))))
	}
	for _, a := range r.apply(t, e) {
		wantCode(t, a, CodeOK)
	}
	nextSeq := uint64(sessionAnswersMax + 1)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, nextSeq, 1, put("k", ""))), CodeBusy)
	wantCode(t, r.applyOne(t, epoch, &Outcome{Shard: 0, ID: alice, Seq: nextSeq}), CodeBusy)
	r.restart(t)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, nextSeq, 1, put("k", ""))), CodeBusy)
	for seq := range uint64(sessionAnswersMax) {
		if seq%1000 == 0 {
			if a := r.applyOne(t, epoch, numbered(0, alice, seq+1, 1, put("k", ""))); !a.Replayed {
				t.Fatalf("write %d was forgotten: %s", seq+1, show(a))
			}
		}
	}
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, nextSeq, 2, put("k", ""))), CodeOK)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, nextSeq+1, 2, put("k", ""))), CodeBusy)
	bob := SessionID{Client: 0xb0b, Birth: epoch}
	wantCode(t, r.applyOne(t, epoch, numbered(0, bob, 1, 1, put("k", ""))), CodeOK)
}

// TestTheLowestNumberFindsRoom checks that a session that is full of answers to later writes still accepts its lowest
// number. The client cannot acknowledge the later answers before it has that one.
func TestTheLowestNumberFindsRoom(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	e := entry{stamp: epoch}
	for i := range uint64(sessionAnswersMax) {
		e.commands = append(e.commands, EncodeCommand(numbered(0, alice, i+2, 1, put("k", ""))))
	}
	r.apply(t, e)
	nextSeq := uint64(sessionAnswersMax + 2)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, nextSeq, 1, put("k", ""))), CodeBusy)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 1, 1, put("k", ""))), CodeOK)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, nextSeq, nextSeq, put("k", ""))), CodeOK)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, nextSeq+1, nextSeq, put("k", ""))), CodeOK)
}

// TestAnOutcomeQueryAcknowledgesAnswers checks that a client with nothing more to write can acknowledge answers by
// asking for the outcome of an unused number. Retries of the acknowledged writes are still refused.
func TestAnOutcomeQueryAcknowledgesAnswers(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	largePut := put("k", strings.Repeat("x", 100_000))
	largePut.ReturnPrevious = true
	for seq := range uint64(3) {
		wantCode(t, r.applyOne(t, epoch, numbered(0, alice, seq+1, 1, largePut)), CodeOK)
	}
	if r.machine.sessionTotals.bytes < 200_000 {
		t.Fatalf("the answers take %d bytes, want at least 200000", r.machine.sessionTotals.bytes)
	}
	if a := r.applyOne(t, epoch, &Outcome{Shard: 0, ID: alice, Seq: 4, Lowest: 4}); a.Outcome != OutcomeNotApplied {
		t.Errorf("the query got %s, want not applied", show(a))
	}
	for range 2 {
		if r.machine.sessionTotals.bytes > 1000 || r.machine.sessionTotals.answers != 1 {
			t.Errorf("%d answers take %d bytes, want one small answer", r.machine.sessionTotals.answers, r.machine.sessionTotals.bytes)
		}
		wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 3, 1, largePut)), CodeInvalid)
		r.restart(t)
	}
}

// TestARefusalOverALargeValue checks that a failed condition does not record the key's large value. A retry returns the
// current value if the condition still fails, and never writes.
func TestARefusalOverALargeValue(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	firstValue, secondValue := strings.Repeat("1", 10_000), strings.Repeat("2", 10_000)
	r.applyOne(t, epoch, plain(0, put("k", firstValue)))
	swap := put("k", "new")
	swap.Condition, swap.Expected = putIfValue, []byte("expected")
	wantConditionFailed := func(value string, replayed bool) {
		t.Helper()
		a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, swap))
		if a.Refused != CodeOK || a.Replayed != replayed || a.Results[0].Status != StatusConditionFailed || string(a.Results[0].Value) != value {
			t.Fatalf("the swap got %.200s, want a failed condition with the current value", show(a))
		}
	}
	wantConditionFailed(firstValue, false /* replayed */)
	if r.machine.sessionTotals.bytes > 200 {
		t.Errorf("the answer takes %d bytes, want it recorded without the value", r.machine.sessionTotals.bytes)
	}
	wantConditionFailed(firstValue, true /* replayed */)
	r.applyOne(t, epoch, plain(0, put("k", secondValue)))
	wantConditionFailed(secondValue, true /* replayed */)
	r.restart(t)
	wantConditionFailed(secondValue, true /* replayed */)
	r.applyOne(t, epoch, plain(0, put("k", "expected")))
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 1, 1, swap)), CodeSessionExpired)
	if a := r.applyOne(t, epoch, plain(0, get("k"))); string(a.Results[0].Value) != "expected" {
		t.Errorf("a refused write has written %q", a.Results[0].Value)
	}
}

// TestAReplayedAnswerHasTheValuesFromBeforeTheTransaction checks that a replayed answer has the values from before the
// transaction's own writes, however large they are.
func TestAReplayedAnswerHasTheValuesFromBeforeTheTransaction(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	oldValue, newValue := strings.Repeat("1", 10_000), strings.Repeat("2", 10_000)
	r.applyOne(t, epoch, plain(0, put("k", oldValue)))
	swap := put("k", "new")
	swap.Condition, swap.Expected = putIfValue, []byte("expected")
	for _, replayed := range []bool{false, true} {
		a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, swap, put("k", newValue)))
		if a.Replayed != replayed || len(a.Results) != 2 || string(a.Results[0].Value) != oldValue {
			t.Fatalf("the transaction got %.200s, want the old value in its first result", show(a))
		}
	}
}

// TestARetryAfterASnapshotIsAnswered checks that a snapshot includes recorded answers.
func TestARetryAfterASnapshotIsAnswered(t *testing.T) {
	source, target := newRig(t), newRig(t)
	source.assignShards(t, epoch, 1)
	write := numbered(0, alice, 1, 1, incr("n", 5))
	wantNumber(t, source.applyOne(t, epoch, write), 5, false /* replayed */)
	source.copyTo(t, target)
	wantNumber(t, target.applyOne(t, epoch, write), 5, true /* replayed */)
	wantNumber(t, target.applyOne(t, epoch, plain(0, incr("n", 0))), 5, false /* replayed */)
}

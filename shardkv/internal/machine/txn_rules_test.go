package machine

import (
	"bytes"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Each test in this file checks a rule without which the protocol would lose or duplicate a write.

func wantVerdict(t *testing.T, a *Answer, v Verdict) {
	t.Helper()
	if a.Refused != CodeOK || a.Verdict != v {
		t.Fatalf("got %v %q with verdict %d, want %d", a.Refused, a.Message, a.Verdict, v)
	}
}

// newDecide returns a Decide with one participant. The step's sequence number is recorded in the last part's shard.
func newDecide(seq uint64, parts ...TxnPart) *Decide {
	return &Decide{Shard: parts[len(parts)-1].Shard, Session: session(seq), Verdict: VerdictComparesHold, Participants: []TxnNumber{stepNumber(8, 1)}, Parts: parts}
}

func (r *rig) wantValue(t *testing.T, shard shardmap.ShardID, key, value string) {
	t.Helper()
	if a := r.applyOne(t, epoch, plain(shard, get(key))); a.Refused != CodeOK || string(a.Results[0].Value) != value {
		t.Fatalf("%s is %s, want %q", key, show(a), value)
	}
}

// TestTheHomeRemembersWhatItDecided asks for a verdict after the decision was forgotten. The home must still find it in
// the recorded answer.
func TestTheHomeRemembersWhatItDecided(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	home := stepNumber(0, 1)
	r.applyOne(t, epoch, newDecide(1, part(0, put("a", "1"))))
	wantVerdict(t, r.applyOne(t, epoch, &AskVerdict{Home: home}), VerdictComparesHold)
	r.applyOne(t, epoch, &Forget{Homes: []TxnNumber{home}})
	r.restart(t)
	wantVerdict(t, r.applyOne(t, epoch, &AskVerdict{Home: home}), VerdictComparesHold)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 2 /* seq */, 2 /* lowest */, get("a"))), CodeOK) // This write acknowledges the answer.
	// Only a delayed request can see this verdict, because all participants have already resolved.
	wantVerdict(t, r.applyOne(t, epoch, &AskVerdict{Home: home}), VerdictAborted)
}

// TestADecisionOutlivesItsAnswer lets the client acknowledge the answer before the participants know the verdict. The
// home must still have the decision.
func TestADecisionOutlivesItsAnswer(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	d := newDecide(1, part(0, put("a", "1")))
	d.Verdict = VerdictCompareFailed
	r.applyOne(t, epoch, d)
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 2, 2, get("a"))), CodeOK)
	r.applyOne(t, epoch+2*hour, &EndSessions{Cutoff: epoch + 2*hour})
	r.restart(t)
	wantVerdict(t, r.applyOne(t, epoch, &AskVerdict{Home: stepNumber(0, 1)}), VerdictCompareFailed)
}

// TestAnAbortedNumberStaysClosed asks for the verdict before the Decide arrives. The Decide must then never take
// effect.
func TestAnAbortedNumberStaysClosed(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	home := stepNumber(0, 3)
	for range 2 {
		wantVerdict(t, r.applyOne(t, epoch, &AskVerdict{Home: home}), VerdictAborted)
	}
	r.applyOne(t, epoch, &Forget{Homes: []TxnNumber{home}})
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 4 /* seq */, 1 /* lowest */, put("b", "1"))), CodeOK)
	r.restart(t)
	wantVerdict(t, r.applyOne(t, epoch, newDecide(3, part(0, put("a", "1")))), VerdictAborted)
	r.wantValue(t, 0, "a", "")
}

// TestAReleaseOvertakesItsPrepare applies an abort before its Prepare. The Prepare must then lock nothing.
func TestAReleaseOvertakesItsPrepare(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	wantVerdict(t, r.applyOne(t, epoch, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictAborted}), VerdictAborted)
	r.restart(t)
	wantVerdict(t, r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, put("a", "1")))), VerdictAborted)
	r.wantValue(t, 0, "a", "")
}

// TestALateResolveDoesNothing repeats a Resolve after the client has acknowledged the number.
func TestALateResolveDoesNothing(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, incr("n", 1))))
	// The client acknowledges the number once the home has responded.
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 2, 2, put("b", "1"))), CodeOK)
	resolve := &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold}
	wantVerdict(t, r.applyOne(t, epoch, resolve), VerdictComparesHold)
	wantVerdict(t, r.applyOne(t, epoch, resolve), VerdictNone)
	if a := r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, incr("n", 1)))); a.Refused != CodeInvalid {
		t.Fatalf("the repeated Prepare got %s, want INVALID", show(a))
	}
	r.wantValue(t, 0, "n", "1")
}

// TestAShardIsDrainedBeforeItLeaves checks that a shard is handed off only after its last lock is released.
func TestAShardIsDrainedBeforeItLeaves(t *testing.T) {
	x := startMove(t, epoch, &RaiseLevel{Level: 2})
	x.target.raiseToHighestLevel(t, epoch)
	x.source.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, put("a", "1"))))
	wantCode(t, x.applyStep(x.source, t, MoveHandOff, nil), CodeBusy)
	x.source.restart(t)
	wantCode(t, x.applyStep(x.source, t, MoveHandOff, nil), CodeBusy)
	wantVerdict(t, x.source.applyOne(t, epoch, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold}), VerdictComparesHold)
	x.handOver(t, 1<<20)
	x.target.wantValue(t, 0, "a", "1")
	x.finish(t)
}

// TestDecisionsMoveWithTheirShard moves a home shard whose participants do not know the decision yet. The target must
// take over sending the decision. The source must stop, unless it takes the shard back.
func TestDecisionsMoveWithTheirShard(t *testing.T) {
	home := stepNumber(0, 1)
	x := startMove(t, epoch, &RaiseLevel{Level: 2}, newDecide(1, part(0, put("a", "1"))), numbered(0, alice, 2, 2, get("a")))
	x.target.raiseToHighestLevel(t, epoch)
	x.mustApplyStep(x.source, t, MoveHandOff, nil)
	if decisions := x.source.machine.allTxns().Decided; len(decisions) != 0 {
		t.Errorf("the source still sends the decisions %+v", decisions)
	}
	wantCode(t, x.source.applyOne(t, epoch, &AskVerdict{Home: home}), CodeMoved)
	for !x.copyPage(t, 1<<20) {
	}
	x.mustApplyStep(x.target, t, MoveActivate, x.handOffState(t))
	if decisions := x.target.machine.allTxns().Decided; len(decisions) != 1 || decisions[0].Participants[0] != stepNumber(8, 1) {
		t.Errorf("the target sends the decisions %+v, want the one that has moved", decisions)
	}
	x.target.restart(t)
	wantVerdict(t, x.target.applyOne(t, epoch, &AskVerdict{Home: home}), VerdictComparesHold)
	x.finish(t)
	if sourceTxns := x.source.machine.txns; len(sourceTxns.decisions) != 0 || sourceTxns.decisionBytes != 0 {
		t.Errorf("the source keeps %+v", sourceTxns.decisions)
	}

	x = startMove(t, epoch, &RaiseLevel{Level: 2}, newDecide(1, part(0, put("a", "1"))), numbered(0, alice, 2, 2, get("a")))
	x.mustApplyStep(x.source, t, MoveHandOff, nil)
	x.mustApplyStep(x.target, t, MoveRefuse, nil)
	x.mustApplyStep(x.source, t, MoveTakeBack, nil)
	if decisions := x.source.machine.allTxns().Decided; len(decisions) != 1 {
		t.Errorf("after MoveTakeBack the source sends the decisions %+v, want one", decisions)
	}
	wantVerdict(t, x.source.applyOne(t, epoch, &AskVerdict{Home: home}), VerdictComparesHold)
}

// TestLockedKeysDoNotExpire lets keys reach their expiry while they are locked. The operations must run as of the time
// of Prepare, and the keys expire afterwards.
func TestLockedKeysDoNotExpire(t *testing.T) {
	for _, withRestart := range []bool{false, true} {
		r := newRigAtHighestLevel(t, 1)
		r.applyOne(t, epoch, plain(0, putWithTTL("a", 500), putWithTTL("b", 500), putWithTTL("gone", 5)))
		r.applyOne(t, epoch+10, newPrepare(1, stepNumber(9, 1), part(0, appendTo("a", "w"), get("gone"), putWithTTL("c", 300), get("b"))))
		r.applyOne(t, epoch+60_000, TimeOnly{})
		if withRestart {
			r.restart(t)
		}
		a := r.applyOne(t, epoch+60_000, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold})
		if len(a.Results) != 4 || a.Results[0].Number != 2 || a.Results[1].Status != StatusAbsent || a.Results[2].Expires != epoch+310 || string(a.Results[3].Value) != "v" {
			t.Fatalf("Resolve got %s, want the results as of the time of Prepare", show(a))
		}
		r.applyOne(t, epoch+60_000, TimeOnly{})
		r.view(t, func(view *statestore.View) error {
			size, err := Measure(view, 0, r.machine.shards[0].Incarnation)
			if size.Records != 0 {
				t.Errorf("%d keys are left for ever", size.Records)
			}
			return err
		})
		r.expireAll(t, epoch+2*hour)
	}
}

// TestAParticipantForgetsAnswers runs more transactions than a session may have answers. The client acknowledges each
// of them, and sends no other writes to the shard.
func TestAParticipantForgetsAnswers(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	for seq := uint64(1); seq < sessionAnswersMax+10; seq++ {
		p := newPrepare(seq, stepNumber(9, seq), part(0, put("a", "1")))
		p.Session.Lowest = seq
		for _, a := range r.apply(t, newEntry(epoch, p, &Resolve{Number: stepNumber(0, seq), Verdict: VerdictComparesHold})) {
			wantVerdict(t, a, VerdictComparesHold)
		}
	}
	if n := r.machine.sessionTotals.answers; n != 1 {
		t.Errorf("%d answers are kept, want 1", n)
	}
}

// TestAFullSessionReleasesLocks asks for the verdict of a number whose session is full. The client is gone, and the
// lock in the other group must not stay until the session ends.
func TestAFullSessionReleasesLocks(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	var commands []Command
	for seq := uint64(2); seq < sessionAnswersMax+2; seq++ {
		commands = append(commands, numbered(0, alice, seq, 1, get("a")))
	}
	r.apply(t, newEntry(epoch, commands...))
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 1<<20, 1, get("a"))), CodeBusy)
	wantVerdict(t, r.applyOne(t, epoch, &AskVerdict{Home: stepNumber(0, 1<<20)}), VerdictAborted)
	commands = nil
	for seq := range uint64(sessionAnswersMax + 10) {
		commands = append(commands, &AskVerdict{Home: stepNumber(0, 1<<21+seq)})
	}
	answers := r.apply(t, newEntry(epoch, commands...))
	// Closed numbers have a limit too.
	wantCode(t, answers[len(commands)-1], CodeBusy)
}

// TestLimitsOfTransactions checks that invalid or oversized steps are refused before they lock anything.
func TestLimitsOfTransactions(t *testing.T) {
	defer largestring.SmallPages(limits.ValueBytesMax, 8<<10)()
	r := newRigAtHighestLevel(t, 2)
	largeValue := string(bytes.Repeat([]byte("v"), limits.ValueBytesMax))
	r.applyOne(t, epoch, plain(0, put("a", largeValue)))
	var gets []Op
	var compares []Compare
	for range 100 {
		gets = append(gets, get("a"))
		compares = append(compares, Compare{Target: compareExists, Key: []byte("a")})
	}
	seq := uint64(0)
	for name, parts := range map[string][]TxnPart{
		"results":   {part(0, gets...), part(1, get("b"))},
		"otherwise": {{Shard: 0, Ops: []Op{get("b")}, Otherwise: gets}, part(1, get("b"))},
		"compares":  {{Shard: 0, Compares: compares}, part(1, get("b"))},
		"scan":      {part(0, scanAll()), part(1, get("b"))},
		"clear":     {part(0, Op{Kind: OpClear}), part(1, get("b"))},
		"no keys":   {part(0), part(1, get("b"))},
		"order":     {part(1, get("b")), part(0, get("a"))},
		"twice":     {part(1, get("b")), part(1, get("b"))},
	} {
		seq++
		if a := r.applyOne(t, epoch, newPrepare(seq, stepNumber(9, seq), parts...)); a.Refused != CodeInvalid || a.Verdict != VerdictNone {
			t.Errorf("%s: Prepare got %s, want INVALID", name, show(a))
		}
		if name == "otherwise" {
			parts[0].Ops = gets
			parts[0].Otherwise = nil
		}
		for range 2 {
			if a := r.applyOne(t, epoch, newDecide(100+seq, parts...)); a.Refused != CodeInvalid {
				t.Errorf("%s: Decide got %s, want INVALID", name, show(a))
			}
		}
	}
	if r.machine.shards[0].Locked() || len(r.machine.txns.decisions) != 0 {
		t.Error("something is locked or decided")
	}
}

// TestAGroupIsFullOfTransactions checks that a group at its limit of intents refuses new ones, but still decides
// transactions.
func TestAGroupIsFullOfTransactions(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, put("a", ""))))
	r.machine.txns.intentBytes += r.machine.intentBytesMax()
	wantCode(t, r.applyOne(t, epoch, newPrepare(2, stepNumber(9, 2), part(0, put("b", "")))), CodeBusy)
	wantVerdict(t, r.applyOne(t, epoch, newDecide(3, part(0, put("b", "")))), VerdictComparesHold)
	r.machine.txns.decisionBytes += decisionBytesMax
	wantCode(t, r.applyOne(t, epoch, newDecide(4, part(0, put("b", "")))), CodeBusy)
	withoutParticipants := newDecide(4, part(0, put("b", "")))
	withoutParticipants.Participants = nil
	wantVerdict(t, r.applyOne(t, epoch, withoutParticipants), VerdictComparesHold)
}

// TestANumberIsClosedWithoutRoom fills a group with sessions that hold locks. The group has no room for another
// session, but must still be able to abort the transactions that the locks wait for.
func TestANumberIsClosedWithoutRoom(t *testing.T) {
	r, otherSession := newRigAtHighestLevel(t, 6), SessionID{Client: 2, Birth: epoch}
	r.machine.Limits.Sessions = 1
	r.applyOne(t, epoch, newPrepare(1, TxnNumber{Shard: 9, ID: otherSession, Seq: 1}, part(0, put("a", ""))))
	home := TxnNumber{Shard: 5, ID: otherSession, Seq: 7}
	if a := r.applyOne(t, epoch, &AskVerdict{Home: home}); a.Refused != CodeOK || a.Verdict != VerdictAborted {
		t.Fatalf("AskVerdict got %+v, want VerdictAborted", a)
	}
	r.machine.Limits.Sessions = 0
	lateDecide := &Decide{Shard: 5, Session: Session{ID: otherSession, Seq: 7, Lowest: 1}, Verdict: VerdictComparesHold, Parts: []TxnPart{part(5, put("b", ""))}}
	if a := r.applyOne(t, epoch, lateDecide); a.Refused != CodeSessionExpired {
		t.Fatalf("a late Decide got %+v, want SESSION_EXPIRED", a)
	}
}

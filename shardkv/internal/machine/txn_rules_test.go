package machine

import (
	"bytes"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Each test here is a rule without which the protocol loses or doubles a write.

func wantVerdict(t *testing.T, a *Answer, v Verdict) {
	t.Helper()
	if a.Refused != CodeOK || a.Verdict != v {
		t.Fatalf("answered %v %q with verdict %d, want %d", a.Refused, a.Message, a.Verdict, v)
	}
}

// decideIn is a Decide in shards of one group, led by the last one, with one participant.
func decideIn(seq uint64, parts ...TxnPart) *Decide {
	return &Decide{Shard: parts[len(parts)-1].Shard, Session: session(seq), Verdict: VerdictCompared, Participants: []TxnNumber{step(8, 1)}, Parts: parts}
}

func (r *rig) wantValue(t *testing.T, shard shardmap.ShardID, key, value string) {
	t.Helper()
	if a := r.one(t, epoch, plain(shard, get(key))); a.Refused != CodeOK || string(a.Results[0].Value) != value {
		t.Fatalf("%s is %s, want %q", key, show(a), value)
	}
}

// TestTheHomeRemembersWhatItDecided asks after the decision was forgotten, and the answer is still
// there.
func TestTheHomeRemembersWhatItDecided(t *testing.T) {
	r := levelled(t, 1)
	home := step(0, 1)
	r.one(t, epoch, decideIn(1, part(0, put("a", "1"))))
	wantVerdict(t, r.one(t, epoch, &AskVerdict{Home: home}), VerdictCompared)
	r.one(t, epoch, &Forget{Homes: []TxnNumber{home}})
	r.restart(t)
	wantVerdict(t, r.one(t, epoch, &AskVerdict{Home: home}), VerdictCompared)
	wantCode(t, r.one(t, epoch, numbered(0, alice, 2, 2, get("a"))), CodeOK) // acknowledges the answer
	wantVerdict(t, r.one(t, epoch, &AskVerdict{Home: home}), VerdictAborted) // only a question that comes late can get this
}

// TestADecisionOutlivesItsAnswer has the client acknowledge the answer before the participants know.
func TestADecisionOutlivesItsAnswer(t *testing.T) {
	r := levelled(t, 1)
	d := decideIn(1, part(0, put("a", "1")))
	d.Verdict = VerdictNotCompared
	r.one(t, epoch, d)
	wantCode(t, r.one(t, epoch, numbered(0, alice, 2, 2, get("a"))), CodeOK)
	r.one(t, epoch+2*hour, &EndSessions{Over: epoch + 2*hour})
	r.restart(t)
	wantVerdict(t, r.one(t, epoch, &AskVerdict{Home: step(0, 1)}), VerdictNotCompared)
}

// TestAnAbortedNumberStaysClosed asks before the Decide arrives. It must never take effect.
func TestAnAbortedNumberStaysClosed(t *testing.T) {
	r := levelled(t, 1)
	home := step(0, 3)
	for range 2 {
		wantVerdict(t, r.one(t, epoch, &AskVerdict{Home: home}), VerdictAborted)
	}
	r.one(t, epoch, &Forget{Homes: []TxnNumber{home}})
	wantCode(t, r.one(t, epoch, numbered(0, alice, 4, 1, put("b", "1"))), CodeOK)
	r.restart(t)
	wantVerdict(t, r.one(t, epoch, decideIn(3, part(0, put("a", "1")))), VerdictAborted)
	r.wantValue(t, 0, "a", "")
}

// TestAReleaseOvertakesItsPrepare checks that the Prepare then locks nothing.
func TestAReleaseOvertakesItsPrepare(t *testing.T) {
	r := levelled(t, 1)
	wantVerdict(t, r.one(t, epoch, &Resolve{Number: step(0, 1), Verdict: VerdictAborted}), VerdictAborted)
	r.restart(t)
	wantVerdict(t, r.one(t, epoch, prepared(1, step(9, 1), part(0, put("a", "1")))), VerdictAborted)
	r.wantValue(t, 0, "a", "")
}

// TestALateResolveDoesNothing repeats a Resolve after the client has acknowledged the number.
func TestALateResolveDoesNothing(t *testing.T) {
	r := levelled(t, 1)
	r.one(t, epoch, prepared(1, step(9, 1), part(0, incr("n", 1))))
	wantCode(t, r.one(t, epoch, numbered(0, alice, 2, 2, put("b", "1"))), CodeOK) // the home has answered
	resolve := &Resolve{Number: step(0, 1), Verdict: VerdictCompared}
	wantVerdict(t, r.one(t, epoch, resolve), VerdictCompared)
	wantVerdict(t, r.one(t, epoch, resolve), VerdictNone)
	if a := r.one(t, epoch, prepared(1, step(9, 1), part(0, incr("n", 1)))); a.Refused != CodeInvalid {
		t.Fatalf("the Prepare came again, and is answered %s", show(a))
	}
	r.wantValue(t, 0, "n", "1")
}

// TestAShardIsDrainedBeforeItLeaves hands a shard off only when its last lock is gone.
func TestAShardIsDrainedBeforeItLeaves(t *testing.T) {
	x := aMove(t, epoch, &RaiseLevel{Level: 2})
	x.to.raise(t, epoch)
	x.from.one(t, epoch, prepared(1, step(9, 1), part(0, put("a", "1"))))
	wantCode(t, x.at(x.from, t, MoveHandOff, nil), CodeBusy)
	x.from.restart(t)
	wantCode(t, x.at(x.from, t, MoveHandOff, nil), CodeBusy)
	wantVerdict(t, x.from.one(t, epoch, &Resolve{Number: step(0, 1), Verdict: VerdictCompared}), VerdictCompared)
	x.handOver(t, 1<<20)
	x.to.wantValue(t, 0, "a", "1")
	x.finish(t)
}

// TestDecisionsMoveWithTheirShard moves a home whose participants do not know the decision yet. The
// target has to send it to them, and the source has to stop, unless it takes the shard back.
func TestDecisionsMoveWithTheirShard(t *testing.T) {
	home := step(0, 1)
	x := aMove(t, epoch, &RaiseLevel{Level: 2}, decideIn(1, part(0, put("a", "1"))), numbered(0, alice, 2, 2, get("a")))
	x.to.raise(t, epoch)
	x.must(x.from, t, MoveHandOff, nil)
	if told := x.from.machine.allTxns().Decided; len(told) != 0 {
		t.Errorf("the source still tells %+v", told)
	}
	wantCode(t, x.from.one(t, epoch, &AskVerdict{Home: home}), CodeMoved)
	for !x.pull(t, 1<<20) {
	}
	x.must(x.to, t, MoveActivate, x.handed(t))
	if told := x.to.machine.allTxns().Decided; len(told) != 1 || told[0].Participants[0] != step(8, 1) {
		t.Errorf("the target tells %+v", told)
	}
	x.to.restart(t)
	wantVerdict(t, x.to.one(t, epoch, &AskVerdict{Home: home}), VerdictCompared)
	x.finish(t)
	if left := x.from.machine.txns; len(left.decisions) != 0 || left.decisionBytes != 0 {
		t.Errorf("the source keeps %+v", left.decisions)
	}

	x = aMove(t, epoch, &RaiseLevel{Level: 2}, decideIn(1, part(0, put("a", "1"))), numbered(0, alice, 2, 2, get("a")))
	x.must(x.from, t, MoveHandOff, nil)
	x.must(x.to, t, MoveRefuse, nil)
	x.must(x.from, t, MoveTakeBack, nil)
	if told := x.from.machine.allTxns().Decided; len(told) != 1 {
		t.Errorf("taken back, the source tells %+v", told)
	}
	wantVerdict(t, x.from.one(t, epoch, &AskVerdict{Home: home}), VerdictCompared)
}

// TestLockedKeysDoNotExpire has keys expire while they are locked. The operations run as of Prepare,
// and then the keys go.
func TestLockedKeysDoNotExpire(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		r := levelled(t, 1)
		r.one(t, epoch, plain(0, putFor("a", 500), putFor("b", 500), putFor("gone", 5)))
		r.one(t, epoch+10, prepared(1, step(9, 1), part(0, appendTo("a", "w"), get("gone"), putFor("c", 300), get("b"))))
		r.one(t, epoch+60_000, TimeOnly{})
		if restarts {
			r.restart(t)
		}
		a := r.one(t, epoch+60_000, &Resolve{Number: step(0, 1), Verdict: VerdictCompared})
		if len(a.Results) != 4 || a.Results[0].Number != 2 || a.Results[1].Status != StatusAbsent || a.Results[2].Expires != epoch+310 || string(a.Results[3].Value) != "v" {
			t.Fatalf("resolved as %s", show(a))
		}
		r.one(t, epoch+60_000, TimeOnly{})
		r.view(t, func(view *statestore.View) error {
			size, err := Measure(view, 0, r.machine.shards[0].Incarnation)
			if size.Records != 0 {
				t.Errorf("%d keys are left for ever", size.Records)
			}
			return err
		})
		r.endsAll(t, epoch+2*hour)
	}
}

// TestAParticipantForgetsAnswers runs more transactions than a session may have answers. The client
// acknowledges each, and never writes to the shard otherwise.
func TestAParticipantForgetsAnswers(t *testing.T) {
	r := levelled(t, 1)
	for seq := uint64(1); seq < sessionAnswersMax+10; seq++ {
		p := prepared(seq, step(9, seq), part(0, put("a", "1")))
		p.Session.Lowest = seq
		for _, a := range r.apply(t, newEntry(epoch, p, &Resolve{Number: step(0, seq), Verdict: VerdictCompared})) {
			wantVerdict(t, a, VerdictCompared)
		}
	}
	if n := r.machine.kept.answers; n != 1 {
		t.Errorf("%d answers are kept", n)
	}
}

// TestAFullSessionReleasesLocks asks about a number of a session that may have no more answers. Its
// client is gone, and the lock in another group must not stay until the session ends.
func TestAFullSessionReleasesLocks(t *testing.T) {
	r := levelled(t, 1)
	var all []Command
	for seq := uint64(2); seq < sessionAnswersMax+2; seq++ {
		all = append(all, numbered(0, alice, seq, 1, get("a")))
	}
	r.apply(t, newEntry(epoch, all...))
	wantCode(t, r.one(t, epoch, numbered(0, alice, 1<<20, 1, get("a"))), CodeBusy)
	wantVerdict(t, r.one(t, epoch, &AskVerdict{Home: step(0, 1<<20)}), VerdictAborted)
	all = nil
	for seq := range uint64(sessionAnswersMax + 10) {
		all = append(all, &AskVerdict{Home: step(0, 1<<21+seq)})
	}
	answers := r.apply(t, newEntry(epoch, all...))
	wantCode(t, answers[len(all)-1], CodeBusy) // this has a limit, too
}

// TestLimitsOfTransactions refuses steps that would do too much, before they lock anything.
func TestLimitsOfTransactions(t *testing.T) {
	defer largestring.SmallPages(limits.ValueBytesMax, 8<<10)()
	r := levelled(t, 2)
	large := string(bytes.Repeat([]byte("v"), limits.ValueBytesMax))
	r.one(t, epoch, plain(0, put("a", large)))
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
		if a := r.one(t, epoch, prepared(seq, step(9, seq), parts...)); a.Refused != CodeInvalid || a.Verdict != VerdictNone {
			t.Errorf("%s: Prepare is answered %s", name, show(a))
		}
		if name == "otherwise" {
			parts[0].Ops, parts[0].Otherwise = gets, nil
		}
		for range 2 {
			if a := r.one(t, epoch, decideIn(100+seq, parts...)); a.Refused != CodeInvalid {
				t.Errorf("%s: Decide is answered %s", name, show(a))
			}
		}
	}
	if r.machine.shards[0].Locked() || len(r.machine.txns.decisions) != 0 {
		t.Error("something is locked or decided")
	}
}

// TestAGroupIsFullOfTransactions checks that a group which waits for others takes no new intents, but
// still decides.
func TestAGroupIsFullOfTransactions(t *testing.T) {
	r := levelled(t, 1)
	r.one(t, epoch, prepared(1, step(9, 1), part(0, put("a", ""))))
	r.machine.txns.intentBytes += r.machine.intentBytesMax()
	wantCode(t, r.one(t, epoch, prepared(2, step(9, 2), part(0, put("b", "")))), CodeBusy)
	wantVerdict(t, r.one(t, epoch, decideIn(3, part(0, put("b", "")))), VerdictCompared)
	r.machine.txns.decisionBytes += decisionBytesMax
	wantCode(t, r.one(t, epoch, decideIn(4, part(0, put("b", "")))), CodeBusy)
	alone := decideIn(4, part(0, put("b", "")))
	alone.Participants = nil
	wantVerdict(t, r.one(t, epoch, alone), VerdictCompared)
}

// TestANumberIsClosedWithoutRoom: a group whose sessions all hold locks has no room for another, but
// must still abort the transactions that they wait for.
func TestANumberIsClosedWithoutRoom(t *testing.T) {
	r, other := levelled(t, 6), SessionID{Client: 2, Birth: epoch}
	r.machine.Limits.Sessions = 1
	r.one(t, epoch, prepared(1, TxnNumber{Shard: 9, ID: other, Seq: 1}, part(0, put("a", ""))))
	home := TxnNumber{Shard: 5, ID: other, Seq: 7}
	if a := r.one(t, epoch, &AskVerdict{Home: home}); a.Refused != CodeOK || a.Verdict != VerdictAborted {
		t.Fatalf("the answer is %+v", a)
	}
	r.machine.Limits.Sessions = 0
	late := &Decide{Shard: 5, Session: Session{ID: other, Seq: 7, Lowest: 1}, Verdict: VerdictCompared, Parts: []TxnPart{part(5, put("b", ""))}}
	if a := r.one(t, epoch, late); a.Refused != CodeSessionExpired {
		t.Fatalf("a late Decide: %+v", a)
	}
}

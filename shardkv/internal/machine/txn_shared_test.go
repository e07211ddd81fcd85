package machine

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// sharedSteps returns the first two steps of a shared transaction with one participant, in shard 0.
func sharedSteps(participant, home Session, ops ...Op) (*Prepare, *Decide) {
	prepare := &Prepare{Session: participant, Home: TxnNumber{ID: home.ID, Seq: home.Seq}, Parts: []TxnPart{{Ops: ops}}, IsShared: true}
	return prepare, &Decide{Session: home, Verdict: VerdictComparesHold, Parts: []TxnPart{{}},
		Participants: []TxnNumber{{ID: participant.ID, Seq: participant.Seq}}, Groups: []raft.GroupID{2}}
}

// resolveOf returns what the home sends for a transaction that it has decided.
func resolveOf(home *rig, prepare *Prepare) *Resolve {
	d := home.machine.txns.decisions[prepare.Home]
	return &Resolve{Number: d.Participants[0], Verdict: d.Verdict, HasTurn: true, After: d.Turns[0].After}
}

// recordShared is the history of shared transactions that overlap, and of a move of their home.
func recordShared(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 1)
	apply := func(c Command) *Answer {
		a := rec.apply(t, r, c)
		rec.recordStored(t, r)
		return a
	}
	id := SessionID{Client: 5, Birth: rec.time}
	for round := range uint64(60) {
		var prepares []*Prepare
		var decides []*Decide
		for i := range uint64(4) {
			rec.advanceTime()
			seq := 1 + 8*round + 2*i
			ops := slices.DeleteFunc(append(rec.ops(), rec.ops()...), func(o Op) bool { return !o.MayShare() && rec.pick(20) > 0 })
			prepare, decide := sharedSteps(Session{ID: id, Seq: seq, Lowest: 1 + 8*round}, Session{ID: id, Seq: seq + 1, Lowest: 1 + 8*round}, ops...)
			if apply(prepare).Verdict == VerdictComparesHold {
				prepares, decides = slices.Insert(prepares, 0, prepare), slices.Insert(decides, 0, decide)
			}
		}
		apply(plain(0, rec.op()))
		for _, decide := range decides {
			apply(decide)
		}
		for _, prepare := range prepares {
			apply(resolveOf(r, prepares[len(prepares)-1]))
			apply(resolveOf(r, prepare))
		}
		for _, prepare := range prepares[:max(len(prepares)-rec.pick(2), 0)] {
			apply(&Forget{Homes: []TxnNumber{prepare.Home}})
		}
	}
	target := rec.newGroup(t, 0)
	rec.beginMove(t, r, target, 1).handOver(t, 1<<20)
	rec.recordStored(t, r, target)
}

// sharer numbers the shared transactions of a test.
type sharer struct {
	*rig
	t   *testing.T
	seq uint64
}

func (s *sharer) number() Session {
	s.seq++
	return Session{ID: SessionID{Client: 7, Birth: epoch}, Seq: s.seq, Lowest: 1}
}

func (s *sharer) steps(ops ...Op) (*Prepare, *Decide) {
	return sharedSteps(s.number(), s.number(), ops...)
}

func (s *sharer) applyAll(stamp int64, commands ...Command) {
	s.t.Helper()
	for _, c := range commands {
		if a := s.applyOne(s.t, stamp, c); a.Refused != CodeOK {
			s.t.Fatalf("%+v is refused: %s", c, a.Message)
		}
	}
}

func TestSharedTransactionsRunInTheOrderOfTheirDecisions(t *testing.T) {
	s := &sharer{rig: newRigAtLevel(t, protocol.Level9), t: t}
	prepareA, decideA := s.steps(appendTo("k", "a"))
	prepareB, decideB := s.steps(appendTo("k", "b"))
	prepareC, decideC := s.steps(appendTo("k", "c"))
	s.applyAll(epoch, prepareA, prepareB, prepareC, decideC, decideA)
	s.restart(t)
	s.applyAll(epoch, decideB)

	withoutTurn := resolveOf(s.rig, prepareC)
	withoutTurn.HasTurn = false
	for _, early := range []Command{resolveOf(s.rig, prepareA), resolveOf(s.rig, prepareB), withoutTurn} {
		s.wantAnswer(t, early, CodeBusy, "has to be resolved first")
	}
	for _, prepare := range []*Prepare{prepareC, prepareA, prepareB} {
		s.wantAnswer(t, plain(0, put("k", "")), CodeBusy, "locked")
		s.applyAll(epoch, resolveOf(s.rig, prepare))
	}
	if got := s.storedValue(t, "k"); got != "cab" || s.machine.shards[0].Locked() {
		t.Errorf("the value is %q, want cab. The key is locked: %t", got, s.machine.shards[0].Locked())
	}
}

func TestMarksAndLocksExcludeEachOther(t *testing.T) {
	s := &sharer{rig: newRigAtLevel(t, protocol.Level9), t: t}
	lock := func(p TxnPart) *Prepare {
		return &Prepare{Session: s.number(), Home: stepNumber(9, 1), Parts: []TxnPart{p}}
	}
	mark := func(ops ...Op) *Prepare { prepare, _ := s.steps(ops...); return prepare }
	s.applyAll(epoch, mark(put("marked", "")), lock(part(0, put("locked", ""))), lock(TxnPart{Compares: []Compare{CountIs(Span{Prefix: []byte("span")}, 0)}}))
	for _, c := range []Command{lock(part(0, get("marked"))), mark(put("locked", "")), mark(put("span/1", ""))} {
		s.wantAnswer(t, c, CodeBusy, "locked")
	}
	mustSucceed := incr("n", 1)
	mustSucceed.MustSucceed = true
	for _, op := range []Op{get("k"), mustSucceed} {
		s.wantAnswer(t, mark(op), CodeInvalid, "shared transaction")
	}
	newRigAtLevel(t, protocol.Level8).wantAnswer(t, mark(put("k", "")), CodeUnavailable, "feature level")
}

func TestAnExpiredKeyDoesNotReturnForAnEarlierMark(t *testing.T) {
	s := &sharer{rig: newRigAtLevel(t, protocol.Level9), t: t}
	early, decideEarly := s.steps(appendTo("k", "early"))
	late, decideLate := s.steps(Op{Kind: OpExpire, Key: []byte("k"), TTL: 1000})
	s.applyAll(epoch, plain(0, Op{Kind: OpPut, Key: []byte("k"), Value: []byte("old "), TTL: 10}), early)
	s.applyAll(epoch+20, late, decideLate, decideEarly)
	s.applyAll(epoch+20, resolveOf(s.rig, late), resolveOf(s.rig, early))
	if got := s.storedValue(t, "k"); got != "early" {
		t.Errorf("the value is %q, although an earlier transaction has found the key expired", got)
	}
}

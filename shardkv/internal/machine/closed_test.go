package machine

import (
	"reflect"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// wantAnswer applies a command, and checks the answer's code and that its message contains wantText.
func (r *rig) wantAnswer(t *testing.T, c Command, code Code, wantText string) *Answer {
	t.Helper()
	a := r.applyOne(t, epoch, c)
	if a.Refused != code || !strings.Contains(a.Message, wantText) {
		t.Errorf("%T %+v: %v %q, want %v %q", c, c, a.Refused, a.Message, code, wantText)
	}
	return a
}

// storedValue returns the value of a key in shard 0, even if the key has expired. It returns "" if there is no record.
func (r *rig) storedValue(t *testing.T, key string) string {
	t.Helper()
	view, err := r.replica.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	record, _, err := ReadKey(view, 0, r.machine.shards[0].Incarnation, []byte(key))
	if err != nil {
		t.Fatal(err)
	}
	return string(record.Value)
}

// loadChanges returns an incremental Load of ops into shard 0. round counts from the first round that Close grants.
func loadChanges(round uint64, ops ...Op) *Load {
	return &Load{Name: "east", Incremental: true, Round: roundsPerGrant + round, Write: *plain(0, ops...)}
}

// TestAHeldClockKeepsKeysForTheirRenewal checks that a key that has expired by the clock stays until the source's time
// has passed its expiry too, because the source may still renew the key.
func TestAHeldClockKeepsKeysForTheirRenewal(t *testing.T) {
	// Times are in milliseconds. The group's time is first held one minute behind the clock.
	const until, hour = epoch - 60_000, 3_600_000
	expiring := func(key string, expires int64) Op {
		return Op{Kind: OpPut, Key: []byte(key), Value: []byte("v"), ExpireAt: expires}
	}
	for _, reason := range []Reason{ForFollow, ForImport} {
		r := newRigAtHighestLevel(t, 1)
		r.wantAnswer(t, &Close{Name: "east", Reason: reason}, CodeInvalid, "cannot be closed")
		r.wantAnswer(t, &Close{Name: "east", Reason: reason, Until: until}, CodeOK, "")
		r.wantAnswer(t, loadChanges(1, expiring("soon", until+1000), expiring("later", until+5000)), CodeOK, "")
		r.restart(t)
		r.applyOne(t, epoch+hour, TimeOnly{})
		if s := r.machine.state; s.Time != until || s.Moment != epoch+hour || r.storedValue(t, "soon") == "" {
			t.Fatalf("the group's state is %+v and the key's value is %q, want a held time and an unexpired key", s, r.storedValue(t, "soon"))
		}
		r.applyOne(t, epoch+hour, &Hold{Name: "east", Until: until + 2000, Lag: 700})
		r.applyOne(t, epoch+hour, &Hold{Name: "east", Until: until, Lag: 500}) // This Hold was delayed.
		r.restart(t)
		r.applyOne(t, epoch+hour, TimeOnly{})
		if c := r.machine.state.Closed; c.Until != until+2000 || c.CompleteUntil != epoch+hour-500 {
			t.Errorf("after two Holds the closed is %+v, want the later limit and the lag of the last Hold", c)
		}
		if r.storedValue(t, "soon") != "" || r.storedValue(t, "later") == "" {
			t.Error("the time did not advance exactly to the Until of the Hold")
		}
		r.wantAnswer(t, &Hold{Name: "west", Until: epoch}, CodeInvalid, "not closed for west")
		r.applyOne(t, epoch+hour, &Open{Name: "east", Mode: OpenRestored})
		r.applyOne(t, epoch+hour, TimeOnly{})
		if r.storedValue(t, "later") != "" {
			t.Error("the clock is still held after the opening")
		}
		r.wantAnswer(t, &Hold{Name: "east", Until: epoch}, CodeInvalid, "not closed for east")
	}
}

// TestOnlyTheImportWrites checks that a group that is closed for an import accepts only the import's writes. This holds
// for every kind of command, and however far back the time is held.
func TestOnlyTheImportWrites(t *testing.T) {
	r := newRigAtHighestLevel(t, 2)
	importSession := func(seq uint64) Session {
		return Session{ID: SessionID{Client: protocol.ImportClient("east", 7), Birth: epoch}, Seq: seq, Lowest: 1}
	}
	parts := []TxnPart{part(0, incr("n", 1))}
	programs := func(sessions ...Session) (answers []ProgramAnswer) {
		for _, s := range sessions {
			answers = append(answers, ProgramAnswer{Session: s})
		}
		return answers
	}
	r.wantAnswer(t, &Close{Name: "east", Reason: ForImport, Until: 1}, CodeOK, "")
	// Before the first Hold a participant must refuse too, because the transaction's home may still be open.
	r.wantAnswer(t, newPrepare(1, stepNumber(9, 1), part(1, put("p", "v"))), CodeInvalid, "READONLY ")
	r.wantAnswer(t, &Hold{Name: "east"}, CodeOK, "")
	for _, c := range []Command{
		plain(0, incr("n", 1)),
		&Write{Session: session(2), Ops: parts[0].Ops},
		&Frame{Session: session(2)},
		&ProgramBatch{Programs: programs(importSession(1), session(2)), Parts: parts},
		&Decide{Session: session(2), Verdict: VerdictComparesHold, Parts: parts},
		&Decide{Session: session(2), Verdict: VerdictComparesHold, Parts: parts, Programs: programs(session(3))},
	} {
		r.wantAnswer(t, c, CodeInvalid, "READONLY ")
	}
	for _, c := range []Command{
		&Write{Session: importSession(1), Ops: parts[0].Ops},
		&ProgramBatch{Programs: programs(importSession(2)), Parts: parts},
		&Decide{Session: importSession(3), Verdict: VerdictComparesHold, Parts: parts},
		&Decide{Session: session(2), Verdict: VerdictComparesHold, Parts: parts, Programs: programs(importSession(4))},
		newPrepare(1, stepNumber(9, 1), part(1, put("p", "v"))),
	} {
		r.wantAnswer(t, c, CodeOK, "")
	}
	if n := r.storedValue(t, "n"); n != "4" {
		t.Errorf("the counter is %q, want 4", n)
	}
	r.wantAnswer(t, &Open{Name: "east", Mode: OpenCleared, Round: 1}, CodeBusy, "transactions are under way")

	// Just before it opens, the group responds BUSY. Some clients resend a whole pipeline after READONLY, and other
	// groups may have accepted a part of it by now.
	r.wantAnswer(t, &Open{Name: "east", Mode: OpenSoon}, CodeOK, "")
	r.restart(t)
	r.wantAnswer(t, plain(0, incr("n", 1)), CodeBusy, "in a moment")
	r.wantAnswer(t, &Write{Session: importSession(5), Ops: parts[0].Ops}, CodeOK, "")
}

// TestAnImportIsCompletedOrAbandoned checks that an import is either completed or abandoned, whichever comes first, and
// never both.
func TestAnImportIsCompletedOrAbandoned(t *testing.T) {
	const copyRound, clearRound = roundsPerGrant + 1, roundsPerGrant + 2
	completeImport := func(round uint64) *Open { return &Open{Name: "east", Mode: OpenSoon, Round: round} }
	r := newRigAtHighestLevel(t, 1)
	r.wantAnswer(t, &Close{Name: "east", Reason: ForImport, Until: 1}, CodeOK, "")
	r.wantAnswer(t, loadChanges(1, put("k", "v")), CodeOK, "")
	r.wantAnswer(t, loadChanges(2, Op{Kind: OpClear}), CodeOK, "")
	r.wantAnswer(t, completeImport(copyRound), CodeInvalid, "taken over")
	r.wantAnswer(t, &Open{Name: "east", Mode: OpenCleared, Round: clearRound}, CodeOK, "")
	if r.wantAnswer(t, completeImport(copyRound), CodeOK, "").Restored {
		t.Error("an abandoned import counts as complete")
	}

	r.wantAnswer(t, &Close{Name: "east", Reason: ForImport, Until: 1}, CodeOK, "")
	r.wantAnswer(t, completeImport(copyRound), CodeInvalid, "taken over")
	r.wantAnswer(t, loadChanges(3, put("k", "v")), CodeOK, "")
	r.wantAnswer(t, &Open{Name: "east", Mode: OpenCleared}, CodeInvalid, "taken over")
	r.wantAnswer(t, &Open{Name: "east", Mode: OpenCleared, Round: clearRound}, CodeInvalid, "taken over")
	r.wantAnswer(t, completeImport(clearRound+1), CodeOK, "")
	r.restart(t)
	r.wantAnswer(t, loadChanges(4, Op{Kind: OpClear}), CodeInvalid, "is complete")
	r.wantAnswer(t, &Open{Name: "east", Mode: OpenCleared, Round: clearRound + 2}, CodeInvalid, "is complete")
	r.wantAnswer(t, &Open{Name: "east", Mode: OpenRestored}, CodeOK, "")
	if !r.wantAnswer(t, completeImport(clearRound+1), CodeOK, "").Restored || r.storedValue(t, "k") != "v" {
		t.Error("a complete import counts as abandoned, or has lost its key")
	}
}

// TestAFrozenGroupKeepsItsKeys checks that only a thaw opens a frozen group, and that transactions that are already
// decided still complete.
func TestAFrozenGroupKeepsItsKeys(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.applyOne(t, epoch, plain(0, put("k", "v")))
	r.applyOne(t, epoch, newPrepare(1, stepNumber(9, 1), part(0, put("decided", "v"))))
	r.wantAnswer(t, &Close{Name: "freeze", Reason: ForFreeze}, CodeOK, "")
	r.restart(t)
	r.wantAnswer(t, &Close{Name: "freeze", Reason: ForFreeze}, CodeOK, "")
	r.wantAnswer(t, plain(0, del("k")), CodeUnavailable, "frozen")
	r.wantAnswer(t, newPrepare(2, stepNumber(9, 2), part(0, del("k"))), CodeUnavailable, "frozen")
	r.wantAnswer(t, &Load{Name: "freeze", Write: *plain(0, put("k", "w"))}, CodeInvalid, "not closed")
	r.wantAnswer(t, &Close{Name: "freeze", DryRun: true}, CodeInvalid, "frozen")
	r.wantAnswer(t, &MoveEntry{Kind: MoveBeginExport, ID: 1, Generation: 1, Peer: 9}, CodeBusy, "frozen")
	for mode := range OpenThawed {
		r.wantAnswer(t, &Open{Name: "freeze", Mode: mode}, CodeInvalid, "frozen")
	}
	r.wantAnswer(t, &Resolve{Number: stepNumber(0, 1), Verdict: VerdictComparesHold}, CodeOK, "")
	r.wantAnswer(t, &Open{Name: "freeze", Mode: OpenThawed}, CodeOK, "")
	r.wantAnswer(t, plain(0, put("more", "v")), CodeOK, "")
	if r.storedValue(t, "k") != "v" || r.storedValue(t, "decided") != "v" {
		t.Error("a key is lost")
	}

	other := newRigAtHighestLevel(t, 1)
	other.applyOne(t, epoch, &Close{Name: "freeze"})
	other.wantAnswer(t, &Open{Name: "freeze", Mode: OpenThawed}, CodeInvalid, "being restored")
}

// TestChangesDeleteAndClear checks that loaded changes can delete and clear keys, including those of virtual etcds (key
// spaces that are served through etcd's API), and that a request from an earlier round has no effect.
func TestChangesDeleteAndClear(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	r.wantAnswer(t, loadChanges(1, put("a", "1")), CodeInvalid, "not closed")
	r.applyOne(t, epoch, &Close{Name: "east", Reason: ForFollow, Until: epoch})
	etcd := Op{Kind: OpPut, Key: []byte(keyname.EtcdPrefix + "one"), Type: typeEtcd, Value: []byte("v")}
	r.wantAnswer(t, loadChanges(1, put("b", "1"), put("a", "1"), etcd), CodeOK, "")
	r.wantAnswer(t, loadChanges(2, put("b", "2"), del("a"), del("never")), CodeOK, "")
	r.restart(t)
	r.wantAnswer(t, loadChanges(1, put("b", "1"), put("a", "1")), CodeInvalid, "another process")
	if a, b := r.storedValue(t, "a"), r.storedValue(t, "b"); a != "" || b != "2" {
		t.Errorf("key a is %q and key b is %q, want no value and \"2\"", a, b)
	}
	r.wantAnswer(t, &Open{Name: "east", Mode: OpenSoon, Round: roundsPerGrant + 1}, CodeInvalid, "another process")
	r.wantAnswer(t, loadChanges(3, Op{Kind: OpClear}), CodeOK, "")
	// This succeeds only if the group has no keys.
	r.wantAnswer(t, &Open{Name: "east"}, CodeOK, "")
}

// TestCloseCommandsSurviveTheirEncoding checks that Close, Hold and Load round-trip through their encoding.
func TestCloseCommandsSurviveTheirEncoding(t *testing.T) {
	for _, c := range []Command{
		&Close{Name: "east", Reason: ForImport, Until: epoch, DryRun: true},
		&Hold{Name: "east", Until: epoch, Lag: 3, Round: 7},
		&Load{Name: "east", VersionFloor: 5, Incremental: true, Round: 9, Write: *plain(3, del("k"))},
	} {
		if decoded, err := DecodeCommand(EncodeCommand(c), nil); err != nil || !reflect.DeepEqual(decoded, c) {
			t.Errorf("%+v came back as %+v: %v", c, decoded, err)
		}
	}
}

// TestEachFollowerGetsItsOwnRounds checks that each process that starts to feed a standby gets new rounds, even if the
// previous process has not written anything yet.
func TestEachFollowerGetsItsOwnRounds(t *testing.T) {
	r := newRigAtHighestLevel(t, 1)
	firstRound := r.applyOne(t, epoch, &Close{Name: "east", Reason: ForFollow, Until: epoch}).Round
	secondRound := r.applyOne(t, epoch, &Close{Name: "east", Reason: ForFollow, Until: epoch}).Round
	r.applyOne(t, epoch, &Close{Name: "east", Reason: ForFollow, Until: epoch, DryRun: true})
	r.restart(t)
	r.wantAnswer(t, loadChanges(1, put("a", "1")), CodeInvalid, "another process")
	r.wantAnswer(t, &Hold{Name: "east", Round: firstRound}, CodeInvalid, "another process")
	r.wantAnswer(t, loadChanges(secondRound-firstRound+1, put("a", "1")), CodeOK, "")
	// This Hold is accepted although a later load of the same process has overtaken it.
	r.wantAnswer(t, &Hold{Name: "east", Round: secondRound}, CodeOK, "")
}

// TestAFreezeRemembersItsSuccessor checks that an ordinary freeze or thaw cannot make a group forget which cluster has
// replaced it.
func TestAFreezeRemembersItsSuccessor(t *testing.T) {
	freeze := func(name string) *Close { return &Close{Name: name, Reason: ForFreeze} }
	level4 := newRigAtLevel(t, protocol.Level4)
	level4.wantAnswer(t, freeze(protocol.Frozen), CodeOK, "")
	level4.wantAnswer(t, freeze(protocol.Thawing), CodeInvalid, "frozen")

	r := newOneShardRig(t)
	r.wantAnswer(t, freeze(protocol.Thawing), CodeOK, "")
	r.wantAnswer(t, plain(0, incr("n", 1)), CodeOK, "")
	for _, name := range []string{protocol.Frozen, protocol.Thawing, protocol.Frozen, protocol.ReplacedBy + "east"} {
		r.wantAnswer(t, freeze(name), CodeOK, "")
		r.wantAnswer(t, plain(0, incr("n", 1)), CodeUnavailable, protocol.FreezeText(name))
	}
	r.restart(t)
	for _, name := range []string{protocol.Frozen, protocol.Thawing} {
		r.wantAnswer(t, freeze(name), CodeInvalid, "frozen")
		r.wantAnswer(t, &Open{Name: name, Mode: OpenThawed}, CodeInvalid, "frozen")
	}
}

// TestAStandbyKnowsHowCompleteItIs checks that a standby's progress survives restarts and delayed reports. Below level
// 5 the progress is not stored.
func TestAStandbyKnowsHowCompleteItIs(t *testing.T) {
	level4Rig, r := newRigAtLevel(t, protocol.Level4), newOneShardRig(t)
	for _, r := range []*rig{level4Rig, r} {
		r.wantAnswer(t, &Close{Name: "east", Reason: ForFollow, Until: 1}, CodeOK, "")
		r.wantAnswer(t, loadChanges(2, Op{Kind: OpClear}), CodeOK, "")
	}
	if got := level4Rig.machine.state.Closed.Standby; got != (Standby{}) {
		t.Errorf("a group at level 4 has stored the progress %+v, want none", got)
	}
	for _, step := range []struct {
		report StandbyReport
		want   Standby
	}{
		{StandbyReport{Source: "/a", CoveredUntil: 7, WrittenRound: roundsPerGrant + 1}, Standby{Source: "/a", CoveredUntil: 7, ClearedRound: roundsPerGrant + 2}},
		{StandbyReport{CoveredUntil: 9, WrittenRound: roundsPerGrant + 3, Finish: true}, Standby{Source: "/a", CoveredUntil: 9, Finishing: true}},
		{StandbyReport{CoveredUntil: 7}, Standby{Source: "/a", CoveredUntil: 9, Finishing: true}},
	} {
		r.wantAnswer(t, &Hold{Name: "east", Standby: step.report}, CodeOK, "")
		r.restart(t)
		if got := r.machine.state.Closed.Standby; got != step.want {
			t.Errorf("after %+v: %+v, want %+v", step.report, got, step.want)
		}
	}
}

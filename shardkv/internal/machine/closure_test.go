package machine

import (
	"reflect"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// answers applies a command, and checks the code and a part of the message.
func (r *rig) answers(t *testing.T, c Command, code Code, why string) *Answer {
	t.Helper()
	a := r.one(t, epoch, c)
	if a.Refused != code || !strings.Contains(a.Message, why) {
		t.Errorf("%T %+v: %v %q, want %v %q", c, c, a.Refused, a.Message, code, why)
	}
	return a
}

// stored returns the value of a record of shard 0, whether it has expired or not; "" if there is none.
func (r *rig) stored(t *testing.T, key string) string {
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

func changes(round uint64, ops ...Op) *Load {
	return &Load{For: "east", Changes: true, Round: roundsPerGrant + round, Write: *plain(0, ops...)}
}

// TestAHeldClockKeepsKeysForTheirRenewal: a key that has expired by the clocks stays until the source has been there.
func TestAHeldClockKeepsKeysForTheirRenewal(t *testing.T) {
	const until, hour = epoch - 60_000, 3_600_000
	expiring := func(key string, at int64) Op {
		return Op{Kind: OpPut, Key: []byte(key), Value: []byte("v"), ExpireAt: at}
	}
	for _, why := range []Reason{ForFollow, ForImport} {
		r := levelled(t, 1)
		r.answers(t, &Close{For: "east", Why: why}, CodeInvalid, "cannot be closed")
		r.answers(t, &Close{For: "east", Why: why, Until: until}, CodeOK, "")
		r.answers(t, changes(1, expiring("soon", until+1000), expiring("later", until+5000)), CodeOK, "")
		r.restart(t)
		r.one(t, epoch+hour, TimeOnly{})
		if s := r.machine.state; s.Time != until || s.Moment != epoch+hour || r.stored(t, "soon") == "" {
			t.Fatalf("the group has %+v, and the key %q", s, r.stored(t, "soon"))
		}
		r.one(t, epoch+hour, &Hold{For: "east", Until: until + 2000, Lag: 700})
		r.one(t, epoch+hour, &Hold{For: "east", Until: until, Lag: 500}) // was delayed
		r.restart(t)
		r.one(t, epoch+hour, TimeOnly{})
		if c := r.machine.state.Closed; c.Until != until+2000 || c.Reached != epoch+hour-500 {
			t.Errorf("after two holds: %+v", c)
		}
		if r.stored(t, "soon") != "" || r.stored(t, "later") == "" {
			t.Error("the clock has not gone on exactly as far as it was told")
		}
		r.answers(t, &Hold{For: "west", Until: epoch}, CodeInvalid, "not closed for west")
		r.one(t, epoch+hour, &Open{For: "east", How: OpenRestored})
		r.one(t, epoch+hour, TimeOnly{})
		if r.stored(t, "later") != "" {
			t.Error("the clock is still held after the opening")
		}
		r.answers(t, &Hold{For: "east", Until: epoch}, CodeInvalid, "not closed for east")
	}
}

// TestOnlyTheImportWrites, whichever command carries its write, and however far behind the clock is held.
func TestOnlyTheImportWrites(t *testing.T) {
	r := levelled(t, 2)
	own := func(seq uint64) Session {
		return Session{ID: SessionID{Client: protocol.ImportClient("east", 7), Birth: epoch}, Seq: seq, Lowest: 1}
	}
	parts := []TxnPart{part(0, incr("n", 1))}
	programs := func(sessions ...Session) (all []ProgramAnswer) {
		for _, s := range sessions {
			all = append(all, ProgramAnswer{Session: s})
		}
		return all
	}
	r.answers(t, &Close{For: "east", Why: ForImport, Until: 1}, CodeOK, "")
	r.answers(t, prepared(1, step(9, 1), part(1, put("p", "v"))), CodeInvalid, "READONLY ") // a home may be open
	r.answers(t, &Hold{For: "east"}, CodeOK, "")
	for _, c := range []Command{
		plain(0, incr("n", 1)),
		&Write{Session: session(2), Ops: parts[0].Ops},
		&Frame{Session: session(2)},
		&ProgramBatch{Programs: programs(own(1), session(2)), Parts: parts},
		&Decide{Session: session(2), Verdict: VerdictCompared, Parts: parts},
		&Decide{Session: session(2), Verdict: VerdictCompared, Parts: parts, Programs: programs(session(3))},
	} {
		r.answers(t, c, CodeInvalid, "READONLY ")
	}
	for _, c := range []Command{
		&Write{Session: own(1), Ops: parts[0].Ops},
		&ProgramBatch{Programs: programs(own(2)), Parts: parts},
		&Decide{Session: own(3), Verdict: VerdictCompared, Parts: parts},
		&Decide{Session: session(2), Verdict: VerdictCompared, Parts: parts, Programs: programs(own(4))},
		prepared(1, step(9, 1), part(1, put("p", "v"))),
	} {
		r.answers(t, c, CodeOK, "")
	}
	if n := r.stored(t, "n"); n != "4" {
		t.Errorf("the counter is %q, want 4", n)
	}
	r.answers(t, &Open{For: "east", How: OpenCleared, Round: 1}, CodeBusy, "transactions are under way")

	// Some clients send a whole pipeline again after READONLY. Other groups may have taken a part of it by now.
	r.answers(t, &Open{For: "east", How: OpenSoon}, CodeOK, "")
	r.restart(t)
	r.answers(t, plain(0, incr("n", 1)), CodeBusy, "in a moment")
	r.answers(t, &Write{Session: own(5), Ops: parts[0].Ops}, CodeOK, "")
}

// TestAnImportIsCompletedOrAbandoned, whichever comes first, and never both.
func TestAnImportIsCompletedOrAbandoned(t *testing.T) {
	const copied, cleared = roundsPerGrant + 1, roundsPerGrant + 2
	complete := func(round uint64) *Open { return &Open{For: "east", How: OpenSoon, Round: round} }
	r := levelled(t, 1)
	r.answers(t, &Close{For: "east", Why: ForImport, Until: 1}, CodeOK, "")
	r.answers(t, changes(1, put("k", "v")), CodeOK, "")
	r.answers(t, changes(2, Op{Kind: OpClear}), CodeOK, "")
	r.answers(t, complete(copied), CodeInvalid, "taken over")
	r.answers(t, &Open{For: "east", How: OpenCleared, Round: cleared}, CodeOK, "")
	if r.answers(t, complete(copied), CodeOK, "").Restored {
		t.Error("an abandoned import counts as complete")
	}

	r.answers(t, &Close{For: "east", Why: ForImport, Until: 1}, CodeOK, "")
	r.answers(t, complete(copied), CodeInvalid, "taken over")
	r.answers(t, changes(3, put("k", "v")), CodeOK, "")
	r.answers(t, &Open{For: "east", How: OpenCleared}, CodeInvalid, "taken over")
	r.answers(t, &Open{For: "east", How: OpenCleared, Round: cleared}, CodeInvalid, "taken over")
	r.answers(t, complete(cleared+1), CodeOK, "")
	r.restart(t)
	r.answers(t, changes(4, Op{Kind: OpClear}), CodeInvalid, "is complete")
	r.answers(t, &Open{For: "east", How: OpenCleared, Round: cleared + 2}, CodeInvalid, "is complete")
	r.answers(t, &Open{For: "east", How: OpenRestored}, CodeOK, "")
	if !r.answers(t, complete(cleared+1), CodeOK, "").Restored || r.stored(t, "k") != "v" {
		t.Error("a complete import counts as abandoned, or has lost its key")
	}
}

// TestAFrozenGroupKeepsItsKeys: nothing but a thaw opens it, and transactions that were decided still end.
func TestAFrozenGroupKeepsItsKeys(t *testing.T) {
	r := levelled(t, 1)
	r.one(t, epoch, plain(0, put("k", "v")))
	r.one(t, epoch, prepared(1, step(9, 1), part(0, put("decided", "v"))))
	r.answers(t, &Close{For: "freeze", Why: ForFreeze}, CodeOK, "")
	r.restart(t)
	r.answers(t, &Close{For: "freeze", Why: ForFreeze}, CodeOK, "")
	r.answers(t, plain(0, del("k")), CodeUnavailable, "frozen")
	r.answers(t, prepared(2, step(9, 2), part(0, del("k"))), CodeUnavailable, "frozen")
	r.answers(t, &Load{For: "freeze", Write: *plain(0, put("k", "w"))}, CodeInvalid, "not closed")
	r.answers(t, &Close{For: "freeze", Check: true}, CodeInvalid, "frozen")
	r.answers(t, &MoveEntry{Kind: MoveBeginExport, ID: 1, Generation: 1, Peer: 9}, CodeBusy, "frozen")
	for how := range OpenThawed {
		r.answers(t, &Open{For: "freeze", How: how}, CodeInvalid, "frozen")
	}
	r.answers(t, &Resolve{Number: step(0, 1), Verdict: VerdictCompared}, CodeOK, "")
	r.answers(t, &Open{For: "freeze", How: OpenThawed}, CodeOK, "")
	r.answers(t, plain(0, put("more", "v")), CodeOK, "")
	if r.stored(t, "k") != "v" || r.stored(t, "decided") != "v" {
		t.Error("a key is lost")
	}

	other := levelled(t, 1)
	other.one(t, epoch, &Close{For: "freeze"})
	other.answers(t, &Open{For: "freeze", How: OpenThawed}, CodeInvalid, "being restored")
}

// TestChangesDeleteAndClear, also virtual etcds, and a request of an earlier round has no effect.
func TestChangesDeleteAndClear(t *testing.T) {
	r := levelled(t, 1)
	r.answers(t, changes(1, put("a", "1")), CodeInvalid, "not closed")
	r.one(t, epoch, &Close{For: "east", Why: ForFollow, Until: epoch})
	etcd := Op{Kind: OpPut, Key: []byte(keyname.Etcds + "one"), Type: typeEtcd, Value: []byte("v")}
	r.answers(t, changes(1, put("b", "1"), put("a", "1"), etcd), CodeOK, "")
	r.answers(t, changes(2, put("b", "2"), del("a"), del("never")), CodeOK, "")
	r.restart(t)
	r.answers(t, changes(1, put("b", "1"), put("a", "1")), CodeInvalid, "another process")
	if a, b := r.stored(t, "a"), r.stored(t, "b"); a != "" || b != "2" {
		t.Errorf("a is %q and b is %q", a, b)
	}
	r.answers(t, &Open{For: "east", How: OpenSoon, Round: roundsPerGrant + 1}, CodeInvalid, "another process")
	r.answers(t, changes(3, Op{Kind: OpClear}), CodeOK, "")
	r.answers(t, &Open{For: "east"}, CodeOK, "") // only without keys
}

// TestClosuresSurviveTheirEncoding.
func TestClosuresSurviveTheirEncoding(t *testing.T) {
	for _, c := range []Command{
		&Close{For: "east", Why: ForImport, Until: epoch, Check: true},
		&Hold{For: "east", Until: epoch, Lag: 3, Round: 7},
		&Load{For: "east", After: 5, Changes: true, Round: 9, Write: *plain(3, del("k"))},
	} {
		if back, err := DecodeCommand(EncodeCommand(c), nil); err != nil || !reflect.DeepEqual(back, c) {
			t.Errorf("%+v came back as %+v: %v", c, back, err)
		}
	}
}

// TestEachFollowerGetsItsOwnRounds, also if the one before it has written nothing yet.
func TestEachFollowerGetsItsOwnRounds(t *testing.T) {
	r := levelled(t, 1)
	first := r.one(t, epoch, &Close{For: "east", Why: ForFollow, Until: epoch}).Round
	second := r.one(t, epoch, &Close{For: "east", Why: ForFollow, Until: epoch}).Round
	r.one(t, epoch, &Close{For: "east", Why: ForFollow, Until: epoch, Check: true})
	r.restart(t)
	r.answers(t, changes(1, put("a", "1")), CodeInvalid, "another process")
	r.answers(t, &Hold{For: "east", Round: first}, CodeInvalid, "another process")
	r.answers(t, changes(second-first+1, put("a", "1")), CodeOK, "")
	r.answers(t, &Hold{For: "east", Round: second}, CodeOK, "") // its own load has overtaken it
}

// TestAFreezeRemembersItsSuccessor: no later freeze or thaw of the usual kind makes the group forget it.
func TestAFreezeRemembersItsSuccessor(t *testing.T) {
	freeze := func(name string) *Close { return &Close{For: name, Why: ForFreeze} }
	old := atLevel(t, protocol.Level4)
	old.answers(t, freeze(protocol.Frozen), CodeOK, "")
	old.answers(t, freeze(protocol.Thawing), CodeInvalid, "frozen")

	r := latest(t)
	r.answers(t, freeze(protocol.Thawing), CodeOK, "")
	r.answers(t, plain(0, incr("n", 1)), CodeOK, "")
	for _, name := range []string{protocol.Frozen, protocol.Thawing, protocol.Frozen, protocol.ReplacedBy + "east"} {
		r.answers(t, freeze(name), CodeOK, "")
		r.answers(t, plain(0, incr("n", 1)), CodeUnavailable, protocol.FreezeText(name))
	}
	r.restart(t)
	for _, name := range []string{protocol.Frozen, protocol.Thawing} {
		r.answers(t, freeze(name), CodeInvalid, "frozen")
		r.answers(t, &Open{For: name, How: OpenThawed}, CodeInvalid, "frozen")
	}
}

// TestAStandbyKnowsHowCompleteItIs, through restarts and delayed reports. Below level 5 it stores nothing of that.
func TestAStandbyKnowsHowCompleteItIs(t *testing.T) {
	old, r := atLevel(t, protocol.Level4), latest(t)
	for _, r := range []*rig{old, r} {
		r.answers(t, &Close{For: "east", Why: ForFollow, Until: 1}, CodeOK, "")
		r.answers(t, changes(2, Op{Kind: OpClear}), CodeOK, "")
	}
	if got := old.machine.state.Closed.Standby; got != (Standby{}) {
		t.Errorf("level 4 has stored %+v", got)
	}
	for _, step := range []struct {
		report StandbyReport
		want   Standby
	}{
		{StandbyReport{Source: "/a", Cut: 7, WrittenRound: roundsPerGrant + 1}, Standby{Source: "/a", Cut: 7, ClearedRound: roundsPerGrant + 2}},
		{StandbyReport{Cut: 9, WrittenRound: roundsPerGrant + 3, Finish: true}, Standby{Source: "/a", Cut: 9, Finishing: true}},
		{StandbyReport{Cut: 7}, Standby{Source: "/a", Cut: 9, Finishing: true}},
	} {
		r.answers(t, &Hold{For: "east", Standby: step.report}, CodeOK, "")
		r.restart(t)
		if got := r.machine.state.Closed.Standby; got != step.want {
			t.Errorf("after %+v: %+v, want %+v", step.report, got, step.want)
		}
	}
}

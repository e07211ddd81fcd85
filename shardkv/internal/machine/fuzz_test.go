package machine

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestCommandsSurviveTheCodec checks that decoding returns what was encoded. Fields that do not
// matter for an operation are not encoded.
func TestCommandsSurviveTheCodec(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var reusedWrite Write
		for _, logEntry := range newLogGenerator(0, 1, 5).log(t) {
			for _, c := range logEntry.commands {
				decoded, err := DecodeCommand(EncodeCommand(c), &reusedWrite)
				if err != nil || !bytes.Equal(EncodeCommand(decoded), EncodeCommand(c)) {
					t.Fatalf("%#v became %#v in memory that was used before: %v", c, decoded, err)
				}
				decodedOnce, err := DecodeCommand(EncodeCommand(c), nil)
				if err != nil {
					t.Fatalf("decoding %#v: %v", c, err)
				}
				decodedTwice, err := DecodeCommand(EncodeCommand(decodedOnce), nil)
				if err != nil || fmt.Sprintf("%#v", decodedOnce) != fmt.Sprintf("%#v", decodedTwice) {
					t.Fatalf("%#v became %#v: %v", decodedOnce, decodedTwice, err)
				}
				if w, ok := c.(*Write); ok && (len(decodedOnce.(*Write).Ops) != len(w.Ops) || decodedOnce.(*Write).Session != w.Session) {
					t.Fatalf("%#v became %#v", w, decodedOnce)
				}
			}
		}
	})
}

// FuzzDecodeCommand checks that no input makes decoding or applying panic, or do work that is out of proportion to its
// size.
func FuzzDecodeCommand(f *testing.F) {
	f.Add(EncodeCommand(plain(0, put("k", "v"), get("k"), scanAll(), Op{Kind: OpClear})))
	f.Add(EncodeCommand(numbered(0, alice, 1, 1, incr("k", -1), del("k"), expireIn("k", 5), appendTo("k", "x"))))
	f.Add(EncodeCommand(&Birth{Generation: 1, Shards: []shardmap.ShardID{0, 1}}))
	f.Add(EncodeCommand(&Outcome{ID: alice, Seq: 4}))
	f.Add(EncodeCommand(TimeOnly{}))
	f.Add(EncodeCommand(&RaiseLevel{Level: protocol.Highest}))
	f.Add(EncodeCommand(&EndSessions{Cutoff: epoch}))
	f.Add(EncodeCommand(&Settled{Floor: 3}))
	f.Add(EncodeCommand(&Settled{Floor: 3, Order: 9}))
	f.Add(EncodeCommand(&MoveEntry{Kind: MoveActivate, Moment: epoch, Decisions: []*Decision{{Home: stepNumber(0, 1), Verdict: VerdictComparesHold, Participants: []TxnNumber{stepNumber(1, 1)}}}}))
	for _, c := range fuzzedSteps() {
		f.Add(EncodeCommand(c))
	}
	// This write claims to have 2^32-1 compares.
	f.Add([]byte{1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0x0f})
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := DecodeCommand(b, nil)
		if err != nil {
			return
		}
		if _, err := DecodeCommand(EncodeCommand(c), nil); err != nil {
			t.Fatalf("decoding the re-encoded command %#v: %v", c, err)
		}
		r := newRigAtHighestLevel(t, 2)
		batch := r.replica.NewBatch()
		defer batch.Close()
		if err := r.machine.Apply(batch, Entry{Index: 3, Term: 1, Stamp: epoch, Commands: [][]byte{b}}, make([]any, 1)); err != nil {
			t.Fatalf("applying %#v: %v", c, err)
		}
	})
}

// fuzzedSteps returns the steps of a transaction whose home and participant are the same group.
func fuzzedSteps() []Command {
	return []Command{
		newPrepare(1, stepNumber(1, 2), TxnPart{Shard: 0, Compares: []Compare{{Target: compareAbsent, Key: []byte("k")}}, Ops: []Op{put("k", "v")}, Otherwise: []Op{get("k")}}, part(1, incr("n", 1))),
		newDecide(2, part(0, putWithTTL("l", 5)), part(1, appendTo("m", "x"))),
		&AskVerdict{Home: stepNumber(1, 2), Moment: epoch + 5},
		&Resolve{Number: stepNumber(1, 1), Verdict: VerdictComparesHold},
		&Forget{Homes: []TxnNumber{stepNumber(1, 2)}},
	}
}

// FuzzTransactions applies up to five transaction steps, with a restart after each. Every command that decodes must
// apply, and a restart must not change the stored state.
func FuzzTransactions(f *testing.F) {
	var steps [5][]byte
	for i, c := range fuzzedSteps() {
		steps[i] = EncodeCommand(c)
	}
	f.Add(steps[0], steps[1], steps[2], steps[3], steps[4])
	f.Add(steps[3], steps[0], steps[2], steps[1], steps[3])
	f.Add(steps[0], steps[0], steps[1], steps[4], steps[2])
	f.Fuzz(func(t *testing.T, a, b, c, d, e []byte) {
		r := newRigAtHighestLevel(t, 2)
		for _, encoded := range [][]byte{a, b, c, d, e} {
			c, err := DecodeCommand(encoded, nil)
			if _, isMove := c.(*MoveEntry); err != nil || isMove {
				continue
			}
			r.apply(t, entry{stamp: epoch, commands: [][]byte{encoded}})
			sumBefore, _ := r.contents(t)
			r.restart(t)
			r.applyOne(t, epoch, TimeOnly{})
			if sumAfter, keys := r.contents(t); sumAfter != sumBefore {
				t.Fatalf("a restart has changed the state to %q", keys)
			}
		}
		r.expireAll(t, epoch+100*hour)
	})
}

// FuzzRestored starts a machine from arbitrary state, such as a snapshot might contain. The machine may refuse the
// state or continue with it, but must not panic.
func FuzzRestored(f *testing.F) {
	r := newRig(f)
	r.assignShards(f, epoch, 2)
	r.applyOne(f, epoch, numbered(0, alice, 1, 1, incr("n", 5), Op{Kind: OpPut, Key: []byte("x"), TTL: 10}))
	r.applyOne(f, epoch, numbered(1, alice, 2, 1, put("k", "v")))
	r.applyOne(f, epoch, &Outcome{Shard: 0, ID: alice, Seq: 9})
	r.raiseToHighestLevel(f, epoch)
	for _, c := range fuzzedSteps()[:2] {
		wantCode(f, r.applyOne(f, epoch, c), CodeOK)
	}
	view, err := r.replica.View()
	if err != nil {
		f.Fatal(err)
	}
	// state holds the stored keys and values in turn, each preceded by a length byte.
	var state []byte
	it := view.NewIter(nil, nil)
	for ok := it.First(); ok; ok = it.Next() {
		state = append(append(state, byte(len(it.Key()))), it.Key()...)
		state = append(append(state, byte(len(it.Value()))), it.Value()...)
	}
	if err := errors.Join(it.Close(), view.Close()); err != nil {
		f.Fatal(err)
	}
	f.Add(state)
	f.Add(state[:len(state)/2])
	f.Fuzz(func(t *testing.T, state []byte) {
		nextField := func() []byte {
			if len(state) == 0 {
				return nil
			}
			n := min(int(state[0]), len(state)-1)
			p := state[1 : 1+n]
			state = state[1+n:]
			return p
		}
		r := newRig(t)
		b := r.replica.NewBatch()
		for len(state) > 0 {
			if key := nextField(); len(key) > 0 {
				b.Set(key, nextField())
			}
		}
		b.SetApplied(5, 1, raft.Membership{})
		if err := b.Commit(); err != nil {
			t.Fatal(err)
		}
		if _, err := r.machine.Reload(r.replica); err != nil {
			return
		}
		b = r.replica.NewBatch()
		defer b.Close()
		e := newEntry(epoch+50, numbered(0, alice, 1, 1, incr("n", 1)), numbered(0, alice, 3, 2, put("k", "w"), get("x"), scanAll()),
			&Outcome{Shard: 1, ID: alice, Seq: 2}, plain(1, del("k"), Op{Kind: OpClear}), TimeOnly{},
			&AskVerdict{Home: stepNumber(1, 2)}, &Resolve{Number: stepNumber(1, 1), Verdict: VerdictComparesHold}, &Forget{Homes: []TxnNumber{stepNumber(1, 2)}})
		if err := r.machine.Apply(b, Entry{Index: 6, Term: 1, Stamp: e.stamp, Commands: e.commands, Waited: true}, make([]any, len(e.commands))); err != nil {
			return
		}
		r.machine.Finish(b)
		for shard := range shardmap.ShardID(2) {
			if _, err := Digest(r.replica, shard); err != nil {
				return
			}
		}
	})
}

// FuzzAnswer decodes recorded answers and their heads.
func FuzzAnswer(f *testing.F) {
	for _, a := range []*Answer{
		{Compared: true, Results: []Result{{Status: StatusDone, Value: []byte("v"), Version: 3, Pairs: []Pair{{Key: []byte("k"), Record: Record{Value: []byte("w")}}}, Next: []byte("n")}}},
		closedAnswer("never"),
		{},
	} {
		var e encoder
		a.encode(&e, answerHead{writes: 4, seq: 3, lowest: 2})
		f.Add(e.b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		a, head, err := decodeAnswer(b)
		if err != nil {
			return
		}
		headOnly, _, err := decodeAnswerHead(b)
		if err != nil || headOnly != head {
			t.Fatalf("decodeAnswerHead returned %+v, but decodeAnswer returned %+v; error: %v", headOnly, head, err)
		}
		var e encoder
		a.encode(&e, head)
		decoded, _, err := decodeAnswer(e.b)
		if err != nil || fmt.Sprintf("%+v", decoded) != fmt.Sprintf("%+v", a) {
			t.Fatalf("%+v became %+v, %v", a, decoded, err)
		}
	})
}

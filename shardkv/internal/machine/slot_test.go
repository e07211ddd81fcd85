package machine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestSlotsAgainstASet(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var set slotSet
		isUsed := make(map[slot]bool)
		for range rapid.IntRange(1, 300).Draw(t, "steps") {
			want := slot(0)
			for isUsed[want] {
				want++
			}
			if got := set.lowestFree(); got != want {
				t.Fatalf("the lowest free slot is %d, want %d; in use: %v", got, want, isUsed)
			}
			s := slot(rapid.IntRange(0, 200).Draw(t, "slot"))
			if rapid.IntRange(0, 3).Draw(t, "lowest") > 0 {
				s = want
			}
			if isUsed[s] {
				set.free(s)
				delete(isUsed, s)
			} else {
				set.occupy(s)
				isUsed[s] = true
			}
		}
	})
}

// slots lists the recorded answers as slot:number, with an x for leftovers.
func (r *rig) slots(t *testing.T) string {
	t.Helper()
	view, err := r.replica.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	var slots []string
	err = eachAnswer(view, []byte{kindAnswer}, []byte{kindAnswer + 1}, func(p answerLocation, head answerHead, _ []byte, _ int) {
		text := fmt.Sprintf("%d:%d", p.slot, head.seq)
		if head.seq < r.machine.shards[p.shard].sessions.get(p.id).lowest {
			text += "x"
		}
		slots = append(slots, text)
	})
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(slots, " ")
}

// TestAnswersTakeTheLowestFreeSlot checks how answers reuse slots. A small leftover stays until it is overwritten, and
// a large one is deleted.
func TestAnswersTakeTheLowestFreeSlot(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(0, put("large", strings.Repeat("v", leftoverBytesMax))))
	writeAndCheck := func(want string, seq, lowest uint64, key string) {
		t.Helper()
		wantCode(t, r.applyOne(t, epoch, numbered(0, alice, seq, lowest, get(key))), CodeOK)
		if got := r.slots(t); got != want {
			t.Fatalf("after write %d the slots hold %q, want %q", seq, got, want)
		}
		r.restart(t)
	}
	// Reading "k" gives a small answer, and reading "large" a large one.
	writeAndCheck("0:1", 1 /* seq */, 1 /* lowest */, "k")
	writeAndCheck("0:2", 2, 2, "k")
	writeAndCheck("0:2 1:4", 4, 2, "large")
	writeAndCheck("0:2 1:4 2:3", 3, 2, "k")
	writeAndCheck("0:2 1:4 2:3 3:5", 5, 2, "large")
	// Writes 2 and 3 are acknowledged, and 6 takes one of their slots.
	writeAndCheck("0:6 1:4 2:3x 3:5", 6, 4, "k")
	writeAndCheck("0:6 1:4 2:7 3:5", 7, 4, "k")
	// Writes 4 and 5 are acknowledged. One is overwritten, and the other deleted.
	writeAndCheck("0:6 1:8 2:7", 8, 6, "k")
	writeAndCheck("0:9 1:8x 2:7x", 9, 9, "k")
	wantCode(t, r.applyOne(t, epoch, numbered(0, alice, 8, 1, get("k"))), CodeInvalid)
}

// TestANumberedWriteIsTwoChanges counts the changes to the store. Each write stores its key and its answer. Each batch
// stores the group's record and the applied index.
func TestANumberedWriteIsTwoChanges(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 4)
	seq := uint64(0)
	for n := range 5 {
		var entries []entry
		for i := range n + 1 {
			e := entry{stamp: epoch + int64(n)}
			for shard := range 4 {
				seq++
				e.commands = append(e.commands, EncodeCommand(numbered(shardmap.ShardID(shard), alice, seq, seq, put(fmt.Sprint("k", i), "v"))))
			}
			entries = append(entries, e)
		}
		r.apply(t, entries...)
		if want := 2 + 2*4*(n+1); n > 0 && r.changeCount != want {
			t.Fatalf("%d entries of 4 writes made %d changes, want %d", n+1, r.changeCount, want)
		}
	}
	// The group's record is written only if its time changes. A large answer is overwritten
	// without a deletion.
	r.applyOne(t, epoch+4, plain(0, put("large", strings.Repeat("v", leftoverBytesMax))))
	for range 3 {
		seq++
		r.applyOne(t, epoch+4, numbered(0, alice, seq, seq, get("large"), put("k", "v")))
		if r.changeCount != 3 {
			t.Fatalf("a write made %d changes, want 3", r.changeCount)
		}
	}
}

// TestTheDigestDoesNotSeeSlots checks that the digest does not depend on slots or leftovers.
func TestTheDigestDoesNotSeeSlots(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	for seq := range uint64(5) {
		r.applyOne(t, epoch, numbered(0, alice, seq+1, 1, put("k", "v")))
	}
	r.applyOne(t, epoch, numbered(0, alice, 6, 4, put("k", "v")))
	r.applyOne(t, epoch, numbered(0, SessionID{Client: 1, Birth: epoch}, 1, 1, put("k", "v")))
	if got, want := r.slots(t), "0:1 0:6 1:2x 2:3x 3:4 4:5"; got != want {
		t.Fatalf("the slots hold %q, want %q", got, want)
	}
	want := r.digests(t)
	if want[0].Answers != 4 || want[0].Writes != 7 {
		t.Fatalf("the digest is %+v, want 4 answers and 7 writes", want[0])
	}
	// Rearrange the store as another copy might have it: without leftovers, and with the answers in other slots.
	b := r.replica.NewBatch()
	slotKey := func(s slot) []byte { return answerLocation{shard: 0, inc: 1, id: alice, slot: s}.append(nil) }
	for oldSlot, newSlot := range map[slot]slot{3: 20, 4: 2, 0: 1} {
		stored, ok, err := r.replica.Get(slotKey(oldSlot))
		if err != nil || !ok {
			t.Fatalf("reading slot %d: found is %v, error %v", oldSlot, ok, err)
		}
		b.Delete(slotKey(oldSlot))
		b.Set(slotKey(newSlot), stored)
	}
	r.index++
	b.SetApplied(r.index, 1, raft.Membership{})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	r.restart(t)
	if got, want := r.slots(t), "0:1 1:6 2:5 20:4"; got != want {
		t.Fatalf("the slots hold %q, want %q", got, want)
	}
	if got := r.digests(t); got != want {
		t.Fatalf("the digest was %+v, and is %+v", want[0], got[0])
	}
	for seq := uint64(4); seq <= 6; seq++ {
		if a := r.applyOne(t, epoch, numbered(0, alice, seq, 1, put("k", "v"))); !a.Replayed {
			t.Fatalf("a retry of write %d got %s, want the recorded answer", seq, show(a))
		}
	}
}

// TestTheWriteCountSurvives checks that a shard's write count survives the deletion of the answers that store it.
func TestTheWriteCountSurvives(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(0, put("large", strings.Repeat("v", leftoverBytesMax))))
	want := uint64(1)
	check := func() {
		t.Helper()
		r.restart(t)
		if got := r.machine.shards[0].Writes; got != want || r.digests(t)[0].Writes != want {
			t.Fatalf("after a restart the write count is %d, and %d in the digest, want %d", got, r.digests(t)[0].Writes, want)
		}
	}
	check()
	for seq := uint64(1); seq <= 3; seq++ {
		r.applyOne(t, epoch, numbered(0, alice, seq, 1, put("k", "v"), put("k", "v"), get("large")))
		want += 2
		check()
	}
	r.applyOne(t, epoch, numbered(0, alice, 4, 4, get("k"))) // This write deletes the large answers.
	check()
	r.applyOne(t, epoch+sessionLifetime.Milliseconds(), TimeOnly{})
	if got := r.digests(t)[0]; got.Answers != 0 {
		t.Fatalf("the digest is %+v, want no answers after the session has ended", got)
	}
	check()
}

// TestAnswersOfAnotherCopyDoNotCount checks that answers of another incarnation are ignored.
func TestAnswersOfAnotherCopyDoNotCount(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, numbered(0, alice, 1, 1, put("k", "v")))
	want := r.digests(t)
	b := r.replica.NewBatch()
	// Store answers in a wrong incarnation of shard 0, and in a shard that the group does not have.
	for shard, inc := range map[shardmap.ShardID]Incarnation{0: 9, 3: 1} {
		var e encoder
		closedAnswer("").encode(&e, answerHead{writes: 100, seq: 50, lowest: 50})
		b.Set(answerLocation{shard: shard, inc: inc, id: alice}.append(nil), e.b)
	}
	r.index++
	b.SetApplied(r.index, 1, raft.Membership{})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	r.restart(t)
	if got := r.digests(t); got != want {
		t.Fatalf("the digest was %+v, and is %+v", want[0], got[0])
	}
	if got := r.writes(t); got[0] != 1 || r.machine.sessionTotals.sessions != 1 {
		t.Fatalf("the shard has %d writes and the group %d sessions, want 1 of each", got[0], r.machine.sessionTotals.sessions)
	}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, put("k", "v"))); !a.Replayed || r.machine.shards[0].Writes != 1 {
		t.Fatalf("after a retry the shard has %d writes and the answer is %s, want 1 write and the recorded answer", r.machine.shards[0].Writes, show(a))
	}
}

// TestAnAnswerInTwoSlotsIsDamage checks that Reload rejects a state with the same answer in two slots. The machine
// never writes such a state.
func TestAnAnswerInTwoSlotsIsDamage(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, numbered(0, alice, 1, 1, put("k", "v")))
	b := r.replica.NewBatch()
	var e encoder
	closedAnswer("").encode(&e, answerHead{writes: 1, seq: 1, lowest: 1})
	b.Set(answerLocation{shard: 0, inc: r.machine.shards[0].Incarnation, id: alice, slot: 5}.append(nil), e.b)
	r.index++
	b.SetApplied(r.index, 1, raft.Membership{})
	if err := b.Commit(); err != nil {
		t.Fatal(err)
	}
	if _, err := New(rigGroup).Reload(r.replica); !errors.Is(err, errMalformed) {
		t.Fatalf("reloading the machine returned %v, want errMalformed", err)
	}
}

// TestManyOpenAnswers checks that the queue of answers stays sorted.
func TestManyOpenAnswers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table, s := newSessions(new(tally)), new(sessionState)
		var want []uint64
		for seq := uint64(1); seq < 200; seq++ {
			lowest := s.lowest
			if len(want) > 0 && rapid.IntRange(0, 3).Draw(t, "raises") == 0 {
				lowest = rapid.Uint64Range(want[0], seq).Draw(t, "lowest")
			}
			ackedCount := slices.IndexFunc(want, func(q uint64) bool { return q >= lowest })
			if ackedCount < 0 {
				ackedCount = len(want)
			}
			if acknowledged := table.acknowledge(s, lowest); len(acknowledged) != ackedCount {
				t.Fatalf("%d answers are gone, want %d", len(acknowledged), ackedCount)
			}
			want = want[ackedCount:]
			number := seq
			if rapid.Bool().Draw(t, "skips") {
				seq++
				// Add the higher number first.
				if rapid.Bool().Draw(t, "back") && seq-1 >= s.lowest {
					table.add(s, newKeptAnswer(seq, s))
					want = append(want, seq)
				}
			}
			table.add(s, newKeptAnswer(number, s))
			want = append(want, number)
			slices.Sort(want)
			var got []uint64
			for _, k := range s.answers() {
				got = append(got, k.seq)
			}
			if !slices.Equal(got, want) || table.totals.answers != len(want) || s.bytes != 10*len(want) {
				t.Fatalf("the queue has %v, counted as %d answers and %d bytes; want %v, with 10 bytes each", got, table.totals.answers, s.bytes, want)
			}
		}
	})
}

func newKeptAnswer(seq uint64, s *sessionState) keptAnswer {
	return keptAnswer{seq: seq, size: 10, slot: s.slots.lowestFree()}
}

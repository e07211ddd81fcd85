package machine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// newExportingRig returns a rig whose shard 0 is being exported by migration 6.
func newExportingRig(t *testing.T) (*rig, *migration) {
	t.Helper()
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	x := &migration{from: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(r, t, MoveBeginExport, nil)
	return r, x
}

// TestACancelOfAnotherMoveIsRefused checks that an entry with a higher migration ID cannot end the move that is in
// progress.
func TestACancelOfAnotherMoveIsRefused(t *testing.T) {
	asLaterMove := func(c *MoveEntry) { c.ID = 7 }
	r, x := newExportingRig(t)
	if a := x.applyStep(r, t, MoveCancelExport, asLaterMove); a.Refused != CodeBusy {
		t.Errorf("while it is exported: %v", a.Refused)
	}
	x.mustApplyStep(r, t, MoveHandOff, nil)
	if a := x.applyStep(r, t, MoveCancelExport, asLaterMove); a.Refused != CodeBusy {
		t.Errorf("handed off: %v", a.Refused)
	}
	if a := x.applyStep(r, t, MoveDeleteCopy, func(c *MoveEntry) { c.ID = 5 }); a.Refused == CodeOK && r.machine.shards[0].State != ShardHandedOff {
		t.Error("a copy was deleted by another move")
	}
	x.mustApplyStep(r, t, MoveTakeBack, nil)
	if sh := r.machine.shards[0]; sh.State != ShardOwned || sh.Generation != 3 {
		t.Errorf("after MoveTakeBack the shard is %+v", sh.ShardRecord)
	}
	if a := x.applyStep(r, t, MoveCancelExport, asLaterMove); a.Refused != CodeOK {
		t.Errorf("a move that never began cannot be ended: %s", a.Message)
	}
	if a := x.applyStep(r, t, MoveBeginExport, func(c *MoveEntry) { c.ID, c.Generation = 7, 3 }); a.Refused == CodeOK {
		t.Error("a move begins that was ended before")
	}
}

// TestARewrittenKeyAppearsOnceInAPage checks that a key that was written many times appears only once in a page, after
// the cleared span that contained it.
func TestARewrittenKeyAppearsOnceInAPage(t *testing.T) {
	r, _ := newExportingRig(t)
	for range 1000 {
		r.applyOne(t, epoch, plain(0, appendTo("hot", "x")))
	}
	r.applyOne(t, epoch, plain(0, Op{Kind: OpClear, Span: Span{Prefix: []byte("h")}}, put("hot", "again")))
	r.view(t, func(view *statestore.View) error {
		p, err := TouchedSince(view, 0, r.machine.shards[0].Incarnation, TouchPosition(0, 0), 1<<20)
		if err != nil || !p.Done || len(p.Items) != 2 || p.Items[0].Kind != itemSpan || p.Items[1].Kind != kindValue {
			t.Errorf("%d items, done %v: %v", len(p.Items), p.Done, err)
		}
		return nil
	})
}

// TestAPageEndsWithinASession checks that the answers of one session may fill several pages.
func TestAPageEndsWithinASession(t *testing.T) {
	r, _ := newExportingRig(t)
	const answers, valueBytes = 64, 1 << 10
	for seq := range uint64(answers) {
		r.applyOne(t, epoch, plain(0, put("big", strings.Repeat("v", valueBytes))))
		r.applyOne(t, epoch, numbered(0, alice, seq+1, 1, Op{Kind: OpPut, Key: []byte("big"), Value: []byte("x"), Previous: true}))
	}
	r.view(t, func(view *statestore.View) error {
		inc := r.machine.shards[0].Incarnation
		var from []byte
		pages, seen := 0, make(map[string]bool)
		for done := false; !done; pages++ {
			p, err := ScanCopy(view, 0, inc, from, 4*valueBytes)
			if err != nil || pages > 200 {
				t.Fatalf("page %d: %v", pages, err)
			}
			size := 0
			for _, item := range p.Items {
				size += item.bytes()
				if seen[string(item.Name)] {
					t.Fatalf("%q comes twice", item.Name)
				}
				seen[string(item.Name)] = true
			}
			if size > 6*valueBytes {
				t.Fatalf("a page of %d bytes", size)
			}
			from, done = p.To, p.Done
		}
		if len(seen) != answers+1 || pages < answers/8 {
			t.Errorf("%d items in %d pages", len(seen), pages)
		}
		return nil
	})
	getDel := Op{Kind: OpDelete, Key: []byte("a"), Previous: true}
	fill := plain(0, put("a", strings.Repeat("v", limits.ValueBytesMax)))
	r.applyOne(t, epoch, fill)
	tooLarge := []Op{getDel, put("a", strings.Repeat("v", limits.ValueBytesMax-1)), getDel, put("a", strings.Repeat("v", limits.ValueBytesMax-1)), getDel}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1000, 1, tooLarge...)); a.Refused != CodeInvalid {
		t.Errorf("an answer of three values of 4 MiB is recorded: %v", a.Refused)
	}
}

// TestClearsAreCountedTogether checks that the limit applies to all clears of a request
// together.
func TestClearsAreCountedTogether(t *testing.T) {
	r, _ := newExportingRig(t)
	const keys = 1_500
	for i := range keys {
		r.applyOne(t, epoch, plain(0, put(fmt.Sprint("k", i), "v")))
	}
	clears := func(n int) (ops []Op) {
		for range n {
			ops = append(ops, Op{Kind: OpClear, Span: Span{Prefix: []byte("k")}})
		}
		return ops
	}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, clears(clearsMax/keys+1)...)); a.Refused != CodeBusy {
		t.Errorf("%d keys are cleared at once: %v", (clearsMax/keys+1)*keys, a.Refused)
	}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, clears(1)...)); a.Refused != CodeOK {
		t.Errorf("a single clear was refused: %s", a.Message)
	}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, clears(clearsMax/keys+1)...)); !a.Replayed {
		t.Errorf("a retry got %v, want the recorded answer", a.Refused)
	}
}

// TestACopyWithTooManyAnswersIsRejected checks that the target rejects a copy with more recorded answers than any
// source can have.
func TestACopyWithTooManyAnswersIsRejected(t *testing.T) {
	r := newRig(t)
	r.apply(t, newEntry(epoch, &Birth{Generation: 1}))
	x := &migration{to: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(r, t, MoveBeginImport, nil)
	from := []byte(nil)
	for seq := uint64(1); seq < 1<<16+10; {
		c := x.MoveEntry
		c.Kind = MoveChunk
		c.From = from
		c.To = []byte{kindAnswer, byte(seq >> 8), byte(seq)}
		for range 4096 {
			c.Items = append(c.Items, MoveItem{Kind: kindAnswer, Name: answerName(alice, seq), Stored: []byte{1, 0, 0}})
			seq++
		}
		if a := r.applyOne(t, epoch, &c); a.Refused != CodeOK {
			t.Fatalf("answer %d: %s", seq, a.Message)
		}
		from = c.To
	}
	if !r.machine.shards[0].imported.Unequal {
		t.Error("the import is not marked as unequal")
	}
}

// TestEveryEntryOfAMoveIsUnderstood applies each kind of move entry. An entry that cannot be applied would stop all
// replicas permanently.
func TestEveryEntryOfAMoveIsUnderstood(t *testing.T) {
	for kind := MoveBeginExport; kind < moveKindsEnd; kind++ {
		r := newRig(t)
		r.assignShards(t, epoch, 1)
		// This fails the test if Apply returns an error.
		r.applyOne(t, epoch, &MoveEntry{Kind: kind, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup})
	}
}

// TestACopyThatCannotBeReadIsAddedUpAgain checks that after a DigestScan has failed, the next entry starts another one.
func TestACopyThatCannotBeReadIsAddedUpAgain(t *testing.T) {
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	r.applyOne(t, epoch, plain(0, put("k", "v")))
	scans := 0
	r.scan = func(s *DigestScan) {
		scans++
		if scans == 1 {
			s.view.Close()
			s.failed.Store(true)
			return
		}
		if err := s.Run(); err != nil {
			t.Error(err)
		}
	}
	x := &migration{from: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(r, t, MoveBeginExport, nil)
	r.applyOne(t, epoch, plain(0, put("l", "w")))
	x.mustApplyStep(r, t, MoveBeginExport, nil)
	r.applyOne(t, epoch, plain(0, put("k", "x")))
	got, hasDigest := r.machine.shards[0].export.Digest()
	r.view(t, func(view *statestore.View) error {
		want, err := DigestCopy(view, 0, r.machine.shards[0].Incarnation, func() bool { return false })
		if !hasDigest || got != want || scans != 2 {
			t.Errorf("after %d scans: %v, the digest is %+v, it should be %+v", scans, hasDigest, got, want)
		}
		return err
	})
}

// TestATimeThatCameWithAShardStays checks that keys which have expired at the source do not
// reappear at a target whose clock is behind.
func TestATimeThatCameWithAShardStays(t *testing.T) {
	source, x := newExportingRig(t)
	target := newRig(t)
	target.apply(t, newEntry(epoch, &Birth{Generation: 1}))
	x.to = target
	source.applyOne(t, epoch, plain(0, put("k", "v"), Op{Kind: OpPut, Key: []byte("gone"), Value: []byte("v"), TTL: 10}))
	x.mustApplyStep(target, t, MoveBeginImport, nil)
	for !x.pull(t, 1<<20) {
	}
	source.applyOne(t, epoch+60_000, TimeOnly{})
	// These entries have the stamps of the target's clock, which is behind.
	x.handOver(t, 1<<20)
	if target.machine.state.Time < epoch+60_000 {
		t.Errorf("the target's time is %d, the source's was %d", target.machine.state.Time, epoch+60_000)
	}
	if got := target.applyOne(t, epoch, plain(0, get("gone"))); got.Refused != CodeOK || got.Results[0].Status != StatusAbsent {
		t.Errorf("the expired key is back: %s", show(got))
	}
}

// TestWhatAPageMayHold checks that WellFormed rejects items that would stop a replica.
func TestWhatAPageMayHold(t *testing.T) {
	good := Record{Version: 1}.appendHead(nil)
	for name, c := range map[string]struct {
		item   MoveItem
		exists bool
	}{
		"no such kind":     {item: MoveItem{Kind: 'Z', Name: []byte("k")}},
		"key":              {item: MoveItem{Kind: kindValue, Stored: good}, exists: true},
		"record":           {item: MoveItem{Kind: kindValue, Name: []byte("k"), Stored: good[:3]}, exists: true},
		"name of answer":   {item: MoveItem{Kind: kindAnswer, Name: []byte("k"), Stored: []byte{0, 0, 0}}, exists: true},
		"answer":           {item: MoveItem{Kind: kindAnswer, Name: answerName(alice, 1), Stored: []byte{1, 0, 9}}, exists: true},
		"answer not there": {item: MoveItem{Kind: kindAnswer, Name: answerName(alice, 1)}},
		"lowest":           {item: MoveItem{Kind: kindAnswer, Name: answerName(alice, 1), Stored: []byte{2, 0, 0}}, exists: true},
		"session":          {item: MoveItem{Kind: itemSession, Name: []byte("k")}},
		"span":             {item: MoveItem{Kind: itemSpan, Stored: []byte{9}}, exists: true},
	} {
		if c.item.WellFormed(c.exists) {
			t.Errorf("%s: the malformed item was accepted", name)
		}
	}
	if i := (&MoveItem{Kind: kindValue, Name: []byte("k"), Stored: good}); !i.WellFormed(true) {
		t.Error("a key is refused")
	}
}

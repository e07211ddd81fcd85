package machine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// newExportingRig returns a rig whose shard 0 is being exported by migration 6.
func newExportingRig(t *testing.T) (*rig, *migration) {
	t.Helper()
	r := newRig(t)
	r.assignShards(t, epoch, 1)
	x := &migration{source: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(r, t, MoveBeginExport, nil)
	return r, x
}

// TestACancelOfAnotherMoveIsRefused checks that an entry with a higher migration ID cannot end the move that is in
// progress.
func TestACancelOfAnotherMoveIsRefused(t *testing.T) {
	asLaterMove := func(c *MoveEntry) { c.ID = 7 }
	r, x := newExportingRig(t)
	if a := x.applyStep(r, t, MoveCancelExport, asLaterMove); a.Refused != CodeBusy {
		t.Errorf("during the export, cancelling another move got %v, want BUSY", a.Refused)
	}
	x.mustApplyStep(r, t, MoveHandOff, nil)
	if a := x.applyStep(r, t, MoveCancelExport, asLaterMove); a.Refused != CodeBusy {
		t.Errorf("after the hand-off, cancelling another move got %v, want BUSY", a.Refused)
	}
	if a := x.applyStep(r, t, MoveDeleteCopy, func(c *MoveEntry) { c.ID = 5 }); a.Refused == CodeOK && r.machine.shards[0].State != ShardHandedOff {
		t.Error("a copy was deleted by another move")
	}
	x.mustApplyStep(r, t, MoveTakeBack, nil)
	if sh := r.machine.shards[0]; sh.State != ShardOwned || sh.Generation != 3 {
		t.Errorf("after MoveTakeBack the shard is %+v, want it owned at generation 3", sh.ShardRecord)
	}
	if a := x.applyStep(r, t, MoveCancelExport, asLaterMove); a.Refused != CodeOK {
		t.Errorf("a move that never began cannot be ended: %s", a.Message)
	}
	if a := x.applyStep(r, t, MoveBeginExport, func(c *MoveEntry) { c.ID, c.Generation = 7, 3 }); a.Refused == CodeOK {
		t.Error("a move has begun although it was cancelled earlier")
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
		if err != nil || !p.Done || len(p.Items()) != 2 || p.Items()[0].Kind != itemSpan || p.Items()[1].Kind != kindValue {
			t.Errorf("the page has %d items, Done is %v, the error is %v; want a last page with the span and then the key", len(p.Items()), p.Done, err)
		}
		return nil
	})
}

// TestTheFirstCopySkipsNewKeys also checks that a page skips only so much, and that nothing is skipped after the hand-off.
func TestTheFirstCopySkipsNewKeys(t *testing.T) {
	r, x := newExportingRig(t)
	const keyCount = 40
	value := strings.Repeat("v", pageExaminedMax*skippedBytesPerRecord/32)
	for i := range keyCount {
		r.applyOne(t, epoch, plain(0, put(fmt.Sprint(i), value)))
	}
	want := func(wantItems, wantPages int) {
		t.Helper()
		sh := r.machine.shards[0]
		items, pages := 0, 0
		r.view(t, func(view *statestore.View) (err error) {
			for p := (CopyPage{}); !p.Done && err == nil && pages <= wantPages; pages++ {
				p, err = ScanCopy(view, 0, sh.Incarnation, p.NextPosition, 2*len(value), x.scanVersionMax(sh))
				items += len(p.Items())
			}
			return err
		})
		if items != wantItems || pages != wantPages {
			t.Errorf("the copy has %d items in %d pages, want %d in %d", items, pages, wantItems, wantPages)
		}
	}
	want(1, 2) // The first write has a version that an older ancillary record may have too.
	x.mustApplyStep(r, t, MoveHandOff, nil)
	want(keyCount, keyCount/2)
}

// TestAPageEndsWithinASession checks that the answers of one session may fill several pages.
func TestAPageEndsWithinASession(t *testing.T) {
	r, _ := newExportingRig(t)
	const answerCount, valueBytes = 64, 1 << 10
	for seq := range uint64(answerCount) {
		r.applyOne(t, epoch, plain(0, put("big", strings.Repeat("v", valueBytes))))
		r.applyOne(t, epoch, numbered(0, alice, seq+1, 1, Op{Kind: OpPut, Key: []byte("big"), Value: []byte("x"), ReturnPrevious: true}))
	}
	r.view(t, func(view *statestore.View) error {
		inc := r.machine.shards[0].Incarnation
		var position []byte
		pageCount, seen := 0, make(map[string]bool)
		for done := false; !done; pageCount++ {
			p, err := ScanCopy(view, 0, inc, position, 4*valueBytes, allVersions)
			if err != nil || pageCount > 200 {
				t.Fatalf("page %d: %v", pageCount, err)
			}
			size := 0
			for _, item := range p.Items() {
				size += item.size()
				if seen[string(item.Name)] {
					t.Fatalf("%q comes twice", item.Name)
				}
				seen[string(item.Name)] = true
			}
			if size > 6*valueBytes {
				t.Fatalf("a page has %d bytes, far more than was asked for", size)
			}
			position, done = p.NextPosition, p.Done
		}
		if len(seen) != answerCount+1 || pageCount < answerCount/8 {
			t.Errorf("the copy has %d items in %d pages, want the key and all answers, in many pages", len(seen), pageCount)
		}
		return nil
	})
	// A page ends only between answers, so the size of a single answer must be limited too.
	getDel := Op{Kind: OpDelete, Key: []byte("a"), ReturnPrevious: true}
	largePut := plain(0, put("a", strings.Repeat("v", limits.ValueBytesMax)))
	r.applyOne(t, epoch, largePut)
	oversizedOps := []Op{getDel, put("a", strings.Repeat("v", limits.ValueBytesMax-1)), getDel, put("a", strings.Repeat("v", limits.ValueBytesMax-1)), getDel}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1000, 1, oversizedOps...)); a.Refused != CodeInvalid {
		t.Errorf("an answer of three values of 4 MiB is recorded: %v", a.Refused)
	}
}

// TestClearsAreCountedTogether checks that clearedKeysMax, the limit on keys cleared in a moving shard, applies to all
// clears of a request together.
func TestClearsAreCountedTogether(t *testing.T) {
	r, _ := newExportingRig(t)
	const keyCount = 1_500
	for i := range keyCount {
		r.applyOne(t, epoch, plain(0, put(fmt.Sprint("k", i), "v")))
	}
	clears := func(n int) (ops []Op) {
		for range n {
			ops = append(ops, Op{Kind: OpClear, Span: Span{Prefix: []byte("k")}})
		}
		return ops
	}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, clears(clearedKeysMax/keyCount+1)...)); a.Refused != CodeBusy {
		t.Errorf("clearing %d keys at once got %v, want BUSY", (clearedKeysMax/keyCount+1)*keyCount, a.Refused)
	}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, clears(1)...)); a.Refused != CodeOK {
		t.Errorf("a single clear was refused: %s", a.Message)
	}
	if a := r.applyOne(t, epoch, numbered(0, alice, 1, 1, clears(clearedKeysMax/keyCount+1)...)); !a.Replayed {
		t.Errorf("a retry got %v, want the recorded answer", a.Refused)
	}
}

// TestACopyWithTooManyAnswersIsRejected checks that the target rejects a copy with more recorded answers than any
// source can have.
func TestACopyWithTooManyAnswersIsRejected(t *testing.T) {
	r := newRig(t)
	r.apply(t, newEntry(epoch, &Birth{Generation: 1}))
	x := &migration{target: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(r, t, MoveBeginImport, nil)
	position := []byte(nil)
	for seq := uint64(1); seq < 1<<16+10; {
		c := x.MoveEntry
		c.Kind = MoveChunk
		c.From = position
		c.To = []byte{kindAnswer, byte(seq >> 8), byte(seq)}
		for range 4096 {
			c.Items = append(c.Items, MoveItem{Kind: kindAnswer, Name: answerName(alice, seq), Stored: []byte{1, 0, 0}})
			seq++
		}
		if a := r.applyOne(t, epoch, &c); a.Refused != CodeOK {
			t.Fatalf("answer %d: %s", seq, a.Message)
		}
		position = c.To
	}
	if !r.machine.shards[0].importState.Unequal {
		t.Error("the import is not marked as unequal")
	}
}

// TestEveryEntryOfAMoveIsUnderstood applies each kind of move entry. An entry that cannot be applied would stop all
// replicas permanently.
func TestEveryEntryOfAMoveIsUnderstood(t *testing.T) {
	for kind := MoveBeginExport; kind <= MoveRelease; kind++ {
		if kind > MoveSettle && kind < MoveRelease {
			continue
		}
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
	scanCount := 0
	r.runScan = func(s *DigestScan) {
		scanCount++
		if scanCount == 1 {
			s.view.Close()
			s.failed.Store(true)
			return
		}
		if err := s.Run(nil); err != nil {
			t.Error(err)
		}
	}
	x := &migration{source: r, stamp: epoch, MoveEntry: MoveEntry{Shard: movedShard, ID: 6, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(r, t, MoveBeginExport, nil)
	r.applyOne(t, epoch, plain(0, put("l", "w")))
	x.mustApplyStep(r, t, MoveBeginExport, nil)
	r.applyOne(t, epoch, plain(0, put("k", "x")))
	got, hasDigest := r.machine.shards[0].export.Digest()
	r.view(t, func(view *statestore.View) error {
		want, err := DigestCopy(view, 0, &r.machine.shards[0].ShardRecord, func(int) error { return nil })
		if !hasDigest || got != want || scanCount != 2 {
			t.Errorf("after %d scans (want 2), hasDigest is %v and the digest is %+v, want %+v", scanCount, hasDigest, got, want)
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
	x.target = target
	source.applyOne(t, epoch, plain(0, put("k", "v"), Op{Kind: OpPut, Key: []byte("gone"), Value: []byte("v"), TTL: 10}))
	x.mustApplyStep(target, t, MoveBeginImport, nil)
	for !x.copyPage(t, 1<<20) {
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
	validRecord := Record{Version: 1}.appendHead(nil)
	// Each case is named after the part of the item that is malformed. The content of an answer begins with the
	// session's lowest number, the flags and the number of results.
	for name, c := range map[string]struct {
		item   MoveItem
		exists bool
	}{
		"no such kind":     {item: MoveItem{Kind: 'Z', Name: []byte("k")}},
		"key":              {item: MoveItem{Kind: kindValue, Stored: validRecord}, exists: true},
		"record":           {item: MoveItem{Kind: kindValue, Name: []byte("k"), Stored: validRecord[:3]}, exists: true},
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
	if i := (&MoveItem{Kind: kindValue, Name: []byte("k"), Stored: validRecord}); !i.WellFormed(true /* exists */) {
		t.Error("a well-formed key item was rejected")
	}
}

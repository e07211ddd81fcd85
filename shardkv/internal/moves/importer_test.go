package moves

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// TestAHandOffIsAskedForOnlyAfterASuccess checks that after a lost response, the importer first copies the latest
// changes before it asks for the hand-off again.
func TestAHandOffIsAskedForOnlyAfterASuccess(t *testing.T) {
	target := Target{ImportStatus: &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardImporting}, Import: machine.Import{HasAllChunks: true, ChangesPosition: machine.TouchPosition(1, 0)}}}
	var importer Importer
	now := time.Now()
	next := func() *flotillav1.PullRequest {
		now = now.Add(time.Minute)
		return importer.Next(now, target).Request
	}
	q := next()
	importer.OnResponse(now, q, &flotillav1.PullResponse{To: q.From, Done: true, Checksum: wireform.ItemsChecksum(nil)})
	q = next()
	if q.GetWant() != flotillav1.PullRequest_WANT_HAND_OFF {
		t.Fatalf("with nothing left to copy, the importer asks for %v, want the hand-off", q.GetWant())
	}
	importer.OnResponse(now, q, nil)
	q = next()
	if q.GetWant() != flotillav1.PullRequest_WANT_TOUCHED {
		t.Fatalf("after a lost response, the importer asks for %v, want the changes", q.GetWant())
	}
}

// TestTheReadBackGoesOnWhereItWas checks that a new leader continues to compare the served copy with the source's,
// from the position that the old leader has committed.
func TestTheReadBackGoesOnWhereItWas(t *testing.T) {
	target := Target{ImportStatus: &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardOwned, Unverified: true}}}
	var importer Importer
	now := time.Now()
	var cursor []byte
	for page := range comparedPagesDefault {
		action := importer.Next(now, target)
		if !bytes.Equal(action.Request.GetFrom(), cursor) {
			t.Fatalf("page %d begins at %q, want the end of the previous page", page, action.Request.GetFrom())
		}
		cursor = []byte{'k', byte(page)}
		importer.OnResponse(now, action.Request, &flotillav1.PullResponse{Frozen: true, To: cursor, Checksum: wireform.ItemsChecksum(nil)})
		importer.OnCompared(now, importer.Next(now, target).PageToCompare, machine.Difference{}, nil)
	}
	action := importer.Next(now, target)
	if len(action.Entries) != 1 || action.Entries[0].Kind != machine.MoveCompared || !bytes.Equal(action.Entries[0].To, cursor) {
		t.Fatalf("after %d pages the next action is %+v, want an entry that commits the progress", comparedPagesDefault, action)
	}
	target.Import.ComparePosition = cursor
	var nextLeader Importer
	if action := nextLeader.Next(now, target); !bytes.Equal(action.Request.GetFrom(), cursor) {
		t.Errorf("another leader begins at %q, want the committed position", action.Request.GetFrom())
	}
}

// TestOnlyAFrozenCopyIsComparedWith checks that a page is not used if the source's leader has
// not applied HandOff yet.
func TestOnlyAFrozenCopyIsComparedWith(t *testing.T) {
	target := Target{ImportStatus: &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardOwned, Unverified: true}}}
	for _, isFrozen := range []bool{true, false} {
		var importer Importer
		now := time.Now()
		action := importer.Next(now, target)
		if action.Request.GetWant() != flotillav1.PullRequest_WANT_SCAN {
			t.Fatalf("the next action is %+v, want a request for a page", action)
		}
		importer.OnResponse(now, action.Request, &flotillav1.PullResponse{Frozen: isFrozen, Checksum: wireform.ItemsChecksum(nil)})
		action = importer.Next(now.Add(time.Minute), target)
		if (action.PageToCompare != nil) != isFrozen || (action.Request != nil) == isFrozen {
			t.Fatalf("after a page with Frozen = %v the next action is %+v, want a comparison only if the copy is frozen", isFrozen, action)
		}
	}
}

// TestOnlyTheSourcesLogEndsAMove checks that the target drops an import only if the source's log has ended the move.
// After any other refusal, the shard may already be handed off.
func TestOnlyTheSourcesLogEndsAMove(t *testing.T) {
	target := Target{ImportStatus: &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardImporting}}}
	for _, hasEnded := range []bool{true, false} {
		var importer Importer
		now := time.Now()
		action := importer.Next(now, target)
		importer.OnResponse(now, action.Request, &flotillav1.PullResponse{Code: flotillav1.Code_INVALID, Ended: hasEnded})
		action = importer.Next(now.Add(time.Minute), target)
		if isDropped := len(action.Entries) == 1 && action.Entries[0].Kind == machine.MoveDropImport; isDropped != hasEnded {
			t.Fatalf("after a refusal with Ended = %v the next action is %+v, want DropImport only if the move has ended", hasEnded, action)
		}
	}
}

// TestAMalformedPageIsNotCommitted checks that the importer does not propose a malformed page, which would stop every
// replica of the target.
func TestAMalformedPageIsNotCommitted(t *testing.T) {
	for name, item := range map[string]*flotillav1.MoveItem{
		"no such kind": {Kind: 'Z', Name: []byte("k")},
		"a kind that is valid only if truncated to a byte": {Kind: 256 + 'k', Name: []byte("k"), There: true, Stored: append(make([]byte, 16), 'v')},
		"half of a record":          {Kind: 'k', Name: []byte("k"), There: true, Stored: make([]byte, 3)},
		"an answer without content": {Kind: 'a', Name: make([]byte, 24)},
	} {
		page := &flotillav1.PullResponse{Items: []*flotillav1.MoveItem{item}, To: []byte{'k'}, Done: true}
		page.Checksum = wireform.ItemsChecksum(page.Items)
		var importer Importer
		target := Target{ImportStatus: &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardImporting}}}
		now := time.Now()
		action := importer.Next(now, target)
		importer.OnResponse(now, action.Request, page)
		action = importer.Next(now.Add(time.Minute), target)
		if action.Chunk != nil {
			t.Errorf("%s: the malformed page was proposed", name)
		}
	}
}

// TestCopiesAreThrottled checks that a shard is copied at the limit, and not much slower.
func TestCopiesAreThrottled(t *testing.T) {
	items := []*flotillav1.MoveItem{{Kind: 'k', Name: []byte("k"), There: true, Stored: make([]byte, 1<<20)}}
	const copyBytesPerSecond = 64 << 20
	importers := NewImporters()
	importers.SetRate(copyBytesPerSecond)
	importer, target, now := importers.Importer(ImportID{}, 0), Target{ImportStatus: new(machine.ImportStatus)}, time.Unix(1000, 0)
	target.Record.State = machine.ShardImporting
	const duration = 2 * time.Second
	copiedBytes := 0
	for end := now.Add(duration); now.Before(end); {
		switch action := importer.Next(now, target); {
		case action.Request != nil:
			copiedBytes += len(items[0].Stored)
			position := fmt.Appendf(nil, "%09d", copiedBytes)
			now = now.Add(10 * time.Millisecond) // The request takes most of the time that the rate allows.
			importer.OnResponse(now, action.Request, &flotillav1.PullResponse{Items: items, Checksum: wireform.ItemsChecksum(items), To: position})
		case action.Chunk != nil:
			target.Import.ChunkPosition = action.Chunk.entry.To
			importer.OnChunkApplied(now, action.Chunk, true /* ok */)
		default:
			if action.Delay <= 0 {
				t.Fatal("the importer has no action and no time to wait")
			}
			now = now.Add(action.Delay)
		}
	}
	if rate := float64(copiedBytes) / duration.Seconds() / copyBytesPerSecond; rate > 1.02 || rate < 0.9 {
		t.Errorf("the rate is %.2f times the limit, want 0.9 to 1.02", rate)
	}
}

func TestOnlyTheFirstCopyWaitsForDiskSpace(t *testing.T) {
	for _, test := range []struct {
		name      string
		progress  machine.Import
		wantPause bool
	}{
		{"the first copy", machine.Import{Attempt: 1}, true},
		{"a cancelled copy", machine.Import{Attempt: 1, Cancelled: true}, false},
		{"the changes, which may follow the hand-off", machine.Import{Attempt: 1, HasAllChunks: true}, false},
		{"a second copy", machine.Import{Attempt: 2}, false},
	} {
		target := Target{ImportStatus: &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardImporting}, Import: test.progress}, FullDisks: "n2"}
		var importer Importer
		action := importer.Next(time.Now(), target)
		if isPaused := action.Request.GetWant() == flotillav1.PullRequest_WANT_BACKLOG; isPaused != test.wantPause {
			t.Errorf("%s: got %+v, want a pause: %t", test.name, action, test.wantPause)
		}
	}
}

func TestALostSourceDoesNotAcquitACopyThatDiffers(t *testing.T) {
	target := Target{ImportStatus: &machine.ImportStatus{Record: machine.ShardRecord{State: machine.ShardOwned, Unverified: true}}}
	for name, response := range map[string]*flotillav1.PullResponse{
		"the source knows no such move": {Code: flotillav1.Code_INVALID, Ended: true},
		"the source is not frozen":      {Checksum: wireform.ItemsChecksum(nil)},
	} {
		importer := Importer{phase: differing, isByDigests: true, sourceLost: true, mismatch: mismatchState{rechecks: rechecksMax}}
		now := time.Now()
		// Clients must not get wrong values for as long as the search takes.
		target.Import.Unequal = false
		if action := importer.Next(now, target); len(action.Entries) != 1 || action.Entries[0].Kind != machine.MoveDiffers {
			t.Fatalf("%s: the first action is %+v, want an entry that records the difference", name, action)
		}
		importer.OnApplied(now, true)
		target.Import.Unequal = true
		search := importer.Next(now, target).Request
		if search.GetWant() != flotillav1.PullRequest_WANT_SCAN {
			t.Fatalf("the importer asks for %v, want a page", search)
		}
		importer.OnResponse(now, search, response)
		if action := importer.Next(now, target); action.Entries != nil || action.Request != nil {
			t.Errorf("%s: the next action is %+v, want a wait for an operator", name, action)
		}
	}
}

// TestAForcedFinishEndsAQuarantineFirst has a copy that was verified before the source's majority turned out to differ.
// Its clients must not wait for the source, which may be down.
func TestAForcedFinishEndsAQuarantineFirst(t *testing.T) {
	status := &machine.ImportStatus{
		Record: machine.ShardRecord{State: machine.ShardOwned, Quarantined: true},
		Import: machine.Import{Unequal: true, Verified: true},
	}
	importer := Importer{mismatch: mismatchState{isForced: true}}
	if action := importer.Next(time.Now(), Target{ImportStatus: status}); len(action.Entries) != 1 || action.Entries[0].Kind != machine.MoveVerified {
		t.Errorf("the action is %+v, want an entry that ends the quarantine", action)
	}
}

func TestAdviceDoesNotPromiseTheCopiesOfARecoveredSource(t *testing.T) {
	status := &machine.ImportStatus{
		Shard:  7,
		Record: machine.ShardRecord{State: machine.ShardOwned, Unverified: true, Migration: 9, Peer: 2},
		Import: machine.Import{Unequal: true},
	}
	importers, id := NewImporters(), ImportID{Group: 3, Shard: 7, Move: 9}
	importer := importers.Importer(id, 0 /* comparedPages */)
	expect := func(wantAdvice, wantWait string) {
		t.Helper()
		importer.Next(time.Now(), Target{ImportStatus: status})
		if got := importers.AdviceIfStuck(id.Group, status); !strings.Contains(got, wantAdvice) {
			t.Errorf("the advice is %q, want %q in it", got, wantAdvice)
		}
		if got := importer.report.waitingFor; !strings.Contains(got, wantWait) {
			t.Errorf("the move waits for %q, want %q in it", got, wantWait)
		}
	}
	expect("keeps the old copies of shard 7 in group 2", "both copies are kept")
	importers.MarkSourceLost(id)
	expect("holds up the recovery of group 2, which may have lost its old copies of shard 7", "may have lost its copy")
}

package machine

import (
	"bytes"
	"fmt"
	"math"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// migration is a move of shard 0 between two rigs. The test drives it as the target's leader
// would.
type migration struct {
	source, target *rig
	MoveEntry
	stamp int64
}

const movedShard shardmap.ShardID = 0

// applyStep applies an entry of the move to r. If the function editEntry is not nil, it may change the entry first.
func (x *migration) applyStep(r *rig, t fataler, kind MoveKind, editEntry func(*MoveEntry)) *Answer {
	c := x.MoveEntry
	c.Kind = kind
	if editEntry != nil {
		editEntry(&c)
	}
	return r.applyOne(t, x.stamp, &c)
}

func (x *migration) mustApplyStep(r *rig, t fataler, kind MoveKind, editEntry func(*MoveEntry)) {
	t.Helper()
	if a := x.applyStep(r, t, kind, editEntry); a.Refused != CodeOK {
		t.Fatalf("entry %d of the move was refused: %s", kind, a.Message)
	}
}

// view calls the function read with a view of the rig's store.
func (r *rig) view(t fataler, read func(*statestore.View) error) {
	t.Helper()
	view, err := r.replica.View()
	if err == nil {
		err = read(view)
		view.Close()
	}
	if err != nil {
		t.Fatalf("read: %v", err)
	}
}

func (x *migration) scanVersionMax(sh *Shard) uint64 {
	status := ExportStatus{sh.ID, sh.ShardRecord, *sh.export}
	return status.ScanVersionMax(&sh.ShardRecord)
}

// readPage returns the source's page of the given kind that follows a position.
func (x *migration) readPage(t fataler, kind MoveKind, position []byte, bytesMax int) movePage {
	if x.source.hasPinnedPages {
		return pinnedPage(t, x.source, kind, position, bytesMax)
	}
	source := x.source.machine.shards[movedShard]
	var p CopyPage
	x.source.view(t, func(view *statestore.View) (err error) {
		if kind == MoveChanges {
			p, err = TouchedSince(view, movedShard, source.Incarnation, position, bytesMax)
		} else {
			p, err = ScanCopy(view, movedShard, source.Incarnation, position, bytesMax, x.scanVersionMax(source))
		}
		return err
	})
	return movePage{items: p.Items(), next: p.NextPosition, done: p.Done}
}

// copyPage copies one page of the initial scan or of the changes that follow it. It reports whether the source has
// nothing more to send.
func (x *migration) copyPage(t fataler, bytesMax int) (done bool) {
	t.Helper()
	importState, source := x.target.machine.shards[movedShard].importState, x.source.machine.shards[movedShard]
	kind, position := MoveChunk, importState.ChunkPosition
	if importState.HasAllChunks {
		kind, position = MoveChanges, importState.ChangesPosition
	}
	p := x.readPage(t, kind, position, bytesMax)
	if importState.HasAllChunks && p.done && bytes.Equal(p.next, position) {
		return true
	}
	setPage := func(c *MoveEntry) {
		c.From = bytes.Clone(position)
		c.To = p.next
		c.Done = p.done && kind == MoveChunk
		c.Items = p.items
		if kind == MoveChunk {
			c.Verification = source.Verification
		}
		c.ChangesStart = TouchPosition(source.ExportIndex, 0)
	}
	digestBefore := importState.Digest
	x.mustApplyStep(x.target, t, kind, setPage)
	digestAfter := x.target.machine.shards[movedShard].importState.Digest
	if a := x.applyStep(x.target, t, kind, setPage); a.Refused == CodeOK && !bytes.Equal(position, p.next) {
		t.Fatalf("the same page was taken twice: the digest was %v, %v, and is %v", digestBefore, digestAfter, x.target.machine.shards[movedShard].importState.Digest)
	}
	return kind == MoveChanges && p.done
}

// handOver hands the shard off and makes the target serve it.
func (x *migration) handOver(t fataler, bytesMax int) {
	t.Helper()
	x.mustApplyStep(x.source, t, MoveHandOff, nil)
	if a := x.applyStep(x.source, t, MoveCancelExport, nil); a.Refused == CodeOK {
		t.Fatalf("a hand-off was taken back")
	}
	// A repeated MoveBeginExport must not be refused.
	x.mustApplyStep(x.source, t, MoveBeginExport, nil)
	for !x.copyPage(t, bytesMax) {
	}
	x.mustApplyStep(x.target, t, MoveActivate, x.handOffState(t))
	if sourceClock, targetClock := x.source.machine.state.Moment, x.target.machine.state.Moment; x.target.machine.Level() > protocol.Level1 && targetClock < sourceClock {
		t.Fatalf("the target's hybrid logical clock is %d, the source's was %d", targetClock, sourceClock)
	}
}

// handOffState returns a function that fills in a MoveActivate with the state that the source has handed off.
func (x *migration) handOffState(t fataler) func(*MoveEntry) {
	t.Helper()
	source := x.source.machine.shards[movedShard]
	digest, ok := source.export.Digest()
	if !ok {
		t.Fatalf("the source has no digest")
	}
	var decisions []*Decision
	x.source.view(t, func(view *statestore.View) (err error) {
		decisions, err = ReadDecisions(view, movedShard)
		return err
	})
	return func(c *MoveEntry) {
		c.To = x.target.machine.shards[movedShard].importState.ChangesPosition
		c.Time = source.HandOffTime
		c.Writes = source.Writes
		c.Digest = digest
		c.Ended = source.Ended
		c.Decisions = decisions
		c.Moment = x.source.machine.state.Moment
	}
}

// TestAMoveDoesNotShow moves a shard back and forth between two groups, while clients write to it and both groups
// restart. All answers, and in the end all keys, must match those of a single group.
func TestAMoveDoesNotShow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b, s := newRig(t), newRig(t), new(spec)
		logGen := newLogGenerator(movedShard)
		log := logGen.log(t)
		s.apply(log[0].stamp, log[0].commands)
		a.apply(t, log[0].entry())
		b.apply(t, newEntry(log[0].stamp, &Birth{Generation: 1}))
		var x *migration
		owner, nonOwner := a, b
		id, generation := MigrationID(0), uint64(1)
		for i, logEntry := range log[1:] {
			// Split the commands into one entry for each group, and note which group answers each command.
			entries := map[*rig]*entry{a: {stamp: logEntry.stamp}, b: {stamp: logEntry.stamp}}
			if owner == a {
				entries[b].stamp -= rapid.Int64Range(0, 400).Draw(t, "behind")
			}
			var answeringRigs []*rig
			for _, c := range logEntry.commands {
				receiver := a
				switch c := c.(type) {
				case *Write:
					if c.Shard == movedShard {
						receiver = owner
					}
				case *Outcome:
					if c.Shard == movedShard {
						receiver = owner
					}
				case *Prepare, *Decide, *Resolve, *AskVerdict, *Forget:
					// All transactions use only the moved shard.
					receiver = owner
				case *RaiseLevel, *EndSessions:
					// Both groups apply these commands.
					entries[b].commands = append(entries[b].commands, EncodeCommand(c))
				}
				entries[receiver].commands = append(entries[receiver].commands, EncodeCommand(c))
				answeringRigs = append(answeringRigs, receiver)
			}
			got := map[*rig][]*Answer{}
			for _, r := range []*rig{a, b} {
				if len(entries[r].commands) == 0 {
					entries[r].commands = [][]byte{EncodeCommand(TimeOnly{})}
				}
				got[r] = r.apply(t, *entries[r])
			}
			for j, want := range s.apply(logEntry.stamp, logEntry.commands) {
				answers := got[answeringRigs[j]]
				got[answeringRigs[j]] = answers[1:]
				switch logEntry.commands[j].(type) {
				case *RaiseLevel, *EndSessions:
					got[b] = got[b][1:]
				}
				if show(answers[0]) != show(want) {
					t.Fatalf("entry %d command %d %s:\n  got  %s\n  want %s", i, j, showCommand(logEntry.commands[j]), show(answers[0]), show(want))
				}
			}
			// If the level was just raised, the next entry may set the time back. Apply such an entry to both groups
			// and to the spec now. Otherwise an entry of the move would set the time back, and the spec would not see
			// that.
			if IsTimeAhead(s.level, s.time, logEntry.stamp) {
				s.apply(logEntry.stamp, nil)
				a.applyOne(t, entries[a].stamp, TimeOnly{})
				b.applyOne(t, entries[b].stamp, TimeOnly{})
			}
			a.checkTally(t)
			b.checkTally(t)
			if rapid.IntRange(0, 7).Draw(t, "restart") == 0 {
				rapid.SampledFrom([]*rig{a, b}).Draw(t, "restarted group").restart(t)
			}
			if x == nil && rapid.Bool().Draw(t, "begins") {
				id++
				x = &migration{source: owner, target: nonOwner, MoveEntry: MoveEntry{Shard: movedShard, ID: id, Generation: generation, Attempt: 1, Peer: rigGroup}}
				x.stamp = logEntry.stamp
				x.mustApplyStep(nonOwner, t, MoveBeginImport, nil)
				x.mustApplyStep(owner, t, MoveBeginExport, nil)
			}
			if x == nil {
				continue
			}
			x.stamp = logEntry.stamp
			// If the target already serves the shard, the move only needs to be finished.
			if owner == x.target {
				if rapid.Bool().Draw(t, "verified") {
					x.finish(t)
					x = nil
				}
				continue
			}
			pageBytes := rapid.SampledFrom([]int{1, 20, 200, 1 << 20}).Draw(t, "page")
			done := false
			for range rapid.IntRange(0, 3).Draw(t, "pages") {
				done = x.copyPage(t, pageBytes)
			}
			switch choice := rapid.IntRange(0, 9).Draw(t, "then"); {
			case choice == 0:
				// Cancel the move.
				x.mustApplyStep(owner, t, MoveCancelExport, nil)
				x.mustApplyStep(nonOwner, t, MoveDropImport, nil)
				if a := x.applyStep(owner, t, MoveBeginExport, nil); a.Refused == CodeOK {
					t.Fatalf("a move that was cancelled began")
				}
				x = nil
			case choice == 1:
				// Restart the copy.
				x.Attempt++
				x.mustApplyStep(nonOwner, t, MoveBeginImport, nil)
			case done && choice < 8 && len(s.intents) > 0:
				wantCode(t, x.applyStep(owner, t, MoveHandOff, nil), CodeBusy)
			case done && choice < 8:
				x.handOver(t, pageBytes)
				generation++
				owner, nonOwner = nonOwner, owner
				// From level 2 on, the hand-off removes the shard's expired keys, and the target does not adopt the source's
				// time. So remove these keys from the spec too, and advance the target's time to that of the spec.
				if s.level >= 2 {
					s.shards[movedShard].expire(s.time, nil)
					owner.applyOne(t, s.time, TimeOnly{})
				}
			}
		}
		// Entries of the move have removed expired keys, which the spec has not done yet.
		owner.applyOne(t, logGen.time, TimeOnly{})
		s.apply(logGen.time, nil)
		sh := owner.machine.shards[movedShard]
		if want := s.shards[movedShard]; sh.Writes != want.writes {
			t.Fatalf("the shard has had %d writes, want %d", sh.Writes, want.writes)
		}
		// Compare only the moved shard, because its owner may not have the other two.
		delete(s.shards, 1)
		delete(s.shards, 5)
		owner.compareKeys(t, s)
		owner.checkPages(t)
		owner.expireAll(t, epoch+1000*sessionLifetime.Milliseconds())
	})
}

// checkTally checks that only served shards count against the group's limits.
func (r *rig) checkTally(t fataler) {
	t.Helper()
	var want tally
	for _, sh := range r.machine.sortedShards {
		for _, s := range sh.sessions.byID {
			if sh.State.Serves() {
				want.sessions++
				want.answers += len(s.answers())
				want.bytes += s.bytes
			}
		}
	}
	if r.machine.sessionTotals != want {
		t.Fatalf("the machine's totals are %+v, but the served shards hold %+v", r.machine.sessionTotals, want)
	}
}

// expireAll resolves all transactions, and advances the group's time past all sessions and expiries. No trace of them
// may remain in the served shards.
func (r *rig) expireAll(t fataler, stamp int64) {
	t.Helper()
	for _, intent := range sortedIntents(r.machine.txns.intents) {
		r.applyOne(t, stamp, &Resolve{Number: intent.Number, Verdict: intent.Verdict})
	}
	r.applyOne(t, stamp, &EndSessions{Cutoff: math.MaxInt64})
	for range 10 {
		r.applyOne(t, stamp, TimeOnly{})
	}
	if r.machine.sessionTotals != (tally{}) || r.machine.nextSessionEnd != math.MaxInt64 || r.machine.nextExpiry != math.MaxInt64 {
		t.Fatalf("the session totals are %+v, sessions end at %d and keys expire at %d; want nothing left", r.machine.sessionTotals, r.machine.nextSessionEnd, r.machine.nextExpiry)
	}
	r.view(t, func(view *statestore.View) error {
		for _, kind := range []byte{kindIntent, kindLock} {
			it := view.NewIter([]byte{kind}, []byte{kind + 1})
			if it.First() || r.machine.txns.intentBytes != 0 {
				t.Fatalf("the record %q is left, or %d bytes of intents are still counted; want neither", it.Key(), r.machine.txns.intentBytes)
			}
			it.Close()
		}
		for _, sh := range r.machine.sortedShards {
			if !sh.State.Serves() {
				continue
			}
			for _, kind := range []byte{kindAnswer, kindExpiry} {
				it := view.NewIter(spaceOf(kind, sh))
				if it.First() {
					t.Fatalf("%q is left in shard %d", it.Key(), sh.ID)
				}
				it.Close()
			}
		}
		return nil
	})
}

// digestOfCopy reads the rig's copy of the moved shard.
func (r *rig) digestOfCopy(t fataler) (d CopyDigest) {
	t.Helper()
	r.view(t, func(view *statestore.View) (err error) {
		d, err = DigestCopy(view, movedShard, &r.machine.shards[movedShard].ShardRecord, func(int) error { return nil })
		return err
	})
	return d
}

// finish completes a move whose target already serves the shard, and checks that the move leaves nothing behind.
func (x *migration) finish(t fataler) {
	t.Helper()
	sh := x.target.machine.shards[movedShard]
	storedDigest, err := Digest(x.target.replica, movedShard)
	d := sh.importState.Digest
	total := d.Keys.plus(d.Answers)
	if sh.Verification == ByDigests {
		// Digest has another hash.
		total.High, total.Low = storedDigest.High, storedDigest.Low
	}
	if err != nil || storedDigest != (ShardDigest{High: total.High, Low: total.Low, Keys: d.Keys.Count, Answers: d.Answers.Count, Writes: sh.Writes}) {
		t.Fatalf("the target stores %+v (%v), but its running digest is %+v with %d writes", storedDigest, err, d, sh.Writes)
	}
	if stored := x.target.digestOfCopy(t); stored != d {
		t.Fatalf("the target stores %v, but its running digest is %v", stored, d)
	}
	x.mustApplyStep(x.target, t, MoveVerified, nil)
	x.mustApplyStep(x.source, t, MoveDeleteCopy, nil)
	x.mustApplyStep(x.target, t, MoveDone, nil)
	for _, r := range []*rig{x.source, x.target} {
		r.view(t, func(view *statestore.View) error {
			for _, kind := range []byte{kindTouch, kindTombstone, kindImport} {
				if it := view.NewIter([]byte{kind}, []byte{kind + 1}); it.First() {
					t.Fatalf("%q is left of a move", it.Key())
				} else if err := it.Close(); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if d, err := Digest(x.source.replica, movedShard); err != nil || d != (ShardDigest{}) {
		t.Fatalf("the source still holds %+v (%v)", d, err)
	}
}

// startMove starts a move of shard 0 between two new rigs. The source first applies the given commands.
func startMove(t *testing.T, stamp int64, commands ...Command) *migration {
	source, target := newRig(t), newRig(t)
	source.assignShards(t, epoch, 1)
	target.apply(t, newEntry(epoch, &Birth{Generation: 1}))
	for _, c := range commands {
		source.applyOne(t, epoch, c)
	}
	x := &migration{source: source, target: target, stamp: stamp, MoveEntry: MoveEntry{Shard: movedShard, ID: 1, Generation: 1, Attempt: 1, Peer: rigGroup}}
	x.mustApplyStep(target, t, MoveBeginImport, nil)
	x.mustApplyStep(source, t, MoveBeginExport, nil)
	return x
}

// TestActivateLiftsTheTime checks that keys which have expired at the source do not reappear at
// a target whose time is behind.
func TestActivateLiftsTheTime(t *testing.T) {
	x := startMove(t, epoch, plain(0, Op{Kind: OpPut, Key: []byte("k"), Value: []byte("v"), ExpireAt: epoch + 50}))
	x.source.applyOne(t, epoch+60, TimeOnly{})
	x.handOver(t, 1<<20)
	if a := x.target.applyOne(t, epoch, plain(0, get("k"))); a.Results[0].Status != StatusAbsent {
		t.Fatalf("the key is back: %s", show(a))
	}
}

// TestACopyThatDiffersIsNotServed checks that the target does not serve a copy with the wrong digest, and accepts no
// further attempt once it has refused the generation. The source then serves the shard again.
func TestACopyThatDiffersIsNotServed(t *testing.T) {
	x := startMove(t, epoch, plain(0, put("k", "v")))
	x.mustApplyStep(x.source, t, MoveHandOff, nil)
	for !x.copyPage(t, 1<<20) {
	}
	source, position := x.source.machine.shards[movedShard], x.target.machine.shards[movedShard].importState.ChangesPosition
	activate := func(c *MoveEntry) {
		c.To = position
		c.Writes = source.Writes
		c.Digest, _ = source.export.Digest()
	}
	activateWithWrongDigest := func(c *MoveEntry) { activate(c); c.Digest.Keys.Low++ }
	if a := x.applyStep(x.target, t, MoveActivate, activateWithWrongDigest); a.Refused == CodeOK || !x.target.machine.shards[movedShard].importState.Unequal {
		t.Fatalf("a copy that differs was activated: %s", show(a))
	}
	x.target.restart(t)
	if !x.target.machine.shards[movedShard].importState.Unequal {
		t.Fatal("the restart has lost the Unequal flag")
	}
	wantCode(t, x.target.applyOne(t, epoch, plain(0, put("k", "w"))), CodeMoved)
	x.mustApplyStep(x.target, t, MoveRefuse, nil)
	if a := x.applyStep(x.target, t, MoveActivate, activate); a.Refused == CodeOK {
		t.Fatal("the shard was activated after MoveRefuse")
	}
	if a := x.applyStep(x.target, t, MoveBeginImport, func(c *MoveEntry) { c.ID = 2 }); a.Refused == CodeOK {
		t.Fatal("a generation that was refused is imported again")
	}
	wantCode(t, x.source.applyOne(t, epoch, plain(0, put("k", "w"))), CodeMoved)
	x.mustApplyStep(x.source, t, MoveTakeBack, nil)
	wantCode(t, x.source.applyOne(t, epoch, plain(0, put("k", "w"))), CodeOK)
	if sh := x.source.machine.shards[movedShard]; sh.Generation != 3 || sh.State != ShardOwned {
		t.Fatalf("after MoveTakeBack the shard is at generation %d and %s, want 3 and owned", sh.Generation, sh.describe())
	}
}

// TestALargeClearIsRefusedDuringAMove checks that a large clear is refused while the shard moves,
// unless it clears all keys.
func TestALargeClearIsRefusedDuringAMove(t *testing.T) {
	fillWrite := &Write{Shard: 0}
	for i := range clearedKeysMax + 1 {
		fillWrite.Ops = append(fillWrite.Ops, put(fmt.Sprintf("k%05d", i), ""))
	}
	x := startMove(t, epoch, fillWrite)
	partialClear := Op{Kind: OpClear, Span: Span{Prefix: []byte("k")}}
	wantCode(t, x.source.applyOne(t, epoch, plain(0, partialClear)), CodeBusy)
	wantCode(t, x.source.applyOne(t, epoch, plain(0, Op{Kind: OpClear, Span: Span{Prefix: []byte("k00")}})), CodeOK)
	wantCode(t, x.source.applyOne(t, epoch, plain(0, partialClear)), CodeOK)
	x.source.applyOne(t, epoch, plain(0, put("a", "1")))
	wantCode(t, x.source.applyOne(t, epoch, plain(0, Op{Kind: OpClear}, put("b", "2"))), CodeOK)
	x.handOver(t, 1<<16)
	x.finish(t)
	if a := x.target.applyOne(t, epoch, plain(0, scanAll())); len(a.Results[0].Pairs) != 1 {
		t.Fatalf("the target holds %s, want only key b", show(a))
	}
}

// TestADeletionIsAnsweredLate repeats MoveDeleteCopy after the shard has begun to move back. The repeated entry must
// succeed, and must not harm the new move.
func TestADeletionIsAnsweredLate(t *testing.T) {
	x := startMove(t, epoch, plain(0, put("k", "v")))
	x.handOver(t, 1<<20)
	x.mustApplyStep(x.target, t, MoveVerified, nil)
	x.mustApplyStep(x.source, t, MoveDeleteCopy, nil) // Assume that the answer is lost.
	returnMove := &migration{source: x.target, target: x.source, stamp: x.stamp, MoveEntry: MoveEntry{Shard: movedShard, ID: 2, Generation: 2, Attempt: 1, Peer: rigGroup}}
	returnMove.mustApplyStep(returnMove.target, t, MoveBeginImport, nil)
	// The move back is refused until the first move is done.
	wantCode(t, returnMove.applyStep(returnMove.source, t, MoveBeginExport, nil), CodeBusy)
	x.mustApplyStep(x.source, t, MoveDeleteCopy, nil)
	x.mustApplyStep(x.target, t, MoveDone, nil)
	returnMove.mustApplyStep(returnMove.source, t, MoveBeginExport, nil)
	returnMove.handOver(t, 1<<20)
	returnMove.finish(t)
}

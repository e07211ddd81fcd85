package machine

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newRigWithShards returns a rig at the highest level with the given shards.
func newRigWithShards(t fataler, shards ...shardmap.ShardID) *rig {
	r := newRig(t)
	r.apply(t, newEntry(epoch, &RaiseLevel{Level: protocol.Highest}, &Birth{Generation: 1, Shards: shards}))
	return r
}

// incrEach writes once to each shard, with the sequence numbers 2, 4 and so on. It returns a watermark that
// covers these writes.
func (r *rig) incrEach(t *testing.T, stamp int64, id SessionID, shards ...shardmap.ShardID) uint64 {
	t.Helper()
	for i, shard := range shards {
		seq := uint64(2 + 2*i)
		wantCode(t, r.applyOne(t, stamp, numbered(shard, id, seq, seq, incr("k", 1))), CodeOK)
	}
	return uint64(1 + 2*len(shards))
}

// moveTo moves movedShard to another rig, from start to finish.
func (r *rig) moveTo(t fataler, target *rig, generation uint64, stamp int64) {
	x := &migration{source: r, target: target, stamp: stamp}
	x.MoveEntry = MoveEntry{Shard: movedShard, ID: MigrationID(generation), Generation: generation, Attempt: 1}
	x.mustApplyStep(target, t, MoveBeginImport, nil)
	x.mustApplyStep(r, t, MoveBeginExport, nil)
	x.handOver(t, 1<<20)
	x.finish(t)
}

// TestACompactedSessionIsOneRecord checks that a compacted session is stored as a single watermark, which both groups keep
// after a move.
func TestACompactedSessionIsOneRecord(t *testing.T) {
	a, b, id := newRigWithShards(t, 0, 1, 2), newRigWithShards(t), SessionID{Client: 1, Birth: epoch}
	a.applyOne(t, epoch, &CompactSession{id, a.incrEach(t, epoch, id, 0, 1, 2)})
	a.moveTo(t, b, 1, epoch)
	for shard, r := range []*rig{b, a} {
		r.restart(t)
		if m := r.machine; m.sessionTotals != (tally{}) || len(m.watermarks) != 1 || m.Writes(shardmap.ShardID(shard)) != 1 {
			t.Errorf("the session totals are %+v and the watermarks %v, want only one watermark", m.sessionTotals, m.watermarks)
		}
		retry := numbered(shardmap.ShardID(shard), id, uint64(2+2*shard), 1, incr("k", 1))
		wantCode(t, r.applyOne(t, epoch, retry), CodeInvalid)
		r.applyOne(t, epoch, &EndSessions{Cutoff: r.machine.NextSessionEnd()})
		r.restart(t)
		if len(r.machine.watermarks) != 0 || r.machine.NextSessionEnd() != math.MaxInt64 {
			t.Errorf("the watermarks %v have not ended", r.machine.watermarks)
		}
		wantCode(t, r.applyOne(t, epoch, retry), CodeSessionExpired)
	}
}

// TestAWatermarkDoesNotReviveASession ends a session early in a shard where it has an answer above its watermark. The
// watermark must not let that write run again after a move.
func TestAWatermarkDoesNotReviveASession(t *testing.T) {
	a, b, id := newRigWithShards(t, 0, 1, 2), newRigWithShards(t), SessionID{Client: 1, Birth: epoch}
	a.applyOne(t, epoch, &CompactSession{id, a.incrEach(t, epoch, id, 1, 2)})
	write, laterTime := numbered(movedShard, id, 6, 6, incr("k", 1)), epoch+2*sessionAgeMin.Milliseconds()
	wantCode(t, a.applyOne(t, epoch, write), CodeOK)
	a.machine.Limits.Sessions = 1
	a.incrEach(t, laterTime, SessionID{Client: 2, Birth: laterTime}, 1)
	a.moveTo(t, b, 1, laterTime)
	wantCode(t, b.applyOne(t, laterTime, write), CodeSessionExpired)
}

// TestAVerdictOfACompactedSessionFromTheFuture checks that a group with many sessions still closes the numbers of a
// compacted session that was born in the future, although it refuses such sessions otherwise.
func TestAVerdictOfACompactedSessionFromTheFuture(t *testing.T) {
	r, id := newRigWithShards(t, 0, 1), SessionID{Client: 1, Birth: epoch + 2*birthAheadMaxAtLevel1.Milliseconds()}
	r.applyOne(t, epoch, &CompactSession{id, r.incrEach(t, epoch, id, 0, 1)})
	r.incrEach(t, epoch, SessionID{Client: 2, Birth: epoch}, 0, 1)
	r.machine.Limits.Sessions = 4
	// One number is below the watermark, and the other above it.
	for _, seq := range []uint64{2, 6} {
		if a := r.applyOne(t, epoch, &AskVerdict{Home: TxnNumber{ID: id, Seq: seq}}); a.Verdict != VerdictAborted {
			t.Errorf("AskVerdict for the number %d got %+v, want VerdictAborted", seq, a)
		}
	}
}

// TestReplicasCompactTheSameShards checks that replicas compact the same shards if a CompactSession is too large for
// one entry. A restarted replica does not know which slots were used and deleted, so that must not matter.
func TestReplicasCompactTheSameShards(t *testing.T) {
	shards, id := make([]shardmap.ShardID, compactedAnswersMax/pointDeletesMax+10), SessionID{Client: 1, Birth: epoch}
	for i := range shards {
		shards[i] = shardmap.ShardID(i)
	}
	var totals [2]tally
	for i := range totals {
		r := newRigWithShards(t, shards...)
		watermark := r.incrEach(t, epoch, id, shards...)
		for _, sh := range r.machine.sortedShards {
			// Replica 0 knows of one slot, like a restarted one. Replica 1 remembers many.
			sh.sessions.get(id).slotCount = max(1, i*pointDeletesMax)
		}
		r.applyOne(t, epoch, &CompactSession{id, watermark})
		totals[i] = r.machine.sessionTotals
	}
	if totals[0] != totals[1] {
		t.Errorf("the replicas have the session totals %+v, want them equal", totals)
	}
}

func TestTheOldestWatermarksMakeRoom(t *testing.T) {
	r := newRigWithShards(t, 0, 1)
	r.machine.Limits.Sessions = 32
	writeAndCompact := func(client uint64, stamp int64) {
		id := SessionID{Client: client, Birth: stamp}
		r.applyOne(t, stamp, &CompactSession{id, r.incrEach(t, stamp, id, 0, 1)})
	}
	writeAndCompact(1, epoch)
	writeAndCompact(2, epoch+1)
	writeAndCompact(3, epoch+2) // The other sessions are too young to be ended.
	laterTime := epoch + 2*sessionAgeMin.Milliseconds()
	writeAndCompact(4, laterTime)
	if m := r.machine; len(m.watermarks) != 2 || m.sessionTotals.sessions != 2 {
		t.Errorf("the session totals are %+v and the watermarks %v, want 2 sessions and 2 watermarks", m.sessionTotals, m.watermarks)
	}
	// Client 1 has lost its watermark, client 2 still has one, and client 3 was never compacted.
	for i, want := range []Code{CodeSessionExpired, CodeInvalid, CodeOK} {
		id := SessionID{Client: uint64(i + 1), Birth: epoch + int64(i)}
		if a := r.applyOne(t, laterTime, numbered(0, id, 2, 2, incr("k", 1))); a.Refused != want || a.Replayed != (want == CodeOK) {
			t.Errorf("client %d retried and got %+v, want code %v", id.Client, a, want)
		}
	}
}

func TestSessionCompactionNeedsLevel4(t *testing.T) {
	r, id := newRig(t), SessionID{Client: 1, Birth: epoch}
	r.assignShards(t, epoch, 2)
	r.applyOne(t, epoch, &RaiseLevel{Level: protocol.Level3})
	r.machine.Limits.Sessions = 2
	wantCode(t, r.applyOne(t, epoch, &CompactSession{id, r.incrEach(t, epoch, id, 0, 1)}), CodeInvalid)
	if r.machine.NeedsSessionCompaction() || r.machine.sessionTotals.sessions != 2 {
		t.Errorf("the session totals are %+v, want 2 sessions and no compaction below level 4", r.machine.sessionTotals)
	}
}

// compactionWorld has two groups, and clients whose messages may be delayed and duplicated. Each write increments its
// own key.
type compactionWorld struct {
	*testing.T
	*rand.Rand
	groups [2]*rig
	// owner is the index of the group that serves movedShard.
	owner       int
	move        *migration
	moveCount   uint64
	clients     [3]compactionClient
	sentWrites  []*compactionWrite
	compactions []*CompactSession
}

type compactionClient struct {
	id      SessionID
	lastSeq uint64
	pending []*compactionWrite
}

type compactionWrite struct {
	*Write
	client *compactionClient
	// asTransaction is true if the write is sent as a transaction step.
	asTransaction bool
}

// TestCompactedWritesTakeEffectOnce checks that writes of compacted sessions take effect only once, and that a client that
// still waits for an answer gets it.
func TestCompactedWritesTakeEffectOnce(t *testing.T) {
	compactedCount := 0
	for seed := range uint64(size.Choose(t, 12, 2000)) {
		w := &compactionWorld{T: t, Rand: rand.New(rand.NewPCG(seed, 0))}
		w.groups = [2]*rig{newRigWithShards(t, 0, 1, 2), newRigWithShards(t, 3, 4)}
		for i := range w.clients {
			w.clients[i].id = SessionID{Client: uint64(i + 1), Birth: epoch}
		}
		for step := 0; step < 400 && !t.Failed(); step++ {
			w.step()
		}
		if t.Failed() {
			t.Fatalf("with the seed %d", seed)
		}
		compactedCount += len(w.groups[0].machine.watermarks) + len(w.groups[1].machine.watermarks)
	}
	if compactedCount == 0 {
		t.Error("no session was compacted")
	}
}

func (w *compactionWorld) step() {
	c, r := &w.clients[w.IntN(len(w.clients))], w.groups[w.IntN(2)]
	switch choice := w.IntN(20); {
	case choice < 5:
		w.beginWrite(c)
	case choice < 11 && len(c.pending) > 0:
		// The client receives an answer.
		i := w.IntN(len(c.pending))
		w.deliver(c.pending[i], true /* answerArrives */)
		c.pending = slices.Delete(c.pending, i, i+1)
	case choice < 14 && len(w.sentWrites) > 0:
		w.deliver(w.sentWrites[max(0, len(w.sentWrites)-1-w.IntN(20))], false /* answerArrives */)
	case choice < 17:
		watermark := c.lastSeq + 1
		if len(c.pending) > 0 {
			watermark = c.pending[0].Session.Seq - 1
		}
		w.compactions = append(w.compactions, &CompactSession{c.id, watermark})
		r.applyOne(w, epoch, w.compactions[max(0, len(w.compactions)-1-w.IntN(3))])
	case choice < 19:
		w.advanceMove()
	default:
		stateBefore := fmt.Sprint(r.machine.sessionTotals, r.machine.watermarks)
		r.restart(w)
		if fmt.Sprint(r.machine.sessionTotals, r.machine.watermarks) != stateBefore {
			w.Errorf("a restart has changed the session totals and watermarks from %s to %v %v", stateBefore, r.machine.sessionTotals, r.machine.watermarks)
		}
	}
	r.checkTally(w)
}

func (w *compactionWorld) beginWrite(c *compactionClient) {
	c.lastSeq += 2
	shard, lowest := shardmap.ShardID(max(0, w.IntN(7)-2)), c.lastSeq
	if i := slices.IndexFunc(c.pending, func(o *compactionWrite) bool { return o.Shard == shard }); i >= 0 {
		lowest = c.pending[i].Session.Seq
	}
	write := numbered(shard, c.id, c.lastSeq, lowest, incr(fmt.Sprint(c.id.Client, " ", c.lastSeq), 1))
	newWrite := &compactionWrite{Write: write, client: c, asTransaction: shard != movedShard && w.IntN(3) == 0}
	c.pending = append(c.pending, newWrite)
	w.sentWrites = append(w.sentWrites, newWrite)
}

// deliver applies a write. answerArrives is true if the client receives the answer. A transaction step stays prepared
// until then.
func (w *compactionWorld) deliver(write *compactionWrite, answerArrives bool) {
	r := w.groups[write.Shard/3]
	if write.Shard == movedShard {
		r = w.groups[w.owner]
	}
	var a *Answer
	if !write.asTransaction {
		a = r.applyOne(w, epoch, write.Write)
	} else {
		parts := []TxnPart{{Shard: write.Shard, Ops: write.Ops}}
		a = r.applyOne(w, epoch, &Prepare{Shard: write.Shard, Session: write.Session, Parts: parts})
		if answerArrives {
			number := TxnNumber{Shard: write.Shard, ID: write.Session.ID, Seq: write.Session.Seq}
			a = r.applyOne(w, epoch, &Resolve{Number: number, Verdict: VerdictComparesHold})
		}
	}
	isPending := slices.Contains(write.client.pending, write)
	switch {
	// Wrong: the client waits, but the write was refused or has no result.
	case isPending && a.Refused != CodeOK, answerArrives && len(a.Results) != 1:
	// Wrong: a duplicate of a finished write was applied.
	case !isPending && a.Refused == CodeOK && !a.Replayed:
	// Wrong: the key was not incremented exactly once.
	case len(a.Results) == 1 && a.Results[0].Number != 1:
	default:
		return
	}
	w.Errorf("%+v in shard %d got %+v; the client waits: %v", write.Session, write.Shard, a, isPending)
}

// advanceMove advances the current move by one step, or starts a new move.
func (w *compactionWorld) advanceMove() {
	source, target, x := w.groups[w.owner], w.groups[1-w.owner], w.move
	switch {
	case x == nil:
		w.moveCount++
		generation := source.machine.shards[movedShard].Generation
		w.move = &migration{source: source, target: target, stamp: epoch}
		w.move.MoveEntry = MoveEntry{Shard: movedShard, ID: MigrationID(w.moveCount), Generation: generation, Attempt: 1}
		w.move.mustApplyStep(target, w, MoveBeginImport, nil)
		w.move.mustApplyStep(source, w, MoveBeginExport, nil)
	case source == x.target:
		x.finish(w)
		w.move = nil
	case w.IntN(8) == 0:
		x.mustApplyStep(source, w, MoveCancelExport, nil)
		x.mustApplyStep(target, w, MoveDropImport, nil)
		w.move = nil
	case x.copyPage(w, 200) || w.IntN(2) == 0:
		x.handOver(w, 200)
		w.owner = 1 - w.owner
	}
}

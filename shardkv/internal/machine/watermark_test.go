package machine

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// foldingRig is a group at the highest level with some shards.
func foldingRig(t fataler, shards ...shardmap.ShardID) *rig {
	r := newRig(t)
	r.apply(t, newEntry(epoch, &RaiseLevel{Level: protocol.Highest}, &Birth{Generation: 1, Shards: shards}))
	return r
}

// incrEach writes to shards with the numbers 2, 4 and so on, and returns the next watermark.
func (r *rig) incrEach(t *testing.T, at int64, id SessionID, shards ...shardmap.ShardID) uint64 {
	t.Helper()
	for i, shard := range shards {
		seq := uint64(2 + 2*i)
		wantCode(t, r.one(t, at, numbered(shard, id, seq, seq, incr("k", 1))), CodeOK)
	}
	return uint64(1 + 2*len(shards))
}

// moveTo moves the shard that tests move, without a pause.
func (r *rig) moveTo(t fataler, to *rig, generation uint64, stamp int64) {
	x := &migration{from: r, to: to, stamp: stamp}
	x.MoveEntry = MoveEntry{Shard: movedShard, ID: MigrationID(generation), Generation: generation, Attempt: 1}
	x.must(to, t, MoveBeginImport, nil)
	x.must(r, t, MoveBeginExport, nil)
	x.handOver(t, 1<<20)
	x.finish(t)
}

// TestAFoldedSessionIsOneRecord: also after a move, in both groups.
func TestAFoldedSessionIsOneRecord(t *testing.T) {
	a, b, id := foldingRig(t, 0, 1, 2), foldingRig(t), SessionID{Client: 1, Birth: epoch}
	a.one(t, epoch, &Fold{id, a.incrEach(t, epoch, id, 0, 1, 2)})
	a.moveTo(t, b, 1, epoch)
	for shard, r := range []*rig{b, a} {
		r.restart(t)
		if m := r.machine; m.kept != (tally{}) || len(m.watermarks) != 1 || m.Writes(shardmap.ShardID(shard)) != 1 {
			t.Errorf("%+v is kept, and the watermarks %v", m.kept, m.watermarks)
		}
		again := numbered(shardmap.ShardID(shard), id, uint64(2+2*shard), 1, incr("k", 1))
		wantCode(t, r.one(t, epoch, again), CodeInvalid)
		r.one(t, epoch, &EndSessions{Over: r.machine.NextOver()})
		if r.restart(t); len(r.machine.watermarks) != 0 || r.machine.NextOver() != math.MaxInt64 {
			t.Errorf("the watermarks %v have not ended", r.machine.watermarks)
		}
		wantCode(t, r.one(t, epoch, again), CodeSessionExpired)
	}
}

// TestAWatermarkDoesNotReviveASession: it has ended early in a shard, where it had an answer above the watermark.
func TestAWatermarkDoesNotReviveASession(t *testing.T) {
	a, b, id := foldingRig(t, 0, 1, 2), foldingRig(t), SessionID{Client: 1, Birth: epoch}
	a.one(t, epoch, &Fold{id, a.incrEach(t, epoch, id, 1, 2)})
	write, later := numbered(movedShard, id, 6, 6, incr("k", 1)), epoch+2*sessionAgeMin.Milliseconds()
	wantCode(t, a.one(t, epoch, write), CodeOK)
	a.machine.Limits.Sessions = 1
	a.incrEach(t, later, SessionID{Client: 2, Birth: later}, 1)
	a.moveTo(t, b, 1, later)
	wantCode(t, b.one(t, later, write), CodeSessionExpired)
}

// TestAVerdictOfAFoldedSessionFromTheFuture: a crowded group refuses such sessions, but must still close their numbers.
func TestAVerdictOfAFoldedSessionFromTheFuture(t *testing.T) {
	r, id := foldingRig(t, 0, 1), SessionID{Client: 1, Birth: epoch + 2*birthAhead.Milliseconds()}
	r.one(t, epoch, &Fold{id, r.incrEach(t, epoch, id, 0, 1)})
	r.incrEach(t, epoch, SessionID{Client: 2, Birth: epoch}, 0, 1)
	r.machine.Limits.Sessions = 4
	for _, seq := range []uint64{2, 6} { // below and above the watermark
		if a := r.one(t, epoch, &AskVerdict{Home: TxnNumber{ID: id, Seq: seq}}); a.Verdict != VerdictAborted {
			t.Errorf("the number %d is answered %+v", seq, a)
		}
	}
}

// TestReplicasFoldTheSameShards: if a fold is too large for one entry. A replica that has restarted does not know of
// slots that were used and deleted.
func TestReplicasFoldTheSameShards(t *testing.T) {
	shards, id := make([]shardmap.ShardID, foldAnswersMax/pointDeletesMax+10), SessionID{Client: 1, Birth: epoch}
	for i := range shards {
		shards[i] = shardmap.ShardID(i)
	}
	var kept [2]tally
	for i := range kept {
		r := foldingRig(t, shards...)
		mark := r.incrEach(t, epoch, id, shards...)
		for _, sh := range r.machine.order {
			sh.sessions.get(id).used = max(1, i*pointDeletesMax)
		}
		r.one(t, epoch, &Fold{id, mark})
		kept[i] = r.machine.kept
	}
	if kept[0] != kept[1] {
		t.Errorf("the replicas keep %+v", kept)
	}
}

func TestTheOldestWatermarksMakeRoom(t *testing.T) {
	r := foldingRig(t, 0, 1)
	r.machine.Limits.Sessions = 32
	fold := func(client uint64, at int64) {
		id := SessionID{Client: client, Birth: at}
		r.one(t, at, &Fold{id, r.incrEach(t, at, id, 0, 1)})
	}
	fold(1, epoch)
	fold(2, epoch+1)
	fold(3, epoch+2) // the others are too young to end
	later := epoch + 2*sessionAgeMin.Milliseconds()
	fold(4, later)
	if m := r.machine; len(m.watermarks) != 2 || m.kept.sessions != 2 {
		t.Errorf("%+v is kept, and the watermarks %v", m.kept, m.watermarks)
	}
	for i, want := range []Code{CodeSessionExpired, CodeInvalid, CodeOK} {
		id := SessionID{Client: uint64(i + 1), Birth: epoch + int64(i)}
		if a := r.one(t, later, numbered(0, id, 2, 2, incr("k", 1))); a.Refused != want || a.Replayed != (want == CodeOK) {
			t.Errorf("client %d comes again and is answered %+v", id.Client, a)
		}
	}
}

func TestFoldingNeedsItsLevel(t *testing.T) {
	r, id := newRig(t), SessionID{Client: 1, Birth: epoch}
	r.born(t, epoch, 2)
	r.one(t, epoch, &RaiseLevel{Level: protocol.Level3})
	r.machine.Limits.Sessions = 2
	wantCode(t, r.one(t, epoch, &Fold{id, r.incrEach(t, epoch, id, 0, 1)}), CodeInvalid)
	if r.machine.Crowded() || r.machine.kept.sessions != 2 {
		t.Errorf("%+v is kept", r.machine.kept)
	}
}

// foldWorld has two groups, and clients whose messages may arrive late and often. Each write increments a key of its own.
type foldWorld struct {
	*testing.T
	*rand.Rand
	groups  [2]*rig
	owner   int // of the shard that moves
	move    *migration
	moves   uint64
	clients [3]foldClient
	sent    []*foldWrite
	folds   []*Fold
}

type foldClient struct {
	id   SessionID
	last uint64
	open []*foldWrite
}

type foldWrite struct {
	*Write
	client *foldClient
	locks  bool // it is the step of a transaction
}

// TestFoldedWritesTakeEffectOnce: and a client that waits for an answer gets it.
func TestFoldedWritesTakeEffectOnce(t *testing.T) {
	folded := 0
	for seed := range uint64(size.Of(t, 12, 2000)) {
		w := &foldWorld{T: t, Rand: rand.New(rand.NewPCG(seed, 0))}
		w.groups = [2]*rig{foldingRig(t, 0, 1, 2), foldingRig(t, 3, 4)}
		for i := range w.clients {
			w.clients[i].id = SessionID{Client: uint64(i + 1), Birth: epoch}
		}
		for step := 0; step < 400 && !t.Failed(); step++ {
			w.step()
		}
		if t.Failed() {
			t.Fatalf("with the seed %d", seed)
		}
		folded += len(w.groups[0].machine.watermarks) + len(w.groups[1].machine.watermarks)
	}
	if folded == 0 {
		t.Error("no session was folded")
	}
}

func (w *foldWorld) step() {
	c, r := &w.clients[w.IntN(len(w.clients))], w.groups[w.IntN(2)]
	switch what := w.IntN(20); {
	case what < 5:
		w.begin(c)
	case what < 11 && len(c.open) > 0: // the client gets the answer
		i := w.IntN(len(c.open))
		w.deliver(c.open[i], true)
		c.open = slices.Delete(c.open, i, i+1)
	case what < 14 && len(w.sent) > 0:
		w.deliver(w.sent[max(0, len(w.sent)-1-w.IntN(20))], false)
	case what < 17:
		mark := c.last + 1
		if len(c.open) > 0 {
			mark = c.open[0].Session.Seq - 1
		}
		w.folds = append(w.folds, &Fold{c.id, mark})
		r.one(w, epoch, w.folds[max(0, len(w.folds)-1-w.IntN(3))])
	case what < 19:
		w.moveOn()
	default:
		was := fmt.Sprint(r.machine.kept, r.machine.watermarks)
		if r.restart(w); fmt.Sprint(r.machine.kept, r.machine.watermarks) != was {
			w.Errorf("%s was kept, and after a restart %v %v", was, r.machine.kept, r.machine.watermarks)
		}
	}
	r.checkTally(w)
}

func (w *foldWorld) begin(c *foldClient) {
	c.last += 2
	shard, lowest := shardmap.ShardID(max(0, w.IntN(7)-2)), c.last
	if i := slices.IndexFunc(c.open, func(o *foldWrite) bool { return o.Shard == shard }); i >= 0 {
		lowest = c.open[i].Session.Seq
	}
	write := numbered(shard, c.id, c.last, lowest, incr(fmt.Sprint(c.id.Client, " ", c.last), 1))
	next := &foldWrite{Write: write, client: c, locks: shard != movedShard && w.IntN(3) == 0}
	c.open, w.sent = append(c.open, next), append(w.sent, next)
}

// deliver applies a write. A step of a transaction stays prepared until the client gets its answer.
func (w *foldWorld) deliver(write *foldWrite, heard bool) {
	r := w.groups[write.Shard/3]
	if write.Shard == movedShard {
		r = w.groups[w.owner]
	}
	var a *Answer
	if !write.locks {
		a = r.one(w, epoch, write.Write)
	} else {
		parts := []TxnPart{{Shard: write.Shard, Ops: write.Ops}}
		a = r.one(w, epoch, &Prepare{Shard: write.Shard, Session: write.Session, Parts: parts})
		if heard {
			at := TxnNumber{Shard: write.Shard, ID: write.Session.ID, Seq: write.Session.Seq}
			a = r.one(w, epoch, &Resolve{Number: at, Verdict: VerdictCompared})
		}
	}
	waited := slices.Contains(write.client.open, write)
	switch {
	case waited && a.Refused != CodeOK, heard && len(a.Results) != 1:
	case !waited && a.Refused == CodeOK && !a.Replayed:
	case len(a.Results) == 1 && a.Results[0].Number != 1:
	default:
		return
	}
	w.Errorf("%+v in shard %d is answered %+v; the client waits: %v", write.Session, write.Shard, a, waited)
}

// moveOn takes one step of a move.
func (w *foldWorld) moveOn() {
	from, to, x := w.groups[w.owner], w.groups[1-w.owner], w.move
	switch {
	case x == nil:
		w.moves++
		generation := from.machine.shards[movedShard].Generation
		w.move = &migration{from: from, to: to, stamp: epoch}
		w.move.MoveEntry = MoveEntry{Shard: movedShard, ID: MigrationID(w.moves), Generation: generation, Attempt: 1}
		w.move.must(to, w, MoveBeginImport, nil)
		w.move.must(from, w, MoveBeginExport, nil)
	case from == x.to:
		x.finish(w)
		w.move = nil
	case w.IntN(8) == 0:
		x.must(from, w, MoveCancelExport, nil)
		x.must(to, w, MoveDropImport, nil)
		w.move = nil
	case x.pull(w, 200) || w.IntN(2) == 0:
		x.handOver(w, 200)
		w.owner = 1 - w.owner
	}
}

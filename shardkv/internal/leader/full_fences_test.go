package leader

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

const testTicket = 7

// fencedWorld returns a world in which a batch of another group has fetched the key a, and left a fence.
func fencedWorld(t *testing.T) *world {
	w := newWorld(t, 1)
	fetch := w.prepareWith(TxnOptions{Ticket: testTicket}, "a")
	w.runPending()
	w.resolve(fetch)
	w.runPending()
	w.advance(TickInterval)
	return w
}

func TestOnlyItsTicketPassesAFullFence(t *testing.T) {
	w := fencedWorld(t)
	rivals := map[string]*client{
		"write": w.write("a"), "Decide": w.decide(Write, Wait, "a"), "program": w.program(Wait, false /* lengthy */, "a"),
	}
	w.runPending()
	rivals["Prepare"] = w.prepareWith(TxnOptions{Ticket: testTicket + 1}, "a")
	commit := w.prepareWith(TxnOptions{Ticket: testTicket}, "a")
	w.runPending()
	if commit.answer == nil || commit.answer.Err != nil {
		t.Fatalf("the commit got %+v, want it to overtake the others", commit.answer)
	}
	w.resolve(commit)
	for _, ticket := range []uint64{0, testTicket + 1, testTicket} {
		w.step(FencesLifted{Ticket: ticket})
		w.runPending()
		for name, c := range rivals {
			if (c.answer != nil) != (ticket == testTicket) {
				t.Errorf("after ticket %d is lifted, the %s has the answer %+v", ticket, name, c.answer)
			}
		}
	}
}

func TestAFullFenceEndsByItself(t *testing.T) {
	w := fencedWorld(t)
	write := w.write("a")
	w.advance(FenceIdleMax / 2)
	fetch := w.prepareWith(TxnOptions{Ticket: testTicket, Grace: 10 * FenceIdleMax}, "b")
	w.runPending()
	w.advance(FenceIdleMax / 2)
	w.keepAlive(fetch)
	w.advance(FenceIdleMax)
	if write.state != waiting {
		t.Error("the fence has ended although its batch still sends steps")
	}
	w.resolve(fetch)
	w.advance(FenceIdleMax)
	w.runPending()
	if write.answer == nil || w.group.IsBusy() {
		t.Errorf("the write got %+v, want an answer and an idle group", write.answer)
	}
}

func TestAFullFenceEndsWithTheLeadership(t *testing.T) {
	w := fencedWorld(t)
	w.now.IsLeader = false
	w.step(Tick{})
	if w.group.IsBusy() {
		t.Error("the follower still has the fence")
	}
}

func TestAFullFenceEndsIfItsShardHasLeft(t *testing.T) {
	w := fencedWorld(t)
	w.handedOffTo = 9
	w.advance(TickInterval)
	if w.group.IsBusy() {
		t.Error("the old group still has the fence")
	}
}

// importingReplica is a replica at which all shards are arriving.
type importingReplica struct{ Replica }

func (importingReplica) State(shardmap.ShardID) (machine.ShardState, raft.GroupID) {
	return machine.ShardImporting, 9
}

func TestAFullFenceStaysWhileItsShardArrives(t *testing.T) {
	w := fencedWorld(t)
	w.group.replica = importingReplica{w}
	w.advance(TickInterval)
	if len(w.group.fences.all()) != 1 {
		t.Error("the new group has ended the fence")
	}
}

func TestAnAbortedPrepareLeavesNoFence(t *testing.T) {
	w := newWorld(t, 1)
	fetch := w.prepareWith(TxnOptions{Ticket: testTicket}, "a")
	w.runPending()
	abort := w.newClient(Txn, Wait)
	abort.Txn = new(TxnOptions)
	w.send(abort, &machine.Resolve{Number: txnNumberOf(0, fetch.session), Verdict: machine.VerdictAborted})
	w.runPending()
	if w.group.IsBusy() {
		t.Error("the group still has the fence")
	}
}

func (w *world) keepAlive(prepare *client) {
	c := w.newClient(Txn, Wait)
	c.Txn = prepare.Txn
	w.send(c, &machine.Prepare{Session: prepare.session})
}

func TestBatchesThatWaitForEachOtherRenewNoFence(t *testing.T) {
	w := fencedWorld(t)
	fetch := w.prepareWith(TxnOptions{Ticket: testTicket + 1}, "b")
	w.runPending()
	w.resolve(fetch)
	w.runPending()
	first := w.prepareWith(TxnOptions{Ticket: testTicket}, "b")
	second := w.prepareWith(TxnOptions{Ticket: testTicket + 1}, "a")
	for range 4 {
		w.keepAlive(first)
		w.keepAlive(second)
		w.advance(FenceIdleMax / 4)
	}
	if first.state == waiting && second.state == waiting {
		t.Error("the deadlock has not ended")
	}
}

func TestARefusedPrepareLeavesNoFence(t *testing.T) {
	w := newWorld(t, 1)
	fetch := w.prepareWith(TxnOptions{Ticket: testTicket}, "a")
	w.step(ProposalApplied{Subject: &fetch.Request, Result: machine.Refuse(machine.CodeInvalid, "too large")})
	if w.group.IsBusy() {
		t.Error("the group still has the fence")
	}
}

package shardkv

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// markedShard is not in the group of shard 0, which decides shared transactions.
const markedShard = 3

func withSharedTxns(t *testing.T, test func(t *testing.T, w *txnGroups)) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		for _, s := range w.byID {
			s.level.Store(protocol.Level9)
			s.commit(&machine.RaiseLevel{Level: protocol.Level9})
		}
		test(t, w)
	})
}

// mark prepares a shared transaction that puts a value, and returns its Decide.
func (w *txnGroups) mark(value string) (decide *flotillav1.Request) {
	w.Helper()
	prepare, decide := w.txnRequests(txnPart(markedShard, wirePut(keyIn(markedShard), value)), txnPart(machine.SharedHome))
	prepare.Txn.Shared, decide.Txn.Shared, decide.Txn.Groups = true, true, []uint64{uint64(w.ownerOf(markedShard).id)}
	w.wantCode(w.do(prepare), flotillav1.Code_OK)
	return decide
}

func TestAParticipantCannotAskForItsTurn(t *testing.T) {
	withSharedTxns(t, func(t *testing.T, w *txnGroups) {
		w.partitioned.Store(true)
		last, first := w.mark("last"), w.mark("first")
		w.wantCode(w.do(first), flotillav1.Code_OK)
		w.wantCode(w.do(last), flotillav1.Code_OK)
		home := &flotillav1.TxnNumber{ClientId: last.Session.ClientId, BirthMs: last.Session.BirthMs, Seq: last.Session.Seq}
		if r := w.wantCode(w.do(&flotillav1.Request{Txn: &flotillav1.Txn{Step: flotillav1.Txn_ASK, Home: home}}), flotillav1.Code_OK); r.Verdict != flotillav1.Txn_UNDECIDED {
			t.Errorf("a participant that asks gets the verdict %v, and would resolve out of turn", r.Verdict)
		}
		time.Sleep(time.Second)
		w.partitioned.Store(false)
		if w.wantIdle(); w.readValue(markedShard) != "last" {
			t.Errorf("the value is %q, want that of the last decision", w.readValue(markedShard))
		}
	})
}

// TestAReadPassesOnlyMarksAfterItsIndex reads a view with two marks. The older one may be acknowledged already.
func TestAReadPassesOnlyMarksAfterItsIndex(t *testing.T) {
	withSharedTxns(t, func(t *testing.T, w *txnGroups) {
		s := w.ownerOf(markedShard)
		g := s.server.group(s.id)
		beforeBoth := g.machine.owned.applied()
		older := w.mark("older")
		between := g.machine.owned.applied()
		w.mark("newer")
		var before, after reads.Source
		for _, source := range []*reads.Source{&before, &after} {
			source.TakeView(&g.reads, 0 /* clock */)
			defer source.Close()
		}
		wantOutcome := func(when string, source *reads.Source, index raft.Index, want reads.Kind) {
			q := inShard(markedShard, wireGet(keyIn(markedShard)))
			decoded, err := requests.Decode(q, s.server.options.sharding(), nil /* user */)
			if err != nil {
				t.Fatal(err)
			}
			form, _ := reads.New(&g.reads, q, &decoded)
			if got := source.Answer(form, reads.Attempt{Index: index}).Kind; got != want {
				t.Errorf("%s, the outcome is %v, want %v", when, got, want)
			}
		}
		wantOutcome("before both marks", &before, beforeBoth, reads.Answered)
		wantOutcome("between the marks", &before, between, reads.Locked)
		w.wantCode(w.do(older), flotillav1.Code_OK)
		time.Sleep(100 * time.Millisecond)
		wantOutcome("if the older mark has ended since the view", &after, between, reads.Locked)
	})
}

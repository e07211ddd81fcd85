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
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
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
		if r := w.wantCode(w.do(&flotillav1.Request{Txn: &flotillav1.Txn{Step: flotillav1.Txn_ASK, Home: numberOf(last)}}), flotillav1.Code_OK); r.Verdict != flotillav1.Txn_UNDECIDED {
			t.Errorf("a participant that asks gets the verdict %v, and would resolve out of turn", r.Verdict)
		}
		time.Sleep(time.Second)
		w.partitioned.Store(false)
		if w.wantIdle(); w.readValue(markedShard) != "last" {
			t.Errorf("the value is %q, want that of the last decision", w.readValue(markedShard))
		}
	})
}

func numberOf(step *flotillav1.Request) *flotillav1.TxnNumber {
	return &flotillav1.TxnNumber{Shard: step.Shard, ClientId: step.Session.ClientId, BirthMs: step.Session.BirthMs, Seq: step.Session.Seq}
}

func TestEarlyResolvesWaitForTheirTurn(t *testing.T) {
	withSharedTxns(t, func(t *testing.T, w *txnGroups) {
		w.partitioned.Store(true)
		var resolves []*flotillav1.Request
		var previous *flotillav1.TxnNumber
		for _, value := range []string{"first", "second", "last"} {
			txn := &flotillav1.Txn{Step: flotillav1.Txn_RESOLVE, Verdict: flotillav1.Txn_COMPARED, Shared: true, After: previous}
			txn.Participant = w.mark(value).Txn.Participants[0]
			resolves, previous = append(resolves, &flotillav1.Request{Shard: markedShard, Txn: txn}), txn.Participant
		}
		last, second := w.doAsync(resolves[2]), w.doAsync(resolves[1])
		w.wantPending(last)
		for _, r := range []*flotillav1.Response{w.do(resolves[0]), <-second, <-last} {
			w.wantCode(r, flotillav1.Code_OK)
		}
		if got := w.readValue(markedShard); got != "last" {
			t.Errorf("the value is %q, want that of the last turn", got)
		}
	})
}

// TestAFormerHomeResolvesNothingOutOfTurn has a Decide that waits for results at a group that has handed its decisions off.
func TestAFormerHomeResolvesNothingOutOfTurn(t *testing.T) {
	withSharedTxns(t, func(t *testing.T, w *txnGroups) {
		w.partitioned.Store(true)
		last, first := w.mark("last"), w.mark("first")
		handOff := new(machine.TxnChanges)
		for _, decide := range []*flotillav1.Request{first, last} {
			w.wantCode(w.do(decide), flotillav1.Code_OK)
			handOff.Forgotten = append(handOff.Forgotten, wireform.DecodeNumber(numberOf(decide)))
		}
		home, participant := w.ownerOf(machine.SharedHome), w.ownerOf(markedShard)
		home.server.group(home.id).onCommit(handOff)
		last.Txn.Results = true
		results := w.doAsync(last)
		w.partitioned.Store(false)
		if <-results; len(participant.server.group(participant.id).intents(0)) != 2 {
			t.Error("a transaction was resolved without its turn")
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

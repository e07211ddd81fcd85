package machine

import (
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// stepNumber returns the number of a transaction step in alice's session.
func stepNumber(shard shardmap.ShardID, seq uint64) TxnNumber {
	return TxnNumber{Shard: shard, ID: alice, Seq: seq}
}

func session(seq uint64) Session { return Session{ID: alice, Seq: seq, Lowest: 1} }

// newPrepare returns a Prepare for shards of one group. The step's sequence number is recorded in the last part's
// shard.
func newPrepare(seq uint64, home TxnNumber, parts ...TxnPart) *Prepare {
	return &Prepare{Shard: parts[len(parts)-1].Shard, Session: session(seq), Home: home, Parts: parts}
}

func part(shard shardmap.ShardID, ops ...Op) TxnPart { return TxnPart{Shard: shard, Ops: ops} }

// TestATransactionLocksUntilItIsResolved follows a participant from Prepare to Resolve, with a
// restart in between.
func TestATransactionLocksUntilItIsResolved(t *testing.T) {
	r := newRigAtHighestLevel(t, 6)
	home := TxnNumber{Shard: 9, ID: alice, Seq: 1}
	r.applyOne(t, epoch, plain(0, put("a", "1")))
	if a := r.applyOne(t, epoch, newPrepare(1, home, part(0, incr("a", 1)), part(5, put("b", "x")))); a.Verdict != VerdictComparesHold {
		t.Fatalf("Prepare got %+v, want VerdictComparesHold", a)
	}
	r.restart(t)
	for _, w := range []*Write{plain(0, get("a")), plain(0, scanAll()), plain(5, del("b"))} {
		if a := r.applyOne(t, epoch, w); !a.Locked || a.Refused != CodeBusy {
			t.Fatalf("a write of a locked key got %+v, want BUSY with Locked", a)
		}
	}
	wantCode(t, r.applyOne(t, epoch, plain(0, put("other", ""))), CodeOK)
	resolve := &Resolve{Number: stepNumber(5, 1), Verdict: VerdictComparesHold}
	for range 2 {
		a := r.applyOne(t, epoch, resolve)
		if len(a.Results) != 2 || a.Results[0].Number != 2 || a.Verdict != VerdictComparesHold {
			t.Fatalf("Resolve got %+v, want the results of both parts", a)
		}
	}
	a := r.applyOne(t, epoch, plain(0, get("a")))
	if string(a.Results[0].Value) != "2" {
		t.Fatalf("key a is %q, want 2", a.Results[0].Value)
	}
}

// TestPrepareReportsHowLargeItsResultsCanBe checks that Prepare reports the maximum size of its results, which the
// client adds up over all groups. A new leader must report the same size.
func TestPrepareReportsHowLargeItsResultsCanBe(t *testing.T) {
	r := newRigAtHighestLevel(t, 2)
	r.applyOne(t, epoch, plain(0, put("a", strings.Repeat("a", 1000))))
	r.applyOne(t, epoch, plain(1, put("b", strings.Repeat("b", 300))))
	getdel, resultOverhead := Op{Kind: OpDelete, Key: []byte("a"), ReturnPrevious: true}, uint64(r.machine.resultOverheadBytes())
	for seq, c := range []struct {
		wantBytes uint64
		parts     []TxnPart
	}{
		{0, []TxnPart{part(0, put("a", "1"))}},
		{resultOverhead + resultOverhead, []TxnPart{part(0, put("a", "1"), del("c"))}},
		{1000 + resultOverhead, []TxnPart{part(0, getdel)}},
		{1300 + 2*resultOverhead, []TxnPart{part(0, getdel), part(1, get("b"))}},
		{2000 + 2*resultOverhead, []TxnPart{{Shard: 0, Ops: []Op{get("a")}, Otherwise: []Op{get("a"), get("a")}}}},
	} {
		prepare := newPrepare(uint64(seq+1), stepNumber(9, uint64(seq+1)), c.parts...)
		for range 2 {
			if a := r.applyOne(t, epoch, prepare); a.Refused != CodeOK || a.ResultBytes != c.wantBytes {
				t.Errorf("case %d: Prepare got %s with %d bytes, want %d", seq, show(a), a.ResultBytes, c.wantBytes)
			}
			r.restart(t)
		}
		r.applyOne(t, epoch, &Resolve{Number: stepNumber(prepare.Shard, uint64(seq+1)), Verdict: VerdictAborted})
	}
}

package client

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// transact executes one step of a cross-shard transaction. The cluster stores what participants have prepared, but
// takes no locks, so a test must not write to the same keys in the meantime.
func (f *fakeCluster) transact(q *flotillav1.Request) *flotillav1.Response {
	txn, session := q.GetTxn(), q.GetSession()
	switch txn.GetStep() {
	case flotillav1.Txn_READ:
		p := &flotillav1.Response{}
		for _, part := range txn.GetParts() {
			shard := f.shards[part.GetShard()]
			answer := &flotillav1.TxnAnswer{Shard: part.GetShard(), Writes: shard.writeCount, Changed: part.GetCheck() && part.GetSince() != shard.writeCount}
			if !part.GetCheck() {
				answer.Results = shard.runOps(part.GetOps())
			}
			p.Parts = append(p.Parts, answer)
		}
		return p
	case flotillav1.Txn_PREPARE:
		f.prepared[[3]uint64{q.GetShard(), session.GetClientId(), session.GetSeq()}] = txn.GetParts()
		return &flotillav1.Response{Verdict: f.verdict(flotillav1.Txn_COMPARED, txn.GetParts())}
	case flotillav1.Txn_DECIDE:
		verdict := f.verdict(txn.GetVerdict(), txn.GetParts())
		p := &flotillav1.Response{Verdict: verdict, Compared: verdict == flotillav1.Txn_COMPARED, Results: f.runBranch(txn.GetParts(), verdict)}
		for _, participant := range txn.GetParticipants() {
			results := f.runBranch(f.prepared[[3]uint64{participant.GetShard(), participant.GetClientId(), participant.GetSeq()}], verdict)
			if txn.GetResults() {
				p.Parts = append(p.Parts, &flotillav1.TxnAnswer{Shard: participant.GetShard(), Results: results})
			}
		}
		f.decisions = append(f.decisions, txn)
		return p
	}
	// RESOLVE does nothing, so the prepared operations never run.
	return &flotillav1.Response{}
}

// verdict returns NOT_COMPARED, which means that a condition is false, if a comparison of one of the parts fails.
// Otherwise it returns earlierVerdict, the verdict of the parts that were checked before these.
func (f *fakeCluster) verdict(earlierVerdict flotillav1.Txn_Verdict, parts []*flotillav1.TxnPart) flotillav1.Txn_Verdict {
	for _, part := range parts {
		for _, cmp := range part.GetCompares() {
			if !f.shards[part.GetShard()].holds(cmp) {
				return flotillav1.Txn_NOT_COMPARED
			}
		}
	}
	return earlierVerdict
}

// runBranch runs the operations of the parts: Otherwise if the verdict is NOT_COMPARED, and else Ops.
func (f *fakeCluster) runBranch(parts []*flotillav1.TxnPart, verdict flotillav1.Txn_Verdict) (results []*flotillav1.Result) {
	for _, part := range parts {
		ops := part.GetOps()
		if verdict == flotillav1.Txn_NOT_COMPARED {
			ops = part.GetOtherwise()
		}
		results = append(results, f.shards[part.GetShard()].runOps(ops)...)
	}
	return results
}

func (h *fakeShard) runOps(ops []*flotillav1.Op) (results []*flotillav1.Result) {
	for _, op := range ops {
		results = append(results, h.runOp(op))
	}
	return results
}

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
				answer.Results = shard.ops(part.GetOps())
			}
			p.Parts = append(p.Parts, answer)
		}
		return p
	case flotillav1.Txn_PREPARE:
		f.prepared[[3]uint64{q.GetShard(), session.GetClientId(), session.GetSeq()}] = txn.GetParts()
		return &flotillav1.Response{Verdict: f.verdict(flotillav1.Txn_COMPARED, txn.GetParts())}
	case flotillav1.Txn_DECIDE:
		verdict := f.verdict(txn.GetVerdict(), txn.GetParts())
		p := &flotillav1.Response{Verdict: verdict, Compared: verdict == flotillav1.Txn_COMPARED, Results: f.run(txn.GetParts(), verdict)}
		for _, participant := range txn.GetParticipants() {
			results := f.run(f.prepared[[3]uint64{participant.GetShard(), participant.GetClientId(), participant.GetSeq()}], verdict)
			if txn.GetResults() {
				p.Parts = append(p.Parts, &flotillav1.TxnAnswer{Shard: participant.GetShard(), Results: results})
			}
		}
		f.decided = append(f.decided, txn)
		return p
	}
	// RESOLVE does nothing, so the prepared operations never run.
	return &flotillav1.Response{}
}

// verdict returns NOT_COMPARED if a comparison of one of the parts fails. Otherwise it returns soFar, the verdict of
// the parts that were checked earlier.
func (f *fakeCluster) verdict(soFar flotillav1.Txn_Verdict, parts []*flotillav1.TxnPart) flotillav1.Txn_Verdict {
	for _, part := range parts {
		for _, cmp := range part.GetCompares() {
			if !f.shards[part.GetShard()].holds(cmp) {
				return flotillav1.Txn_NOT_COMPARED
			}
		}
	}
	return soFar
}

// run runs the branch that was decided.
func (f *fakeCluster) run(parts []*flotillav1.TxnPart, verdict flotillav1.Txn_Verdict) (results []*flotillav1.Result) {
	for _, part := range parts {
		ops := part.GetOps()
		if verdict == flotillav1.Txn_NOT_COMPARED {
			ops = part.GetOtherwise()
		}
		results = append(results, f.shards[part.GetShard()].ops(ops)...)
	}
	return results
}

func (h *fakeShard) ops(ops []*flotillav1.Op) (results []*flotillav1.Result) {
	for _, op := range ops {
		results = append(results, h.op(op))
	}
	return results
}

package wire

import (
	"math"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// LeaderProbe returns a request that finds the leader of a shard's group. It is a step of a transaction
// that reads nothing. Only a leader accepts it, and it needs no rights. It allows any staleness, so that the leader need
// not wake an idle group to confirm it.
func LeaderProbe(shard uint64) *flotillav1.Request {
	return &flotillav1.Request{
		Shard:       shard,
		Consistency: flotillav1.Consistency_STALE,
		StalenessMs: math.MaxUint32,
		Txn:         &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{{Shard: shard}}},
	}
}

// IsLeaderProbe reports whether a request was made by LeaderProbe.
func IsLeaderProbe(q *flotillav1.Request) bool {
	parts := q.GetTxn().GetParts()
	return q.GetStalenessMs() == math.MaxUint32 && q.GetTxn().GetStep() == flotillav1.Txn_READ && len(parts) == 1 && len(parts[0].GetOps()) == 0
}

// IsProbe reports whether a request only asks if the node is alive, or who leads. Statistics of calls leave it out.
func IsProbe(q *flotillav1.Request) bool {
	return IsLeaderProbe(q) || (q.GetGroup() == 0 && q.SizeVT() == (&flotillav1.Request{Id: q.GetId()}).SizeVT())
}

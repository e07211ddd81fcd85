package cli

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

// ForesightJSON is the result of a dry run: what would move if the change were made.
type ForesightJSON struct {
	Shards     []shardChangeJSON   `json:"shards"`
	Replicas   []replicaChangeJSON `json:"replicas"`
	Leaders    []leaderChangeJSON  `json:"leaders"`
	WaitingFor []string            `json:"waiting_for"`
	Steps      []string            `json:"steps"`
	// CopiedBytes estimates the bytes of all moves and new replicas. Data that several replicas receive counts once
	// for each.
	CopiedBytes uint64           `json:"copied_bytes"`
	Nodes       []nodeChangeJSON `json:"nodes"`
}

type nodeChangeJSON struct {
	Node      uint64 `json:"node"`
	Name      string `json:"name"`
	Before    uint64 `json:"bytes_before"`
	After     uint64 `json:"bytes_after"`
	DiskTotal uint64 `json:"disk_total"` // 0 if unknown
}

type shardChangeJSON struct {
	Shard uint64 `json:"shard"`
	From  uint64 `json:"from"`
	To    uint64 `json:"to"`
	Bytes uint64 `json:"bytes"`
}

type replicaChangeJSON struct {
	Group  uint64   `json:"group"`
	Before []uint64 `json:"before"`
	After  []uint64 `json:"after"`
	// Bytes is the size of one replica after the change.
	Bytes uint64 `json:"bytes"`
}

type leaderChangeJSON struct {
	Group uint64 `json:"group"`
	From  uint64 `json:"from"`
	To    uint64 `json:"to"`
}

func ToForesightJSON(f *flotillav1.Foresight) ForesightJSON {
	identity := func(n uint64) uint64 { return n }
	return ForesightJSON{
		Shards: report.ConvertAll(f.Shards, func(s *flotillav1.ShardChange) shardChangeJSON {
			return shardChangeJSON{s.Shard, s.From, s.To, s.Bytes}
		}),
		Replicas: report.ConvertAll(f.Replicas, func(r *flotillav1.ReplicaChange) replicaChangeJSON {
			return replicaChangeJSON{r.Group, report.ConvertAll(r.Before, identity), report.ConvertAll(r.After, identity), r.Bytes}
		}),
		Leaders:     report.ConvertAll(f.Leaders, func(l *flotillav1.LeaderChange) leaderChangeJSON { return leaderChangeJSON{l.Group, l.From, l.To} }),
		WaitingFor:  report.ConvertAll(f.WaitingFor, PlainText),
		Steps:       report.ConvertAll(f.Steps, PlainText),
		CopiedBytes: f.CopiedBytes,
		Nodes: report.ConvertAll(f.Nodes, func(n *flotillav1.NodeChange) nodeChangeJSON {
			return nodeChangeJSON{n.NodeId, n.Name, n.BytesBefore, n.BytesAfter, n.DiskTotal}
		}),
	}
}

package requests

import (
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
)

// PredecessorFilter reduces a scan of a named lock's wait queue to the entry just ahead of the caller. Each client that
// waits for such a lock has a key in the queue; see Scan.PlaceBefore. The zero value filters nothing.
type PredecessorFilter struct {
	prefixBytes int
	placeBefore uint64
}

// PredecessorFilterOf returns the filter that a request asks for.
func PredecessorFilterOf(q *flotillav1.Request) PredecessorFilter {
	if len(q.GetOps()) != 1 || len(q.GetCompares()) > 0 {
		return PredecessorFilter{}
	}
	scan := q.Ops[0].GetScan()
	return PredecessorFilter{prefixBytes: len(scan.GetPrefix()), placeBefore: scan.GetPlaceBefore()}
}

// IsActive reports whether the request has asked for a filter.
func (f PredecessorFilter) IsActive() bool { return f.placeBefore != 0 }

// Token returns the version with which the caller's own entry was created.
func (f PredecessorFilter) Token() uint64 { return f.placeBefore }

// Apply removes all other entries from the scan's response.
func (f PredecessorFilter) Apply(response *flotillav1.Response) {
	if f.placeBefore == 0 || len(response.Results) != 1 {
		return
	}
	search := lockqueue.Search{PrefixBytes: f.prefixBytes, BeforeToken: f.placeBefore}
	var predecessor []*flotillav1.KeyValue
	for _, p := range response.Results[0].Pairs {
		if search.Offer(len(p.Key), p.Value, p.Version) {
			predecessor = append(predecessor[:0], p)
		}
	}
	if len(predecessor) > 0 {
		// Copy the pair, so that it does not keep the whole page in memory.
		predecessor[0] = proto.CloneOf(predecessor[0])
	}
	response.Results[0].Pairs = predecessor
}

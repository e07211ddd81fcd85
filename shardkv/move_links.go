package shardkv

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// responsesShare is the divisor of the node's memory for one response of each move, in each direction. A source holds a
// response twice while it encodes it. A target holds up to one and a half responses while the next one arrives.
const responsesShare = 64

// moveLinks supplies what the credits of moves depend on: round trips and memory.
type moveLinks struct{ server *Server }

// probe carries out moves.Action.Probe. Neither measurement waits for a sync.
func (m moveLinks) probe(host Host, importer *moves.Importer, source, target raft.GroupID) {
	s := m.server
	began := s.now()
	echo := &flotillav1.PullRequest{ClusterId: s.options.ClusterID(), Group: uint64(source), Want: flotillav1.PullRequest_WANT_ECHO}
	s.options.Pull(echo, func(r *flotillav1.PullResponse) {
		ok := r != nil && r.GetCode() == flotillav1.Code_OK
		s.updateImporter(func(now time.Time) { importer.OnSourceProbed(now.Sub(began), ok) })
	})
	host.ReadIndex(target, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
		s.updateImporter(func(now time.Time) { importer.OnMajorityProbed(now.Sub(began), err == nil) })
	})
}

// grantCredit returns the part of a request's credit for which the source has memory. All its exports get equal shares.
func (m moveLinks) grantCredit(bytes uint32) int {
	if bytes == 0 {
		return 0
	}
	exports := 0
	for _, g := range m.server.sortedGroups() {
		if count := len(g.machine.currentMoves().Exports); count > 0 && g.leads() {
			exports += count
		}
	}
	return int(min(int64(bytes), int64(m.server.options.Gate.Share(responsesShare)/max(1, exports))))
}

package shardkv

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// responsesShare is the divisor of the node's memory for the credits of all moves together, in each direction. A source
// holds a response twice while it encodes it. A target does so while it decodes it, and has one and a half more waiting.
const responsesShare = 64

// moveLinks supplies what the credits of moves depend on: round trips and memory.
type moveLinks struct{ server *Server }

// probe carries out moves.Action.Probe. Neither measurement waits for a sync.
func (m moveLinks) probe(host Host, importer *moves.Importer, source, target raft.GroupID) {
	s := m.server
	began := s.now()
	echo := &flotillav1.PullRequest{ClusterId: s.options.ClusterID(), Group: uint64(source), Want: flotillav1.PullRequest_WANT_ECHO}
	s.options.Pull(echo, func(r *flotillav1.PullResponse) {
		took, ok := s.now().Sub(began), r != nil && r.GetCode() == flotillav1.Code_OK
		s.updateImporter(func(time.Time) { importer.OnSourceProbed(took, ok) })
	})
	host.ReadIndex(target, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
		took := s.now().Sub(began)
		s.updateImporter(func(now time.Time) { importer.OnMajorityProbed(now, took, err == nil) })
	})
}

// grantCredit returns the part of a request's credit that the source's memory and pace allow.
func (m moveLinks) grantCredit(q *flotillav1.PullRequest) int {
	if q.GetCreditBytes() == 0 {
		return 0
	}
	s := m.server
	total := s.movePace.limitBurst(q, s.options.Gate.Share(responsesShare))
	s.drivers.mu.Lock()
	defer s.drivers.mu.Unlock()
	return s.drivers.grants.Grant(s.now(), q, total)
}

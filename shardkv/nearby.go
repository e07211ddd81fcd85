package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// A nearby read comes to a follower that is closer to the client than the leader. The follower answers it soon and
// exactly as the leader would, or sends the client to the leader. There are two such refusals:
//
//   - askLeader, if the replica knows no leader, gets no read index or lags. The client avoids it for a while.
//   - leaderOnly, if the cause lies in the read: a key is locked, has just expired or is in another group, or its
//     shard is arriving. The client's other reads still come here.

// refuseNearby refuses a nearby read if it is clear at once that this replica cannot answer it.
func (s *Server) refuseNearby(host Host, g *group, c *call, r *requests.Request, shards int) (refused bool) {
	if leader, _, ok := host.Leader(g.id); !ok || leader.Node == 0 {
		s.answer(c, s.askLeader(host, g.id))
		return true
	}
	moves := g.machine.movesNow()
	if len(moves.Imports) == 0 {
		return false
	}
	_, importing := moves.Importing(shardToWaitFor(r, moves, shards))
	if importing {
		s.answer(c, s.leaderOnly(g.id))
	}
	return importing
}

// askLeader refuses a nearby read because of the replica's state. The client knows the leader's address.
func (s *Server) askLeader(host Host, id raft.GroupID) *flotillav1.Response {
	leader, _, _ := host.Leader(id)
	return &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER, LeaderNode: uint64(leader.Node)}
}

// leaderOnly refuses a nearby read that no follower could answer now.
func (s *Server) leaderOnly(id raft.GroupID) *flotillav1.Response {
	r := s.askLeader(*s.host.Load(), id)
	r.LeaderOnly = true
	return r
}

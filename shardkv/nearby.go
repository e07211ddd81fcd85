package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A nearby read is sent to a follower that is closer to the client than the leader. The
// follower either responds promptly with the same result as the leader would, or sends the
// client to the leader. There are two such refusals:
//
//   - askLeader, if the replica knows no leader, gets no read index or lags. The client then avoids the replica for
//     a while.
//   - leaderOnly, if only this read needs the leader: a key is locked, has just expired or is in another
//     group, or its shard is being imported. The client's other reads still come here.

// refuseNearby returns a refusal if it is clear at once that this replica cannot answer a nearby read.
func (g *group) refuseNearby(shard shardmap.ShardID) *flotillav1.Response {
	if leader, _, ok := g.host().Leader(g.id); !ok || leader.Node == 0 {
		return g.askLeader()
	}
	if _, importing := g.machine.currentMoves().FindImport(shard); importing {
		return g.leaderOnly()
	}
	return nil
}

// askLeader refuses a nearby read because of the replica's state. The client knows the leader's address.
func (g *group) askLeader() *flotillav1.Response {
	leader, _, _ := g.host().Leader(g.id)
	return &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER, LeaderNode: uint64(leader.Node)}
}

// leaderOnly refuses a nearby read that no follower could answer now.
func (g *group) leaderOnly() *flotillav1.Response {
	r := g.askLeader()
	r.LeaderOnly = true
	return r
}

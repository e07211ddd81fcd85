package shardkv

import (
	"errors"
	"fmt"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Answers to requests that were not carried out.

func stopping() *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: "the node is stopping"}
}

func notHere(group uint64) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: fmt.Sprintf("group %d is not on this node", group)}
}

func busy(format string, args ...any) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: fmt.Sprintf(format, args...)}
}

// failure is the response to a request that the host did not carry out.
func (s *Server) failure(host Host, id raft.GroupID, err error) *flotillav1.Response {
	var notLeader *multiraft.NotLeaderError
	switch {
	case errors.As(err, &notLeader):
		return s.notLeader(id, notLeader.Leader)
	case errors.Is(err, multiraft.ErrNotLeader):
		leader, _, _ := host.Leader(id)
		return s.notLeader(id, leader)
	case errors.Is(err, multiraft.ErrBusy):
		return &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: err.Error()}
	case errors.Is(err, multiraft.ErrUnknown):
		return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN, Message: err.Error()}
	case errors.Is(err, multiraft.ErrNoQuorum):
		return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM, Message: fmt.Sprintf("group %d has no quorum: %v", id, err)}
	case errors.Is(err, multiraft.ErrTooLarge):
		return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: err.Error()}
	case errors.Is(err, multiraft.ErrNoGroup), errors.Is(err, multiraft.ErrStopped):
		return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: err.Error()}
	}
	return &flotillav1.Response{Code: flotillav1.Code_INTERNAL, Message: err.Error()}
}

// notLeader names the leader, or says that there can be none.
func (s *Server) notLeader(id raft.GroupID, leader raft.Member) *flotillav1.Response {
	if leader.Node == s.options.Self() {
		leader = raft.Member{} // this node was the leader until just now
	}
	if leader.Node == 0 && !s.options.HasQuorum(id) {
		return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM, Message: fmt.Sprintf("group %d has no quorum: most of its replicas cannot be reached", id)}
	}
	r := &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER, LeaderNode: uint64(leader.Node)}
	if leader.Node != 0 {
		r.LeaderAddr = s.options.Address(leader.Node)
	}
	return r
}

// resultsMissing is the answer to a Decide that has taken effect. The client can get the results by
// repeating it.
func resultsMissing(from string) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN, Message: "the transaction is committed, but " + from + " has not yet answered with its results"}
}

// lockedAnswer refuses a request that has had no effect because of a lock.
func lockedAnswer(why string) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_BUSY, Locked: true, Message: why}
}

// readFailed is the answer if the store cannot be read. If the store is damaged, the node
// stops, and another replica will answer.
func (s *Server) readFailed(group raft.GroupID, shard shardmap.ShardID, err error) *flotillav1.Response {
	s.logger.Error("a read failed", "group", group, "shard", shard, "error", err)
	if statestore.IsDamage(err) {
		return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: "the replica's data is damaged"}
	}
	return &flotillav1.Response{Code: flotillav1.Code_INTERNAL, Message: err.Error()}
}

// ownerOf names the group of a shard.
func (s *Server) ownerOf(shard shardmap.ShardID) string {
	if id := s.owner(shard); id != 0 {
		return fmt.Sprintf("group %d", id)
	}
	return fmt.Sprintf("the group of shard %d", shard)
}

// owner is the group of a shard, 0 if not known.
func (s *Server) owner(shard shardmap.ShardID) raft.GroupID {
	if s.options.Owner == nil {
		return 0
	}
	return s.options.Owner(shard)
}

// shardOf is the shard of a key.
func (s *Server) shardOf(key []byte) shardmap.ShardID {
	return shardmap.Shard(key, s.options.Shards())
}

func (s *Server) leads(host Host, id raft.GroupID) bool {
	leader, _, ok := host.Leader(id)
	return ok && leader.Node != 0 && leader.Node == s.options.Self()
}

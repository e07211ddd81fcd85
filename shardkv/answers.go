package shardkv

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
	"github.com/flotilla-kv/flotilla/shardkv/internal/views"
)

// response converts an answer of the group's leader.Group to its wire form.
func (c *call) response(a *leader.Answer) *flotillav1.Response {
	if a.Err != nil {
		return c.group.refusal(a.Err)
	}
	r := requests.EncodeAnswer(a.Result, c.id)
	switch ok := r.Code == flotillav1.Code_OK; {
	case c.Txn != nil && r.Code == flotillav1.Code_MOVED:
		r.Parts = []*flotillav1.TxnAnswer{{Shard: uint64(a.Result.Shard)}}
	case c.Txn != nil:
		for _, p := range a.Parts {
			results := p.Results.([]*flotillav1.Result)
			r.Parts = append(r.Parts, &flotillav1.TxnAnswer{Shard: uint64(p.Shard), Results: results})
		}
	case c.spread != nil:
		c.spread.RestoreOrder(r)
	case ok && (a.IsFromRun || c.program == nil):
		r.Group = uint64(c.group.nextOwner(c.Shard))
	}
	if c.IfHeld == leader.Skip {
		requests.MoveResultToFrame(r)
	} else if c.outcomeCommand > 0 {
		requests.NarrowToCommand(r, c.outcomeCommand)
	}
	if a.IsFromRun { // The program may have read from other groups, so pass on the latest moment of any group.
		r.Moment = c.server.latestMoment.Load()
	}
	if c.read != nil {
		return c.read.limitBatchResponse(r)
	}
	return r
}

// responseError wraps a response as an error, so that the leader can pass it on to
// requests.
type responseError struct{ response *flotillav1.Response }

func (e responseError) Error() string { return e.response.Message }

// refusalCodes maps the leader's reasons for a refusal to wire codes.
var refusalCodes = [...]flotillav1.Code{
	leader.Busy:           flotillav1.Code_BUSY,
	leader.Locked:         flotillav1.Code_BUSY,
	leader.SendSeparately: flotillav1.Code_INVALID,
	leader.WrongHome:      flotillav1.Code_ELSEWHERE,
	leader.Unavailable:    flotillav1.Code_UNAVAILABLE,
	leader.NoQuorum:       flotillav1.Code_NO_QUORUM,
	leader.Unknown:        flotillav1.Code_UNKNOWN,
}

// refusal returns the response to a request that the group's leader.Group has ended with an error.
func (g *group) refusal(err error) *flotillav1.Response {
	var wrapped responseError
	var refusal *leader.Refusal
	switch {
	case errors.As(err, &wrapped):
		return proto.CloneOf(wrapped.response)
	case !errors.As(err, &refusal):
		return g.failure(err)
	case refusal.Reason == leader.NotLeader:
		return g.failure(multiraft.ErrNotLeader)
	case refusal.Reason == leader.LeaderOnly:
		return g.leaderOnly()
	}
	r := &flotillav1.Response{Code: refusalCodes[refusal.Reason], Message: refusal.Text}
	r.Locked = refusal.Reason == leader.Locked
	r.OffersToDecide = refusal.OffersToDecide
	r.Replayed = refusal.Reason == leader.SendSeparately && refusal.IsNumberClosed
	if refusal.IsTimeout {
		r.Refusal = refusals.Detail(refusals.TimedOut)
	}
	if refusal.HasConflict {
		r.Refusal = refusals.Detail(refusals.Changed)
	}
	if refusal.Reason == leader.WrongHome {
		r.Parts = []*flotillav1.TxnAnswer{{Shard: uint64(refusal.Home)}}
	}
	return r
}

func unavailable(message string) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: message}
}

// cannotSend refuses a request that needs other groups, on a server without Options.Send.
func cannotSend() *flotillav1.Response {
	return busy("this node cannot reach the groups of other shards")
}

func stopping() *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: "the node is stopping"}
}

// notHere refuses a request for a group of which this node has no replica.
func notHere(group uint64) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: fmt.Sprintf("group %d is not on this node", group)}
}

func busy(format string, args ...any) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) *flotillav1.Response {
	return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: fmt.Sprintf(format, args...)}
}

var errCallerGone = errors.New("the connection of the caller has closed")

// notAdmitted returns the response to a request whose wait for memory or a processor has
// failed.
func (s *Server) notAdmitted(err error) *flotillav1.Response {
	switch {
	case s.ctx.Err() != nil:
		return stopping()
	case errors.Is(err, admit.ErrTooLarge), errors.Is(err, errCallerGone): // A retry would not help.
		return invalid("%v", err)
	}
	return busy("%v", err)
}

// failure returns the response to a request for this group that the host did not carry out.
func (g *group) failure(err error) *flotillav1.Response { return g.server.failure(g.host(), g.id, err) }

// failure returns the response to a request that the host did not carry out.
func (s *Server) failure(host Host, id raft.GroupID, err error) *flotillav1.Response {
	var notLeader *multiraft.NotLeaderError
	switch {
	case errors.As(err, &notLeader):
		return s.notLeader(id, notLeader.Leader)
	case errors.Is(err, multiraft.ErrNotLeader):
		member, _, _ := host.Leader(id)
		return s.notLeader(id, member)
	case errors.Is(err, multiraft.ErrBusy):
		return &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: err.Error()}
	case errors.Is(err, multiraft.ErrUnknown):
		return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN, Message: err.Error()}
	case errors.Is(err, multiraft.ErrNoQuorum):
		return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM, Message: fmt.Sprintf("group %d has no quorum: %v", id, err)}
	case errors.Is(err, multiraft.ErrTooLarge):
		return &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: err.Error()}
	case errors.Is(err, multiraft.ErrDamaged):
		return s.haltedReplica(id)
	case errors.Is(err, multiraft.ErrNoGroup), errors.Is(err, multiraft.ErrStopped):
		return &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE, Message: err.Error()}
	}
	return &flotillav1.Response{Code: flotillav1.Code_INTERNAL, Message: err.Error()}
}

// notLeader returns a response that names the leader, or says that the group has no quorum.
func (s *Server) notLeader(id raft.GroupID, member raft.Member) *flotillav1.Response {
	if member.Node == s.options.Self() {
		member = raft.Member{} // This node was the leader until just now.
	}
	if member.Node == 0 && !s.options.HasQuorum(id) {
		return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM, Message: fmt.Sprintf(leader.NoQuorumText, id)}
	}
	r := &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER, LeaderNode: uint64(member.Node)}
	if member.Node != 0 {
		r.LeaderAddr = s.options.Address(member.Node)
	}
	return r
}

// readFailed returns the response to a failed read of the store. If the store is damaged,
// the client retries until this replica has transferred its leadership or is repaired. The
// store logs the damage itself.
func (g *group) readFailed(shard shardmap.ShardID, err error) *flotillav1.Response {
	if lost, found := errors.AsType[views.LostError](err); found {
		return viewLost(g.server, lost)
	}
	if quarantine, found := errors.AsType[machine.QuarantineError](err); found {
		return requests.EncodeAnswer(machine.RefuseQuarantined(quarantine.Shard), 0)
	}
	if statestore.IsDamage(err) || errors.Is(err, multiraft.ErrDamaged) {
		return damaged(g.server, g.id, "shard %d cannot be read on node %d", shard, g.server.options.Self())
	}
	g.server.logger.Error("a read failed", "group", g.id, "shard", shard, "error", err)
	return &flotillav1.Response{Code: flotillav1.Code_INTERNAL, Message: err.Error()}
}

// owner returns the group that serves a shard, or 0 if that is not known.
func (s *Server) owner(shard shardmap.ShardID) raft.GroupID {
	if s.options.Owner == nil {
		return 0
	}
	return s.options.Owner(shard)
}

// shardOf returns the shard of a key.
func (s *Server) shardOf(key []byte) shardmap.ShardID {
	return s.options.sharding().Shard(key)
}

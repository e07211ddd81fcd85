package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// A spread request has what a pipeline of a Redis client brings for a group: operations on keys in any of its shards. It
// has no steps of its own for locks and moves. If it meets one, it is refused, and the caller sends its operations one
// by one.

// apartMessage says why a spread request is refused.
const apartMessage = "a key is locked, or a shard has moved: send the operations one by one"

// writeSpread commits a spread request.
func (s *Server) writeSpread(host Host, g *group, c *call, cmd *machine.Decide, spread requests.Spread) {
	lead, session := cmd.Shard, cmd.Session
	if g.txns.busy.Load() && g.txns.holdsAny(cmd.Parts) {
		s.refuseSpread(host, g, c, lead, session, spread)
		return
	}
	host.Propose(g.id, machine.EncodeCommand(cmd), func(res multiraft.Result) {
		if res.Err != nil {
			s.answer(c, s.failure(host, g.id, res.Err))
			return
		}
		c.wasLogged(res)
		a := res.Value.(*machine.Answer)
		if a.Locked || a.Refused == machine.CodeUnavailable || a.Refused == machine.CodeMoved && a.Shard != lead {
			s.refuseSpread(host, g, c, lead, session, spread)
			return
		}
		s.answerSpread(c, a, spread)
	})
}

// holdsAny reports whether a key of the parts has a holder.
func (t *transactions) holdsAny(parts []machine.TxnPart) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range parts {
		if t.isHeld(&machine.Write{Shard: parts[i].Shard, Ops: parts[i].Ops}) {
			return true
		}
	}
	return false
}

// refuseSpread refuses a spread request that writes. It closes the number first, because another attempt may be under
// way. If one has taken effect, the caller gets its answer instead.
func (s *Server) refuseSpread(host Host, g *group, c *call, lead shardmap.ShardID, session machine.Session, spread requests.Spread) {
	if session.Seq == 0 {
		s.answer(c, invalid(apartMessage))
		return
	}
	closing := &machine.Outcome{Shard: lead, ID: session.ID, Seq: session.Seq}
	host.Propose(g.id, machine.EncodeCommand(closing), func(res multiraft.Result) {
		switch a, _ := res.Value.(*machine.Answer); {
		case res.Err != nil:
			s.answer(c, s.failure(host, g.id, res.Err))
		case a.Outcome == machine.OutcomeNotApplied:
			s.answer(c, &flotillav1.Response{Code: flotillav1.Code_INVALID, Message: apartMessage, Replayed: true})
		case a.Outcome == machine.OutcomeExpired: // the caller knows whether an earlier attempt may have had an effect
			s.answer(c, invalid(apartMessage))
		default:
			a.Replayed, a.Outcome = a.Outcome == machine.OutcomeApplied, 0
			s.answerSpread(c, a, spread)
		}
	})
}

func (s *Server) answerSpread(c *call, a *machine.Answer, spread requests.Spread) {
	r := requests.EncodeAnswer(a, c.id)
	spread.Restore(r)
	s.answer(c, r)
}

// readSpread answers a spread request from the view.
func (s *Server) readSpread(view *statestore.View, state machine.GroupRecord, applied raft.Index, r *readyRead) {
	var space [16]machine.Copy
	copies := space[:0]
	for i, at := range r.spread {
		record, free, err := r.ownership(view, applied, at.Shard)
		locked := false
		if err == nil && !free {
			one := machine.Query{Ops: r.request.Ops[i : i+1]}
			_, locked, err = one.LockedKey(view, at.Shard, record.Incarnation)
		}
		switch {
		case err != nil:
			s.answer(r.call, s.readFailed(r.group.id, at.Shard, err))
			return
		case locked || !record.State.Serves():
			s.answer(r.call, invalid(apartMessage))
			return
		}
		copies = append(copies, machine.Copy{Shard: at.Shard, Incarnation: record.Incarnation})
	}
	a, soonest, err := r.request.RunIn(view, copies, state.Time)
	if err != nil {
		s.answer(r.call, s.readFailed(r.group.id, r.shard, err))
		return
	}
	s.finishRead(r, a, soonest)
}

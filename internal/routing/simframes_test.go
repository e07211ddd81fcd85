package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// checkAttempt checks that all attempts of a number have the same operations.
func (s *simulation) checkAttempt(q *flotillav1.Request) {
	n := simNumber{shardmap.ShardID(q.Shard), q.Session.GetClientId(), q.Session.GetSeq()}
	sameValue := func(a, b *flotillav1.Op) bool { return string(a.GetPut().Value) == string(b.GetPut().Value) }
	switch first := s.firstAttempts[n]; {
	case first != nil && (first.Spread != q.Spread || !slices.EqualFunc(first.Ops, q.Ops, sameValue)):
		s.t.Fatalf("sent %v after %v, want the same operations under the same number", q, first)
	case q.Session != nil && len(q.Ops) > 0:
		s.firstAttempts[n] = q
	}
}

// choosesSpread decides whether the caller sends a call as a spread request. It picks half of those that allow it.
func (s *simulation) choosesSpread(shards []shardmap.ShardID, q *flotillav1.Request) bool {
	if s.router.Map() == nil || len(shards) == 1 || len(q.Compares) > 0 || q.Follower {
		return false
	}
	owner := s.router.routes.owner
	isInOtherGroup := func(id shardmap.ShardID) bool { return owner(id) != owner(shards[0]) }
	return !slices.ContainsFunc(shards, isInOtherGroup) && s.random.IntN(2) == 0
}

// applySpread is the state machine for a spread request that writes. A refusal closes its number.
func (s *simulation) applySpread(home *simShard, q *flotillav1.Request, group raft.GroupID) *flotillav1.Response {
	index, isRecorded, refusal := home.lookUp(q.Session, s.groupTime(group))
	if refusal != nil {
		refusal.Replayed = refusal.Verdict == flotillav1.Txn_ABORTED
		return refusal
	}
	if !isRecorded {
		p := s.runSpread(q, group)
		if p.Code != flotillav1.Code_OK {
			home.answers[q.Session.ClientId][q.Session.Seq] = simClosed
			p.Replayed = true
			return p
		}
		index = len(home.frames)
		home.frames = append(home.frames, wire.AppendAnswer(nil, p.Results))
		home.answers[q.Session.ClientId][q.Session.Seq] = index
	}
	answer, _, _ := frame.CutAnswer(home.frames[index])
	results, _ := wire.AppendResults(nil, answer)
	return &flotillav1.Response{Compared: true, Replayed: isRecorded, Results: results}
}

// runSpread carries out all operations of a spread request, or none.
func (s *simulation) runSpread(q *flotillav1.Request, group raft.GroupID) *flotillav1.Response {
	shardOf := func(op *flotillav1.Op) *simShard {
		key, _ := wire.OpKey(op)
		return s.shards[shardmap.Shard(key, len(s.shards))]
	}
	isUnavailable := func(op *flotillav1.Op) bool { return shardOf(op).owner != group || shardOf(op).lock != nil }
	if slices.ContainsFunc(q.Ops, isUnavailable) {
		return &flotillav1.Response{Code: flotillav1.Code_INVALID}
	}
	p := &flotillav1.Response{Compared: true}
	for _, op := range q.Ops {
		shard := shardOf(op)
		if put := op.GetPut(); put != nil {
			shard.log = append(shard.log, string(put.Value))
		}
		n := len(shard.log)
		p.Results = append(p.Results, &flotillav1.Result{Version: uint64(n), Number: int64(n)})
	}
	s.txns.recordState(s)
	return p
}

// applyFrame is the state machine for a frame of writes. The shard of the frame's number records the response.
func (s *simulation) applyFrame(home *simShard, q *flotillav1.Request, group raft.GroupID) *flotillav1.Response {
	index, isRecorded, refusal := home.lookUp(q.Session, s.groupTime(group))
	if refusal != nil {
		// The verdict ABORTED means that the number is closed.
		refusal.Replayed = refusal.Verdict == flotillav1.Txn_ABORTED
		return refusal
	}
	if !isRecorded {
		index = len(home.frames)
		home.frames = append(home.frames, s.runFrame(q, group))
		home.answers[q.Session.ClientId][q.Session.Seq] = index
	}
	return &flotillav1.Response{Compared: true, Replayed: isRecorded, Frame: home.frames[index]}
}

// runFrame carries out the commands of a frame, and refuses some.
func (s *simulation) runFrame(q *flotillav1.Request, group raft.GroupID) (answers []byte) {
	var order frame.RefusalTracker
	for _, c := range frame.Commands(q.Frame) {
		shard := s.shards[c.Shard]
		if !order.Allows(c.Head) || c.IsSkipped() || shard.owner != group || shard.lock != nil || s.chance(10) {
			answers = order.Refuse(c.Head, answers)
			continue
		}
		if c.Kind == frame.Writes {
			ops, _ := wire.AppendOps(nil, c)
			shard.log = append(shard.log, string(ops[0].GetPut().GetValue()))
			s.txns.recordState(s)
		}
		start := len(answers)
		result := frame.Result{Version: uint64(len(shard.log)), Number: int64(len(shard.log))}
		answers = frame.EndAnswer(result.Append(frame.BeginAnswer(answers)), start)
	}
	return answers
}

// burst submits n calls on one shard in one lane, so that they wait for each other. Most are of the same kind, either
// reads or writes.
func (s *simulation) burst(firstID, n int) {
	lane := s.random.IntN(3)
	shard := s.anyShard()
	isWrite := s.random.IntN(3) > 0
	for i := range n {
		s.schedule(time.Duration(i), func() { s.begin(firstID+i, lane, shard, isWrite != (s.random.IntN(6) == 0)) })
	}
}

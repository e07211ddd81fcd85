package shardkv

import (
	"context"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// moveCost is the work that a move causes at a node apart from its pages: its log entries, its range deletions, and the
// new shard map. It is what paces the moves of small shards.
const moveCost pace.Cost = 2 << 20

// movePace keeps the moves of shards within the node's budget for background work (the pace). It delays each batch of data
// (a page) at the source's leader, and again at the target's leader, which also waits for its followers.
type movePace struct {
	pacer *pace.Pacer
	// followers is Options.OtherNodes.
	followers func(raft.GroupID) []raft.NodeID
	// group is Server.group.
	group func(raft.GroupID) *group
	// writeRate is Options.WriteRate.
	writeRate func() int64
}

// storingStage returns the stage to which storing pages is charged. Pages bypass the throttle that slows writes while
// compactions are behind. So while that throttle is on, it returns a stage without a minimum rate. Otherwise the pages would
// deepen the store's level 0 until it blocks all writes.
func (m movePace) storingStage() pace.Stage {
	if m.writeRate != nil && m.writeRate() > 0 {
		return pace.NotACopy
	}
	return pace.StoringShard
}

// isPaced reports whether a response is background work. The changes that follow the first copy are not: the source
// throttles the shard's clients to the target's rate, so the two would slow each other down. Neither is a copy that is
// made again, because no group may serve the shard meanwhile.
func (m movePace) isPaced(q *flotillav1.PullRequest, r *flotillav1.PullResponse) bool {
	return r != nil && r.GetCode() == flotillav1.Code_OK && m.isPacedRequest(q)
}

func (m movePace) isPacedRequest(q *flotillav1.PullRequest) bool {
	return m.pacer != nil && q.GetWant() == flotillav1.PullRequest_WANT_SCAN && q.GetRound() == 0
}

// limitBurst returns how many of the given bytes a source may read at once: what its pace allows in half a second. The
// next response waits for that long, and must still arrive before its request times out.
func (m movePace) limitBurst(q *flotillav1.PullRequest, bytes int) int {
	if limit := m.pacer.Limit(pace.SendingShard); limit > 0 && m.isPacedRequest(q) {
		return int(min(int64(bytes), int64(limit)/int64(pace.Stream(1))/2))
	}
	return bytes
}

// rate returns how many bytes of pages a group may store each second, or 0 if there is no limit.
func (m movePace) rate(id raft.GroupID) int64 {
	if m.pacer == nil {
		return 0
	}
	return int64(m.pacer.Limit(m.storingStage(), m.followers(id)...)) / int64(pace.Write(1))
}

// isBelowMinRate reports whether the node stores shards more slowly than the setting copy-min-rate asks.
func (m movePace) isBelowMinRate() bool {
	return m.pacer.IsBelowMinRate(m.storingStage())
}

// fixedCost returns moveCost for the first page of a move, and otherwise 0.
func fixedCost(q *flotillav1.PullRequest) pace.Cost {
	if len(q.GetFrom()) > 0 {
		return 0
	}
	return moveCost
}

// beforeSending returns when the source may send a response, or when ctx ends. After the hand-off, only the target knows
// whether clients wait for the page.
func (m movePace) beforeSending(ctx context.Context, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	if m.isPaced(q, r) && !r.GetFrozen() {
		_ = m.pacer.Spend(ctx, pace.SendingShard, pace.Stream(moves.ResponseBytes(r))+fixedCost(q))
	}
}

// afterReceiving returns when the target may use a response, or when ctx ends.
func (m movePace) afterReceiving(ctx context.Context, q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
	switch {
	case !m.isPaced(q, r):
	case !r.GetFrozen():
		_ = m.pacer.Spend(ctx, m.storingStage(), pace.Write(moves.ResponseBytes(r))+fixedCost(q), m.followers(raft.GroupID(q.GetToGroup()))...)
	case m.isServed(q): // The page is only compared with the stored copy.
		_ = m.pacer.Spend(ctx, pace.Checking, pace.Stream(moves.ResponseBytes(r)))
	}
}

// isServed reports whether the target of a move serves its shard.
func (m movePace) isServed(q *flotillav1.PullRequest) bool {
	g := m.group(raft.GroupID(q.GetToGroup()))
	if g == nil {
		return false
	}
	status, exists := g.machine.currentMoves().FindImport(shardmap.ShardID(q.GetShard()))
	return exists && status.Record.State.Serves()
}

type pullFunc = func(*flotillav1.PullRequest, func(*flotillav1.PullResponse))

// wrap returns a function like Options.Pull, whose responses wait for the method afterReceiving.
func (m movePace) wrap(ctx context.Context, pull pullFunc) pullFunc {
	if m.pacer == nil || pull == nil {
		return pull
	}
	return func(q *flotillav1.PullRequest, done func(*flotillav1.PullResponse)) {
		pull(q, func(r *flotillav1.PullResponse) {
			m.afterReceiving(ctx, q, r)
			done(r)
		})
	}
}

package topology

import (
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// drawLevel6 adds what release 0.6.0 can apply, and the first histories do not draw. It must not change.
func drawLevel6(h *history, c Command) Command {
	h.changeClock()
	switch c := c.(type) {
	case Init:
		c.Shards, c.Replicas, c.Groups = 16, 3, 3
		if h.seed == 2 {
			c.Level, c.AutoGroups, c.ClusterName, c.Hash = h.level, true, "first", shardmap.Slots
		}
		return c
	case Register:
		if h.intN(4) == 0 {
			c.Zone = ""
		}
		return c
	case RaiseLevel:
		return c
	}
	if len(h.state.Configs) == 0 || h.intN(3) > 0 {
		return c
	}
	switch h.intN(8) {
	case 0, 1:
		return commitOfBody(h.operationOnCopies())
	case 2:
		return h.progressOfReplicas()
	case 3:
		return pick(h, []Command{
			ExpireHolds{Now: h.state.Time + int64(h.intN(2))*60_000},
			commitOfBody(SetNodeState{Node: h.node(), State: shardmap.NodeUp}),
			commitOfBody(h.startMove()),
			ReportFailures{Node: h.node(), Failures: []Failure{{Number: h.drawCount, Cause: "a crash"}}},
		})
	}
	return h.asOrder(h.orderOfLevel6())
}

// changeClock rarely lets hours pass, or corrects a clock that was ahead.
func (h *history) changeClock() {
	switch hours := int64(1+h.intN(7)) * time.Hour.Milliseconds(); h.intN(1_500) {
	case 0, 1:
		h.clockOffset += hours
	case 2:
		h.clockOffset = max(0, h.clockOffset-hours)
	}
}

// asOrder sometimes signs or stamps an order.
func (h *history) asOrder(c Command) Command {
	if h.intN(3) == 0 {
		c = UserOrder{User: fmt.Sprint("user", h.intN(5)), Order: c}
	}
	if h.intN(3) == 0 {
		c = Once{ID: h.drawCount, After: h.state.LastReceipt(), Order: c}
	}
	return c
}

func (h *history) orderOfLevel6() Command {
	switch h.intN(20) {
	case 0:
		return PauseMoves{For: h.holdTime()}
	case 1, 2:
		return ResumeMoves{}
	case 3:
		return CancelAllMoves{For: h.holdTime()}
	case 4, 5, 6:
		return h.moveShards()
	case 7, 8:
		first := h.node()
		return DrainNodes{Nodes: []raft.NodeID{first, first + raft.NodeID(h.intN(3))}[:h.intN(3)], Back: h.intN(4) > 0}
	case 9:
		return UnpinReplicas{Group: h.group()}
	case 10:
		shards := []shardmap.ShardID{h.shard()}
		for _, doubt := range h.state.Doubts {
			if len(doubt.Missing) > 0 {
				shards = doubt.Missing
			}
		}
		return RemakeShards{Shards: shards}
	case 11:
		return FinishMove{Move: h.move()}
	case 12:
		return pick(h, []Set{
			{Name: SettingClusterName, Text: pick(h, []string{"", "second", "no name"})},
			{Name: SettingLeaderZone, Text: fmt.Sprint("z", h.intN(3))},
			{Name: SettingRightsTimeout, Number: uint64(h.intN(3)) * 4_000},
			{Name: SettingMasterName, Text: pick(h, []string{"", "main", "no name"})},
			{Name: SettingBalancing, Number: uint64(h.intN(2))},
			{Name: SettingReplicas, Number: 3},
		})
	}
	g := h.groupOf(h.group())
	return MoveReplica{Group: g.ID, From: pick(h, g.Members).Node, To: h.node()}
}

func (h *history) holdTime() time.Duration {
	return pick(h, []time.Duration{0, time.Millisecond, 5 * time.Second, time.Minute})
}

func (h *history) moveShards() (c MoveShards) {
	shard, to := h.shard(), h.group()
	for range h.intN(4) {
		if h.intN(4) == 0 {
			to = pick(h, []raft.GroupID{0, h.group()})
		}
		c.Shards = append(c.Shards, Reassigned{Shard: shard, To: to})
		shard += shardmap.ShardID(h.intN(5))
	}
	return c
}

func (h *history) operationOnCopies() Body {
	moves := []OperationID{h.move(), h.move()}
	switch h.intN(5) {
	case 0, 1:
		return BeginMoves{Moves: moves}
	case 2:
		return YieldMoves{Moves: moves[:1]}
	}
	hold, g := HoldCopies{Held: h.intN(3) > 0, Moves: moves}, h.groupOf(h.group())
	for _, m := range g.Members {
		hold.Replicas = append(hold.Replicas, raft.ReplicaKey{Group: g.ID, Replica: m.Replica})
	}
	return hold
}

// progressOfReplicas ends a pending operation, or takes the next step toward a replica's new node.
func (h *history) progressOfReplicas() Command {
	if len(h.state.Operations) > 0 && h.intN(2) == 0 {
		return h.finish()
	}
	placement := pick(h, h.state.Placements)
	g, pin := h.groupOf(placement.Group), pick(h, placement.Pins)
	var members []shardmap.Member
	isCopied := false
	for _, m := range g.Members {
		isCopied = isCopied || m.Node == pin.Node
	}
	for _, m := range g.Members {
		if !isCopied || m.Node != pin.From {
			members = append(members, shardmap.Member{Replica: m.Replica, Node: m.Node, Learner: m.Learner && m.Node != pin.Node})
		}
	}
	if !isCopied {
		members = append(members, shardmap.Member{Node: pin.Node, Learner: true})
	}
	change := Operation{Reason: "reason", Body: ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}}
	return Commit{Operations: []Operation{change}, Applied: h.state.Applied - raft.Index(h.intN(20)), Inputs: []byte("scene")}
}

func commitOfBody(b Body) Commit { return Commit{Operations: []Operation{{Reason: "reason", Body: b}}} }

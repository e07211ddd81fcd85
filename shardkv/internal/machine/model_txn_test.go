package machine

import (
	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// txnGenerator is the part of a logGenerator that adds the steps of multi-shard transactions to a log. The generated
// steps may come in any order, may be repeated, and may come after their transaction has ended.
type txnGenerator struct {
	// txnShards lists the shards that transactions may use, in ascending order.
	txnShards []shardmap.ShardID
	// steps holds the steps so far, so that they can be repeated.
	steps []Command
	// numbers holds the numbers of the Prepare and Decide steps so far.
	numbers []TxnNumber
}

func (g *logGenerator) step(t *rapid.T) Command {
	c := g.newStep(t)
	if len(g.steps) > 0 && rapid.IntRange(0, 5).Draw(t, "step again") == 0 {
		return rapid.SampledFrom(g.steps).Draw(t, "which step")
	}
	g.steps = append(g.steps, c)
	return c
}

func (g *logGenerator) newStep(t *rapid.T) Command {
	verdict := rapid.SampledFrom([]Verdict{VerdictComparesHold, VerdictComparesHold, VerdictCompareFailed, VerdictAborted, VerdictNone}).Draw(t, "verdict")
	moment := g.time + rapid.Int64Range(-50, 5).Draw(t, "moment")
	choice := rapid.IntRange(0, 9).Draw(t, "kind of step")
	if choice < 5 || len(g.numbers) == 0 {
		parts := g.parts(t)
		lastShard := parts[len(parts)-1].Shard
		session := g.session(t, lastShard)
		step := TxnNumber{Shard: lastShard, ID: session.ID, Seq: session.Seq}
		g.numbers = append(g.numbers, step)
		if choice < 3 {
			return &Prepare{Shard: lastShard, Session: session, Home: g.number(t), Moment: moment, Parts: parts}
		}
		c := &Decide{Shard: lastShard, Session: session, Verdict: verdict, Moment: moment, Parts: parts}
		if rapid.Bool().Draw(t, "has participants") {
			c.Participants = []TxnNumber{g.number(t)}
		}
		return c
	}
	switch choice {
	case 5:
		return &AskVerdict{Home: g.number(t), Moment: moment}
	case 6:
		return &Forget{Homes: []TxnNumber{g.number(t), g.number(t)}}
	}
	return &Resolve{Number: g.number(t), Verdict: verdict, Moment: moment}
}

// number returns the number of an earlier step, or a number that a later step may use.
func (g *logGenerator) number(t *rapid.T) TxnNumber {
	n := rapid.SampledFrom(g.numbers).Draw(t, "number")
	if rapid.IntRange(0, 9).Draw(t, "later number") == 0 {
		n.Seq += rapid.Uint64Range(1, 3).Draw(t, "later by")
	}
	return n
}

func (g *logGenerator) parts(t *rapid.T) (parts []TxnPart) {
	mask := rapid.IntRange(1, 1<<len(g.txnShards)-1).Draw(t, "shards")
	for i, shard := range g.txnShards {
		if mask>>i&1 == 0 {
			continue
		}
		p := TxnPart{Shard: shard, Ops: g.txnOps(t)}
		if rapid.IntRange(0, 2).Draw(t, "compares") == 0 {
			p.Compares = g.compares(t)
			p.Otherwise = g.txnOps(t)
		}
		parts = append(parts, p)
	}
	return parts
}

// txnOps returns operations for a multi-shard transaction. Rarely it includes a scan or clear, which is invalid there.
func (g *logGenerator) txnOps(t *rapid.T) []Op {
	ops := g.ops(t, "ops of a part")
	for i := range ops {
		if hasSpan := ops[i].Kind == OpScan || ops[i].Kind == OpClear; hasSpan && rapid.IntRange(0, 9).Draw(t, "spans") > 0 {
			ops[i] = incr("n", 1)
		}
	}
	return ops
}

package pipeline

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// command is a Redis command, a transaction or a message that has not ended. It is never divided among requests.
type command struct {
	// Part is the only part. For a transaction, it has no operations, and sums up the parts.
	Part
	transaction *Transaction
	// number is the position in the connection's order.
	number  uint64
	arrival Arrival
	ops     int
	// runs has a Run for each part, once the command has had to travel with Runs.
	runs  []*flotillav1.Op
	kind  kinds
	state commandState
	// isSkipped is true for a write or a message that must fail, because an earlier write has.
	isSkipped bool
	retry
}

type commandState uint8

const (
	commandWaiting commandState = iota
	commandStarted
	commandEnded
)

// kinds is a set of the kinds of commands. Those of one kind share a request as they are.
type kinds uint8

const (
	kindRead kinds = 1 << iota
	kindReadRun
	// kindPlainWrite has the operations that a shared transaction can carry.
	kindPlainWrite
	kindOtherWrite
	kindWriteRun
	kindMessage

	kindsOfReads = kindRead | kindReadRun
	kindsOfRuns  = kindReadRun | kindWriteRun
)

func kindOf(p *Part) kinds {
	needsLock := func(op *flotillav1.Op) bool { return !wire.MayShare(op) }
	switch {
	case p.IsRun && p.IsWrite:
		return kindWriteRun
	case p.IsRun:
		return kindReadRun
	case !p.IsWrite:
		return kindRead
	case p.Compares != nil || needsLock(p.Op) || slices.ContainsFunc(p.MoreOps, needsLock):
		return kindOtherWrite
	}
	return kindPlainWrite
}

// values returns the number of values in the response. Those of a Run that writes do not count, because they are rarely large.
func (c *command) values() int {
	if c.ValueBytes == 0 || c.kind == kindWriteRun {
		return 0
	}
	return c.ops
}

// parts yields the parts of the command.
func (c *command) parts(yield func(*Part) bool) {
	if c.transaction == nil {
		yield(&c.Part)
		return
	}
	for i := range c.transaction.parts {
		if !yield(&c.transaction.parts[i]) {
			return
		}
	}
}

func (c *command) isCrossShard() bool { return len(c.OtherShards) > 0 }

// needsOrder reports whether the connection has one request in flight while c is in progress. Cluster clients rarely send a
// command on several shards, so that needs no rule of its own.
func (c *command) needsOrder() bool { return c.IsOrdered || c.isCrossShard() }

// travelsAlone is true for a transaction with WATCH, whose conditions would apply to the other commands of a request.
func (c *command) travelsAlone() bool { return c.transaction != nil && c.Compares != nil }

// Transaction collects parts that take effect together.
type Transaction struct {
	// IsRun is true if all operations are Runs. It must be set before the first Append.
	IsRun bool
	// Compares are conditions that must all hold for the transaction to take effect.
	Compares []*flotillav1.Compare
	// Size has the totals of the parts.
	Size

	parts   []Part
	applied bool
}

// Append adds a part.
func (t *Transaction) Append(part *Part) {
	t.parts = append(t.parts, *part)
	t.Size.add(Size{part.Ops(), part.Bytes, part.SourceBytes})
}

// PartCount returns the number of parts.
func (t *Transaction) PartCount() int { return len(t.parts) }

// Applied reports whether the transaction has ended, and its request has succeeded.
func (t *Transaction) Applied() bool { return t.applied }

// sumUp describes the transaction in c. shards lists the shards of all its keys in ascending order.
func (t *Transaction) sumUp(c *command, shards []shardmap.ShardID) {
	c.transaction, c.ops = t, t.Ops
	c.Part = Part{Shard: shards[0], OtherShards: shards[1:], Compares: t.Compares, IsRun: t.IsRun, Bytes: t.Bytes, SourceBytes: t.SourceBytes}
	c.Target.Slot = t.parts[0].Target.Slot
	var all kinds
	for part := range c.parts {
		part.IsRun = t.IsRun
		all |= kindOf(part)
		c.IsWrite = c.IsWrite || part.IsWrite
		c.IsOrdered = c.IsOrdered || part.IsOrdered
		c.StaysApart = c.StaysApart || part.StaysApart
		c.MayPublish = c.MayPublish || part.MayPublish
	}
	switch {
	case all == kindRead, all == kindReadRun, all == kindPlainWrite:
		c.kind = all
	case t.IsRun:
		c.kind = kindWriteRun
	default:
		c.kind = kindOtherWrite
	}
}

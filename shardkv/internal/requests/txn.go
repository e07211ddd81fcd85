package requests

import (
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// TxnStep is a validated step of a transaction on several shards.
type TxnStep struct {
	// Command is nil if the step only reads, or lifts fences.
	Command machine.Command
	Reads   []PartRead
	// WaitsForLocks makes a Prepare wait for locked keys.
	WaitsForLocks bool
	// WantsResults makes a Decide return the participants' results.
	WantsResults bool
	// RunsPrograms is true for a Prepare whose home group runs Redis commands on the prepared keys.
	RunsPrograms bool
	// Grace extends the time for which the group waits for the client's next message after a Prepare.
	Grace time.Duration
	// OtherKeys, TakesOffer and Yields are for a Prepare; see flotillav1.Txn.
	OtherKeys          []uint32
	TakesOffer, Yields bool
	// Ticket identifies the fences that the step sets and passes, or lifts.
	Ticket uint64
	// Members is the number of transactions in a Decide that is a bundle. Otherwise it is 0 or 1.
	Members int
	// LiftsFences is true if the step only ends the fences of Ticket.
	LiftsFences bool
	isShared    bool
}

// graceMax limits TxnStep.Grace, and so the extra time for which a failed client can keep keys locked.
const graceMax = 30 * time.Second

// PartRead is a step's read in one shard. If IsCheck is set, the read returns no values. It only reports whether the keys
// may have changed since the shard's write count was SinceWriteCount.
type PartRead struct {
	Shard           shardmap.ShardID
	Query           machine.Query
	SinceWriteCount uint64
	IsCheck         bool
	// IsAbsent is true if the caller has found the keys absent; see flotillav1.TxnPart.
	IsAbsent bool
	// WriteCount is a lower bound on the shard's write count in the state that was read.
	WriteCount uint64
}

// HoldsLocksElsewhere reports whether other groups may keep keys locked while this step waits. That is the case for a
// Prepare with parts, and for a Decide with participants.
func (t *TxnStep) HoldsLocksElsewhere() bool {
	switch c := t.Command.(type) {
	case *machine.Prepare:
		return len(c.Parts) > 0
	case *machine.Decide:
		return len(c.Participants) > 0
	}
	return false
}

// SetMoment replaces the hybrid logical clock value in the step's command.
func (t *TxnStep) SetMoment(moment int64) {
	switch c := t.Command.(type) {
	case *machine.Prepare:
		c.Moment = moment
	case *machine.Decide:
		c.Moment = moment
	case *machine.Resolve:
		c.Moment = moment
	case *machine.AskVerdict:
		c.Moment = moment
	}
}

// Level is the feature level that the step needs.
func (t *TxnStep) Level() uint32 {
	if d, isDecide := t.Command.(*machine.Decide); t.isShared || (isDecide && (d.OpsFail || d.OtherwiseFails)) {
		return protocol.Level9
	}
	var level uint32
	for _, p := range t.Parts() {
		level = max(level, machine.LevelOf(p.Ops), machine.LevelOf(p.Otherwise), machine.LevelOfCompares(p.Compares))
	}
	return level
}

// Parts returns the per-shard parts of a Prepare or a Decide, and nil for other steps.
func (t *TxnStep) Parts() []machine.TxnPart {
	switch c := t.Command.(type) {
	case *machine.Prepare:
		return c.Parts
	case *machine.Decide:
		return c.Parts
	}
	return nil
}

// decodeTxn validates a step of a transaction and decodes it. The result shares memory with q.
func decodeTxn(q *flotillav1.Request, r Request, sharding shardmap.Sharding) (Request, error) {
	if len(q.Ops)+len(q.Otherwise)+len(q.Compares) != 0 || q.Outcome != nil {
		return Request{}, fmt.Errorf("a step of a transaction must have its operations and compares in its parts, and must not ask for an outcome")
	}
	t := q.Txn
	c := txnChecker{checker: checker{sharding: sharding}, requestShard: r.Shard, mayBeEmpty: t.Shared && t.Step == flotillav1.Txn_DECIDE}
	step := &TxnStep{WaitsForLocks: t.Wait, WantsResults: t.Results, RunsPrograms: t.Runs, Ticket: t.Ticket, isShared: t.Shared,
		Grace: min(time.Duration(t.PatienceMs)*time.Millisecond, graceMax)}
	switch t.Step {
	case flotillav1.Txn_PREPARE:
		p := &machine.Prepare{Shard: r.Shard, Session: c.session(q.Session), Home: c.number("home", t.Home), Moment: q.Moment}
		p.WantsResults, p.IsShared = t.Results && !t.Shared, t.Shared
		step.Command = p
		step.OtherKeys = slices.Clone(t.OtherKeys[:min(len(t.OtherKeys), limits.OtherKeysMax)])
		step.TakesOffer = t.TakesOffer
		step.Yields = t.Yields
		if len(t.Parts) > 0 {
			p.Parts = c.parts(t.Parts)
		}
	case flotillav1.Txn_DECIDE:
		step.Command = &machine.Decide{Shard: r.Shard, Session: c.session(q.Session), Moment: q.Moment,
			Verdict: c.verdict(t.Verdict, flotillav1.Txn_COMPARED), OpsFail: t.OpsFail, OtherwiseFails: t.OtherwiseFails,
			Participants: c.participants(t.Participants), Groups: c.groups(t), Parts: c.parts(t.Parts), Programs: c.programs(t.Parts)}
		// Each member has an operation at the home. The limit keeps a client from inflating the metric.
		for _, p := range t.Parts {
			step.Members += len(p.GetOps())
		}
		step.Members = int(min(uint32(step.Members), t.Members))
		if t.Shared { // Only nodes send that.
			step.Members = int(t.Members)
		}
	case flotillav1.Txn_RESOLVE:
		step.Command = &machine.Resolve{Number: c.numberInRequestShard("participant", t.Participant), Moment: q.Moment, Verdict: c.verdict(t.Verdict, flotillav1.Txn_ABORTED),
			DecidedAt: t.DecidedAt, HasTurn: t.Shared, After: wireform.DecodeNumber(t.After)}
	case flotillav1.Txn_ASK:
		step.Command = &machine.AskVerdict{Home: c.numberInRequestShard("home", t.Home), Moment: q.Moment}
	case flotillav1.Txn_READ:
		step.Reads = c.reads(t.Parts)
	case flotillav1.Txn_LIFT:
		step.LiftsFences = true
	default:
		c.fail("this release does not know step %d of a transaction", t.Step)
	}
	if c.totalBytes > limits.CommandBytesMax {
		return Request{}, fmt.Errorf("the request has %d bytes of keys and values: the limit is %d", c.totalBytes, limits.CommandBytesMax)
	}
	r.Txn = step
	r.Bytes = c.totalBytes
	return r, c.err
}

// txnChecker decodes the parts of a transaction and keeps the first error.
type txnChecker struct {
	checker
	// requestShard is the shard that the request is addressed to. It must be the highest shard of the parts.
	requestShard shardmap.ShardID
	// mayBeEmpty is true if a part needs no keys.
	mayBeEmpty bool
}

func (c *txnChecker) session(s *flotillav1.Session) machine.Session {
	if s == nil || s.Seq == 0 {
		c.fail("a step that changes something needs a session")
		return machine.Session{}
	}
	session, err := decodeSession(s)
	if err != nil {
		c.fail("%v", err)
	}
	return session
}

func (c *txnChecker) number(role string, n *flotillav1.TxnNumber) machine.TxnNumber {
	if n.GetSeq() == 0 || n.GetBirthMs() <= 0 || n.GetShard() >= uint64(c.sharding.Shards) {
		c.fail("invalid number of the %s: shard %d, number %d, birth %d: the shard must exist, and the others must be positive", role, n.GetShard(), n.GetSeq(), n.GetBirthMs())
		return machine.TxnNumber{}
	}
	return wireform.DecodeNumber(n)
}

// numberInRequestShard decodes a step's number, and checks that it belongs to the request's shard.
func (c *txnChecker) numberInRequestShard(role string, w *flotillav1.TxnNumber) machine.TxnNumber {
	n := c.number(role, w)
	if n.Shard != c.requestShard {
		c.fail("the %s's number belongs to shard %d, not %d", role, n.Shard, c.requestShard)
	}
	return n
}

func (c *txnChecker) participants(encoded []*flotillav1.TxnNumber) []machine.TxnNumber {
	if len(encoded) > c.sharding.Shards {
		c.fail("the transaction has %d participants, but there are only %d shards", len(encoded), c.sharding.Shards)
		return nil
	}
	var numbers []machine.TxnNumber
	for _, w := range encoded {
		numbers = append(numbers, c.number("participant", w))
	}
	return numbers
}

// groups returns the groups of the participants if a Decide is shared.
func (c *txnChecker) groups(t *flotillav1.Txn) (groups []raft.GroupID) {
	if !t.Shared {
		return nil
	}
	if len(t.Groups) != len(t.Participants) || len(t.Groups) == 0 {
		c.fail("a shared transaction has %d participants, and %d groups", len(t.Participants), len(t.Groups))
	}
	for _, group := range t.Groups {
		groups = append(groups, raft.GroupID(group))
	}
	return groups
}

func (c *txnChecker) verdict(v, lowest flotillav1.Txn_Verdict) machine.Verdict {
	if v < lowest || v > flotillav1.Txn_NOT_COMPARED {
		c.fail("a step with verdict %d: this release does not know it here", v)
	}
	return machine.Verdict(v)
}

// parts decodes what the transaction does in the shards of one group.
func (c *txnChecker) parts(encoded []*flotillav1.TxnPart) []machine.TxnPart {
	if !c.checkParts(encoded) {
		return nil
	}
	parts := make([]machine.TxnPart, len(encoded))
	for i, w := range encoded {
		c.shard = shardmap.ShardID(w.GetShard())
		if len(w.GetOps())+len(w.GetOtherwise())+len(w.GetCompares())+len(w.GetPrograms()) == 0 && !c.mayBeEmpty {
			c.fail("the transaction does nothing in shard %d, which it names", w.GetShard())
		}
		parts[i] = machine.TxnPart{Shard: c.shard, Compares: c.compares(w.GetCompares()), Ops: c.keyOps(w.GetOps()), Otherwise: c.keyOps(w.GetOtherwise())}
	}
	if last := parts[len(parts)-1].Shard; last != c.requestShard {
		c.fail("the request names shard %d, but the highest shard of its parts is %d", c.requestShard, last)
	}
	return parts
}

// programs decodes the answers of the programs (lists of Redis commands) that the transaction commits.
func (c *txnChecker) programs(encoded []*flotillav1.TxnPart) (answers []machine.ProgramAnswer) {
	for _, w := range encoded {
		for _, a := range w.GetPrograms() {
			p := machine.ProgramAnswer{Shard: shardmap.ShardID(w.GetShard()), Session: c.session(a.GetSession()), Compared: a.GetCompared(), Replies: a.GetReplies()}
			for _, r := range p.Replies {
				c.totalBytes += len(r)
			}
			answers = append(answers, p)
		}
	}
	return answers
}

// checkParts checks the number and the order of parts.
func (c *txnChecker) checkParts(encoded []*flotillav1.TxnPart) bool {
	n := 0
	for i, w := range encoded {
		n += len(w.GetOps()) + len(w.GetOtherwise()) + len(w.GetCompares())
		if w.GetShard() >= uint64(c.sharding.Shards) {
			c.fail("shard %d does not exist: there are %d shards, numbered from 0", w.GetShard(), c.sharding.Shards)
		} else if i > 0 && w.GetShard() <= encoded[i-1].GetShard() {
			c.fail("the part of shard %d follows that of shard %d: want ascending shards", w.GetShard(), encoded[i-1].GetShard())
		}
	}
	if len(encoded) == 0 {
		c.fail("the step has no parts")
	}
	if n > limits.CommandOpsMax {
		c.fail("the request has %d operations and compares: the limit is %d", n, limits.CommandOpsMax)
	}
	return c.err == nil
}

// keyOps decodes operations on single keys.
func (c *txnChecker) keyOps(encoded []*flotillav1.Op) []machine.Op {
	ops := c.ops(encoded)
	for i := range ops {
		if ops[i].HasSpan() {
			c.fail("a transaction on several shards must not scan or clear a range of keys")
		}
	}
	return ops
}

func (c *txnChecker) reads(encoded []*flotillav1.TxnPart) []PartRead {
	if !c.checkParts(encoded) {
		return nil
	}
	reads := make([]PartRead, len(encoded))
	for i, w := range encoded {
		c.shard = shardmap.ShardID(w.GetShard())
		reads[i] = PartRead{Shard: c.shard, Query: machine.Query{Ops: c.keyOps(w.GetOps())}, SinceWriteCount: w.GetSince(), IsCheck: w.GetCheck(), IsAbsent: w.GetAbsent()}
		for j := 0; w.GetCheck() && j < len(reads[i].Query.Ops); j++ {
			reads[i].Query.Ops[j].NoValue = true
		}
		if c.hasWrites || len(w.GetOtherwise())+len(w.GetCompares()) > 0 {
			c.fail("a read of several shards may only have gets")
		}
	}
	return reads
}

// CloneReads replaces the queries in t.Reads by copies, because they may outlive the message. It returns t.Reads.
func (t *TxnStep) CloneReads() []PartRead {
	for i := range t.Reads {
		t.Reads[i].Query = t.Reads[i].Query.Clone()
	}
	return t.Reads
}

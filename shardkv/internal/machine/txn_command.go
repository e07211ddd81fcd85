package machine

import (
	"bytes"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// The commands of transactions on several shards. They need feature level 2. txn.go says what
// they do.
const (
	commandPrepare byte = 24
	commandDecide  byte = 25
	commandResolve byte = 26
	commandAsk     byte = 27
	commandForget  byte = 28
)

// TxnNumber identifies a step of a transaction by its sequence number in a client's session. The number of the Decide
// step, at the home group, also identifies the whole transaction.
type TxnNumber struct {
	Shard shardmap.ShardID
	ID    SessionID
	Seq   uint64
}

// TxnPart is the part of a transaction in one shard. If all compares of the transaction hold, Ops run. If not,
// Otherwise runs.
type TxnPart struct {
	Shard     shardmap.ShardID
	Compares  []Compare
	Ops       []Op
	Otherwise []Op
}

func (p *TxnPart) hasKeys() bool { return len(p.Compares)+len(p.Ops)+len(p.Otherwise) > 0 }

// Verdict is the home group's decision, or the result of the participants' compares. The values match
// flotillav1.Txn_Verdict.
type Verdict byte

// The verdicts.
const (
	VerdictNone Verdict = 0
	// VerdictAborted means that the transaction never takes effect.
	VerdictAborted Verdict = 1
	// VerdictComparesHold means that all compares hold, so Ops run.
	VerdictComparesHold Verdict = 2
	// VerdictCompareFailed means that a compare has failed, so Otherwise runs.
	VerdictCompareFailed Verdict = 3
)

// Prepare locks the keys of a participant's parts and keeps their operations.
type Prepare struct {
	// Shard is the highest shard in Parts. It records the step's answer.
	Shard   shardmap.ShardID
	Session Session
	// Home identifies the Decide at the home group, which decides the transaction.
	Home TxnNumber
	// Moment is the sender's hybrid logical clock; see GroupRecord.Moment.
	Moment int64
	// Parts is sorted by shard.
	Parts []TxnPart
	// WantsResults asks for a forecast of the results; see forecast.go. It needs feature level 7.
	WantsResults bool
	// IsShared asks for marks instead of locks; see txn_shared.go. It excludes WantsResults.
	IsShared bool

	// encodedParts is the encoding of Parts. It is set only in a decoded command.
	encodedParts []byte
}

// Decide carries out the home's parts and decides the transaction.
type Decide struct {
	// Shard is the highest shard in Parts. It records the step's answer and the decision.
	Shard   shardmap.ShardID
	Session Session
	Moment  int64
	// Verdict tells whether the compares of all participants hold.
	Verdict Verdict
	// OpsFail and OtherwiseFails are true if a participant has found a failure in that branch. They need level 9.
	OpsFail, OtherwiseFails bool
	// Participants has the number of each participant's Prepare.
	Participants []TxnNumber
	// Groups is empty unless the transaction is shared. It then has the group of each participant.
	Groups []raft.GroupID
	// Parts is sorted by shard.
	Parts []TxnPart
	// Programs are the answers of Redis programs, to be recorded if all compares hold. If one of their sequence numbers
	// already has an answer, the transaction is decided as if a compare had failed.
	Programs []ProgramAnswer
}

// Resolve applies the home group's decision at a participant.
type Resolve struct {
	// Number identifies the participant's Prepare.
	Number  TxnNumber
	Verdict Verdict
	Moment  int64
	// DecidedAt is Decision.DecidedAt. Only views use it. It must be 0 below level 9.
	DecidedAt int64
	// HasTurn must be true for the commit of a shared transaction. After is then Turn.After.
	HasTurn bool
	After   TxnNumber
}

// AskVerdict asks the home what was decided. If nothing was, it closes the number, so that the
// transaction never takes effect.
type AskVerdict struct {
	Home   TxnNumber
	Moment int64
}

// Forget drops decisions that all participants have confirmed.
type Forget struct {
	Homes []TxnNumber
	// Moment is the participants' hybrid logical clock at the time of their confirmations.
	Moment int64
}

func (*Prepare) isCommand()    {}
func (*Decide) isCommand()     {}
func (*Resolve) isCommand()    {}
func (*AskVerdict) isCommand() {}
func (*Forget) isCommand()     {}

func (n TxnNumber) encode(e *encoder) {
	e.uint(uint64(n.Shard))
	n.ID.encode(e)
	e.uint(n.Seq)
}

func decodeTxnNumber(d *decoder) TxnNumber {
	return TxnNumber{Shard: shardmap.ShardID(d.uint()), ID: decodeSessionID(d), Seq: d.uint()}
}

func encodeTxnNumbers(e *encoder, numbers []TxnNumber) {
	e.uint(uint64(len(numbers)))
	for _, n := range numbers {
		n.encode(e)
	}
}

func decodeTxnNumbers(d *decoder) (numbers []TxnNumber) {
	for range d.count() {
		if d.err != nil {
			return nil
		}
		numbers = append(numbers, decodeTxnNumber(d))
	}
	return numbers
}

func (s Session) encode(e *encoder) {
	s.ID.encode(e)
	e.uint(s.Seq)
	e.uint(s.Lowest)
}

func decodeSession(d *decoder) Session {
	return Session{ID: decodeSessionID(d), Seq: d.uint(), Lowest: d.uint()}
}

func encodeTxnParts(e *encoder, parts []TxnPart) {
	e.uint(uint64(len(parts)))
	for i := range parts {
		p := &parts[i]
		e.uint(uint64(p.Shard))
		encodeBranches(e, p.Compares, p.Ops, p.Otherwise)
	}
}

func decodeTxnParts(d *decoder) (parts []TxnPart) {
	n := d.count()
	parts = slices.Grow(parts, min(n, len(d.b)/opBytesEstimate+1))
	var compares []Compare
	var ops []Op
	for i := range n {
		if d.err != nil {
			return nil
		}
		p := TxnPart{Shard: shardmap.ShardID(d.uint())}
		p.Compares, p.Ops, p.Otherwise = decodeBranches(d, compares, ops, nil)
		p.Compares, compares = splitSpare(p.Compares, n-i-1)
		p.Ops, ops = splitSpare(p.Ops, n-i-1)
		parts = append(parts, p)
	}
	return parts
}

// splitSpare splits s into its elements and its spare capacity, so that many short lists can share one allocation. If
// there is no spare capacity, it allocates more. remaining is the expected number of elements still to come.
func splitSpare[T any](s []T, remaining int) (used, spare []T) {
	if len(s) == 0 {
		return nil, s
	}
	if len(s) == cap(s) {
		return s, make([]T, 0, min(remaining, 32))
	}
	return slices.Clip(s), s[len(s):]
}

// partsSize estimates the length of the encoding.
func partsSize(parts []TxnPart) int {
	size := 64
	for i := range parts {
		p := &parts[i]
		size += branchesSize(p.Compares, p.Ops, p.Otherwise)
	}
	return size
}

func (c *Prepare) encode(e *encoder) {
	e.uint(uint64(c.Shard))
	c.Session.encode(e)
	c.Home.encode(e)
	e.int(c.Moment)
	encodeTxnParts(e, c.Parts)
	if c.IsShared {
		e.byte(prepareIsShared)
	} else if c.WantsResults {
		e.byte(prepareWantsResults)
	}
}

// prepareWantsResults is an optional byte at the end of a Prepare.
const prepareWantsResults = 1

// decodePrepare returns a command that does not share memory with the log, because the intent retains its parts.
func decodePrepare(d *decoder) *Prepare {
	if !d.ownsInput {
		d.b = bytes.Clone(d.b)
	}
	c := &Prepare{Shard: shardmap.ShardID(d.uint()), Session: decodeSession(d), Home: decodeTxnNumber(d), Moment: d.int()}
	rest := d.b
	c.Parts = decodeTxnParts(d)
	c.encodedParts = rest[:len(rest)-len(d.b)]
	if len(d.b) > 0 && (d.b[0] == prepareWantsResults || d.b[0] == prepareIsShared) {
		c.WantsResults, c.IsShared = d.b[0] == prepareWantsResults, d.b[0] == prepareIsShared
		d.b = d.b[1:]
	}
	return c
}

// These flags share a byte with the verdict of a Decide.
const (
	decideOpsFail        = 64
	decideOtherwiseFails = 128
)

func (c *Decide) encode(e *encoder) {
	e.uint(uint64(c.Shard))
	c.Session.encode(e)
	e.int(c.Moment)
	e.byte(byte(c.Verdict) | bitIf(c.OpsFail, decideOpsFail) | bitIf(c.OtherwiseFails, decideOtherwiseFails) | bitIf(len(c.Groups) > 0, sharedFlag))
	encodeTxnNumbers(e, c.Participants)
	for _, group := range c.Groups {
		e.uint(uint64(group))
	}
	encodeTxnParts(e, c.Parts)
	if len(c.Programs) > 0 {
		encodePrograms(e, c.Programs)
	}
}

func decodeDecide(d *decoder) *Decide {
	c := &Decide{Shard: shardmap.ShardID(d.uint()), Session: decodeSession(d), Moment: d.int()}
	verdict := d.byte()
	c.Verdict = Verdict(verdict &^ (decideOpsFail | decideOtherwiseFails | sharedFlag))
	c.OpsFail = verdict&decideOpsFail != 0
	c.OtherwiseFails = verdict&decideOtherwiseFails != 0
	c.Participants = decodeTxnNumbers(d)
	for i := 0; verdict&sharedFlag != 0 && i < len(c.Participants); i++ {
		c.Groups = append(c.Groups, raft.GroupID(d.uint()))
	}
	c.Parts = decodeTxnParts(d)
	if len(d.b) > 0 {
		c.Programs = decodePrograms(d)
	}
	return c
}

func (c *Resolve) encode(e *encoder) {
	c.Number.encode(e)
	e.byte(byte(c.Verdict))
	e.int(c.Moment)
	if c.DecidedAt != 0 || c.HasTurn {
		e.int(c.Moment - c.DecidedAt)
	}
	if c.HasTurn {
		c.After.encode(e)
	}
}

func decodeResolve(d *decoder) *Resolve {
	c := &Resolve{Number: decodeTxnNumber(d), Verdict: Verdict(d.byte()), Moment: d.int()}
	if len(d.b) > 0 {
		c.DecidedAt = c.Moment - d.int()
	}
	if c.HasTurn = len(d.b) > 0; c.HasTurn {
		c.After = decodeTxnNumber(d)
	}
	return c
}

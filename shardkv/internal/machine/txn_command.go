package machine

import (
	"bytes"
	"slices"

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

// TxnNumber is the number of a step of a transaction in a client's session. The home's number names
// the transaction.
type TxnNumber struct {
	Shard shardmap.ShardID
	ID    SessionID
	Seq   uint64
}

// TxnPart is what a transaction does in one shard. It runs Ops if all compares of the transaction
// hold, and otherwise Otherwise.
type TxnPart struct {
	Shard     shardmap.ShardID
	Compares  []Compare
	Ops       []Op
	Otherwise []Op
}

// Verdict is what the home has decided, or what the client reports of the participants' compares. The
// numbers are those of flotillav1.Txn_Verdict.
type Verdict byte

// The verdicts.
const (
	VerdictNone        Verdict = 0
	VerdictAborted     Verdict = 1 // the transaction never takes effect
	VerdictCompared    Verdict = 2 // all compares hold: Ops run
	VerdictNotCompared Verdict = 3 // a compare does not hold: Otherwise runs
)

// Prepare locks the keys of a participant's parts and keeps their operations.
type Prepare struct {
	Shard   shardmap.ShardID // the highest of Parts; numbers the step
	Session Session
	Home    TxnNumber
	Moment  int64     // see GroupRecord.Moment
	Parts   []TxnPart // ascending by shard

	encoded []byte // of Parts, if the command was decoded
}

// Decide carries out the home's parts and decides the transaction.
type Decide struct {
	Shard        shardmap.ShardID // the highest of Parts; numbers the step, which names the transaction
	Session      Session
	Moment       int64
	Verdict      Verdict     // whether the compares of all participants hold
	Participants []TxnNumber // of their Prepares
	Parts        []TxnPart   // ascending by shard
	// Programs are answers to record if all compares hold. If one of their numbers was answered before,
	// that counts as a compare that does not hold.
	Programs []ProgramAnswer
}

// Resolve carries out what was decided at a participant.
type Resolve struct {
	Number  TxnNumber // of its Prepare
	Verdict Verdict
	Moment  int64
}

// AskVerdict asks the home what was decided. If nothing was, it closes the number, so that the
// transaction never takes effect.
type AskVerdict struct {
	Home   TxnNumber
	Moment int64
}

// Forget drops decisions that all participants have confirmed.
type Forget struct {
	Homes  []TxnNumber
	Moment int64 // that of the participants when they had confirmed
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

func encodeTxnNumbers(e *encoder, all []TxnNumber) {
	e.uint(uint64(len(all)))
	for _, n := range all {
		n.encode(e)
	}
}

func decodeTxnNumbers(d *decoder) (all []TxnNumber) {
	for range d.count() {
		if d.err != nil {
			return nil
		}
		all = append(all, decodeTxnNumber(d))
	}
	return all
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
	parts = slices.Grow(parts, min(n, len(d.b)/opBytesLikely+1))
	var compares []Compare
	var ops []Op
	for i := range n {
		if d.err != nil {
			return nil
		}
		p := TxnPart{Shard: shardmap.ShardID(d.uint())}
		p.Compares, p.Ops, p.Otherwise = decodeBranches(d, compares, ops, nil)
		p.Compares, compares = carve(p.Compares, n-i-1)
		p.Ops, ops = carve(p.Ops, n-i-1)
		parts = append(parts, p)
	}
	return parts
}

// carve separates what was decoded into a slice from the room behind it, so that many short lists share one allocation.
// If no room is left, it makes some for a number of further lists.
func carve[T any](s []T, further int) (used, room []T) {
	if len(s) == 0 {
		return nil, s
	}
	if len(s) == cap(s) {
		return s, make([]T, 0, min(further, 32))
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
}

// decodePrepare returns a command in its own memory, because the group keeps the parts.
func decodePrepare(d *decoder) *Prepare {
	if !d.owned {
		d.b = bytes.Clone(d.b)
	}
	c := &Prepare{Shard: shardmap.ShardID(d.uint()), Session: decodeSession(d), Home: decodeTxnNumber(d), Moment: d.int()}
	c.encoded = d.b // nothing follows them
	c.Parts = decodeTxnParts(d)
	return c
}

func (c *Decide) encode(e *encoder) {
	e.uint(uint64(c.Shard))
	c.Session.encode(e)
	e.int(c.Moment)
	e.byte(byte(c.Verdict))
	encodeTxnNumbers(e, c.Participants)
	encodeTxnParts(e, c.Parts)
	if len(c.Programs) > 0 {
		encodePrograms(e, c.Programs)
	}
}

func decodeDecide(d *decoder) *Decide {
	c := &Decide{Shard: shardmap.ShardID(d.uint()), Session: decodeSession(d), Moment: d.int(), Verdict: Verdict(d.byte()), Participants: decodeTxnNumbers(d), Parts: decodeTxnParts(d)}
	if len(d.b) > 0 {
		c.Programs = decodePrograms(d)
	}
	return c
}

func (c *Resolve) encode(e *encoder) {
	c.Number.encode(e)
	e.byte(byte(c.Verdict))
	e.int(c.Moment)
}

func decodeResolve(d *decoder) *Resolve {
	return &Resolve{Number: decodeTxnNumber(d), Verdict: Verdict(d.byte()), Moment: d.int()}
}

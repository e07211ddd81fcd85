package machine

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Answer is the answer to a command. Answers to numbered writes are recorded.
type Answer struct {
	// Refused says why the command did nothing. Unless it is CodeOK, nothing was recorded, and there are
	// no results.
	Refused  Code
	Outcome  OutcomeState
	Message  string
	MovedTo  raft.GroupID     // with CodeMoved: the group that serves the shard, 0 if not known
	Shard    shardmap.ShardID // with CodeMoved: the shard; a transaction may name several
	Compared bool
	Replayed bool // the answer was recorded by an earlier attempt
	NoSpace  bool // refused because the group's nodes have no disk space for more data
	Locked   bool // refused with CodeBusy because a transaction has locked a key
	Split    bool // refused with CodeBusy because the programs of a batch have to come one by one
	Restored bool // Close, Hold: all groups have their part of the backup, and some may be open
	Results  []Result
	Birth    int64 // with CodeSessionExpired: when a session may be born that is accepted now, 0 if not known

	Round uint64 // Close for a follower: the first round that it may use

	// Of a step of a transaction:
	Moment  int64   // see GroupRecord.Moment
	Verdict Verdict // Prepare: whether the compares hold; Decide, Resolve, AskVerdict: what was decided
	// ResultBytes is the most that the values in a participant's results can have together. The answer to Prepare has it.
	ResultBytes uint64
}

// Result is what one operation returns.
type Result struct {
	Status  Status
	Existed bool
	Type    byte // of the value, 0 for a string
	Value   []byte
	Version uint64
	Number  int64
	Expires int64
	Count   uint64
	Pairs   []Pair
	Next    []byte
	omitted bool // the value is too large to be recorded; see completeAnswer
}

// size estimates how much a result takes in a message.
func (r *Result) size() int {
	size := len(r.Value)
	for _, p := range r.Pairs {
		size += 32 + len(p.Key) + len(p.Value)
	}
	return size
}

// Pair is a key that a scan found.
type Pair struct {
	Key []byte
	Record
}

// closed is the answer that is recorded for a number whose write must never be applied.
func closed(message string) *Answer {
	return &Answer{Outcome: OutcomeNotApplied, Message: message}
}

// Flags of an encoded answer.
const (
	answerCompared = 1
	answerClosed   = 2 // the number is closed: its write has no effect, now or later
	resultExisted  = 1
	resultOmitted  = 2 // the value that a refused condition found was too large to be recorded
	resultTyped    = 4 // the type follows
)

// answerHead stands before each recorded answer.
type answerHead struct {
	writes uint64 // the shard's write count at that time
	seq    uint64
	lowest uint64 // the session's lowest number at that time
}

// encode appends the answer as it is recorded.
func (a *Answer) encode(e *encoder, head answerHead) {
	e.uint(head.writes)
	e.uint(head.seq)
	e.uint(head.lowest)
	e.byte(flag(a.Compared, answerCompared) | flag(a.Outcome == OutcomeNotApplied, answerClosed))
	if a.Outcome == OutcomeNotApplied {
		e.bytes([]byte(a.Message))
		return
	}
	e.uint(uint64(len(a.Results)))
	for i := range a.Results {
		a.Results[i].encode(e)
	}
}

func (r *Result) encode(e *encoder) {
	value := r.Value
	if r.omitted {
		value = nil
	}
	e.byte(byte(r.Status))
	e.byte(flag(r.Existed, resultExisted) | flag(r.omitted, resultOmitted) | flag(r.Type != 0, resultTyped))
	if r.Type != 0 {
		e.byte(r.Type)
	}
	e.bytes(value)
	e.uint(r.Version)
	e.int(r.Number)
	e.int(r.Expires)
	e.uint(r.Count)
	e.uint(uint64(len(r.Pairs)))
	for _, p := range r.Pairs {
		e.bytes(p.Key)
		e.bytes(p.Value)
		e.uint(p.Version)
		e.int(p.Expires)
	}
	e.bytes(r.Next)
}

// decodeAnswerHead reads only the head. content is everything after seq. It is the same in
// every copy of the shard, so the digest counts it.
func decodeAnswerHead(b []byte) (head answerHead, content []byte, err error) {
	d := decoder{b: b}
	head.writes, head.seq = d.uint(), d.uint()
	content = d.b
	head.lowest = d.uint()
	return head, content, d.err
}

// decodeAnswer reads what encode wrote. The answer shares memory with b.
func decodeAnswer(b []byte) (a *Answer, head answerHead, err error) {
	d := decoder{b: b}
	head = answerHead{writes: d.uint(), seq: d.uint(), lowest: d.uint()}
	flags := d.byte()
	a = &Answer{Compared: flags&answerCompared != 0}
	if flags&answerClosed != 0 {
		a.Outcome, a.Message = OutcomeNotApplied, string(d.bytes())
		return a, head, d.checkEnd()
	}
	for range d.count() {
		a.Results = append(a.Results, decodeResult(&d))
	}
	return a, head, d.checkEnd()
}

func decodeResult(d *decoder) Result {
	r := Result{Status: Status(d.byte())}
	flags := d.byte()
	if flags&resultTyped != 0 {
		r.Type = d.byte()
	}
	r = Result{
		Status:  r.Status,
		Type:    r.Type,
		Existed: flags&resultExisted != 0,
		omitted: flags&resultOmitted != 0,
		Value:   d.bytes(),
		Version: d.uint(),
		Number:  d.int(),
		Expires: d.int(),
		Count:   d.uint(),
	}
	for range d.count() {
		r.Pairs = append(r.Pairs, Pair{Key: d.bytes(), Record: Record{Value: d.bytes(), Version: d.uint(), Expires: d.int()}})
	}
	r.Next = d.bytes()
	return r
}

package machine

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Answer is the state machine's response to a command. Answers to numbered writes are recorded for retries.
type Answer struct {
	// Refused says why the command did nothing. Unless it is CodeOK, nothing was recorded, and there are
	// no results.
	Refused Code
	Outcome OutcomeState
	Message string
	// MovedTo is set with CodeMoved. It is the group that serves the shard now, or 0 if that is unknown.
	MovedTo raft.GroupID
	// Shard is set with CodeMoved. It tells which of the command's shards has moved.
	Shard shardmap.ShardID
	// Compared is true if all compares of the command held.
	Compared bool
	// Replayed is true if the answer was recorded by an earlier attempt.
	Replayed bool
	// NoSpace is true if the command was refused because the group's nodes are out of disk space.
	NoSpace bool
	// ReadOnly is set with CodeInvalid if the cluster takes no writes.
	ReadOnly bool
	// Damaged is set with CodeInvalid if a part of a value is lost, or if the shard is in quarantine.
	Damaged bool
	// Quarantined is set with Damaged in the second case.
	Quarantined bool
	// WrongType is set with CodeInvalid if a Redis command would change the key of a virtual etcd.
	WrongType bool
	// Undone is set with CodeInvalid if an operation with MustSucceed would fail. Compared then tells the branch.
	Undone bool
	// Failures is set with Undone, and in the answer to a Prepare. It has only those of this group.
	Failures []Failure
	// Locked is set with CodeBusy if a transaction has locked one of the keys.
	Locked bool
	// MustSplit is set with CodeBusy if the programs of a batch must be proposed separately.
	MustSplit bool
	// Restored is set in the answers to Close, Hold and Open if all groups have loaded their part of the backup. Some
	// of the groups may already be open to clients again.
	Restored bool
	// Floor is set in the answer to Hold. See Entry.Floor.
	Floor   raft.ReplicaID
	Results []Result
	// Birth is set with CodeSessionExpired. It is a creation time that the group accepts in the ID of a new session, or
	// 0 if no such time is known.
	Birth int64

	// Round is set in the answer to a Close with the reason ForFollow, which makes the group part of a standby. It is
	// the first fencing token (Load.Round) that the caller may use.
	Round uint64
	// Inserted is set in the answer to Insert. It has an element for each part.
	Inserted []InsertResult

	// The remaining fields are set for the steps of a transaction.

	// Moment is the group's hybrid logical clock; see GroupRecord.Moment.
	Moment int64
	// Verdict is the result of the compares for Prepare, and the decision for Decide, Resolve and AskVerdict.
	Verdict Verdict
	// ResultBytes is set for Prepare. It is an upper bound on the total size of the values in the participant's
	// results.
	ResultBytes uint64
	// DecidedAt is set for AskVerdict; see Decision.DecidedAt. Replicas may differ in it.
	DecidedAt int64
	// Order is set for AskVerdict; see Decision.Order.
	Order uint64
}

// Result is what one operation returns. Its exported fields are explained at the API's message flotillav1.Result.
type Result struct {
	Status  Status
	Existed bool
	// Type is the type of the value, or 0 for a string.
	Type    byte
	Value   []byte
	Version uint64
	Number  int64
	Expires int64
	Count   uint64
	Pairs   []Pair
	Next    []byte
	// omitted is true if the value is too large to be recorded. completeAnswer reads it again for a retry.
	omitted bool
}

// size estimates the size of the result in a message.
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

// closedAnswer returns the answer that is recorded for a sequence number whose write must never be applied.
func closedAnswer(message string) *Answer {
	return &Answer{Outcome: OutcomeNotApplied, Message: message}
}

// closed returns the answer that is recorded for a refusal, so that a retry of the refused write cannot take effect.
func (a *Answer) closed() *Answer {
	return &Answer{Outcome: OutcomeNotApplied, Message: a.Message, Compared: a.Compared, Undone: a.Undone, Failures: a.Failures}
}

// Flags of an encoded answer.
const (
	answerCompared = 1
	// answerClosed marks a closed sequence number, whose write never takes effect.
	answerClosed = 2
	// answerUndone means that failures follow the message of a closed number.
	answerUndone  = 4
	resultExisted = 1
	// resultOmitted marks the result of a failed condition whose value was too large to be recorded.
	resultOmitted = 2
	// resultTyped means that a type byte follows the flags.
	resultTyped = 4
)

// answerHead is the header of a recorded answer.
type answerHead struct {
	// writes is the shard's write count when the answer was recorded.
	writes uint64
	seq    uint64
	// lowest is the session's lowest unacknowledged number when the answer was recorded.
	lowest uint64
}

// encode appends the answer as it is recorded.
func (a *Answer) encode(e *encoder, head answerHead) {
	e.uint(head.writes)
	e.uint(head.seq)
	e.uint(head.lowest)
	e.byte(bitIf(a.Compared, answerCompared) | bitIf(a.Outcome == OutcomeNotApplied, answerClosed) | bitIf(a.Undone, answerUndone))
	if a.Outcome == OutcomeNotApplied {
		e.bytes([]byte(a.Message))
		if a.Undone {
			encodeFailures(e, a.Failures)
		}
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
	e.byte(bitIf(r.Existed, resultExisted) | bitIf(r.omitted, resultOmitted) | bitIf(r.Type != 0, resultTyped))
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

// decodeAnswerHead decodes only the header. content is everything after seq. That part is the same in every copy of the
// shard, so it is the part that digests cover.
func decodeAnswerHead(b []byte) (head answerHead, content []byte, err error) {
	d := decoder{b: b}
	head.writes = d.uint()
	head.seq = d.uint()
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
		a.Outcome = OutcomeNotApplied
		a.Message = string(d.bytes())
		if flags&answerUndone != 0 {
			a.Undone = true
			a.Failures = decodeFailures(&d)
		}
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

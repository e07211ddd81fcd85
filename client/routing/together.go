package routing

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
)

// Reads of several shards return values that were there at one time, without a log entry and
// without a lock. Each group reads its keys. When all have answered, each is asked whether one of
// its keys has changed since. If none has, all values were there when the last group had read.
//
// Under constant writes this may go on, so after changedMax failed attempts the keys are locked. Values
// that are too large for a transaction that locks are read again until the deadline.
const changedMax = 3

// changing is why a large read is repeated.
const changing = "other clients wrote the keys each time before all had been read"

// reading is how far a transaction that only reads has come.
type reading struct {
	results  []*flotillav1.Result
	writes   map[uint64]uint64 // by shard: the write count that the results are from
	left     int               // groups that have not answered the last messages
	checking bool              // those ask whether keys have changed since they were read
	changed  bool              // a key has changed since it was read
	repeats  int               // how often a key had changed, so that the read began again
	bytes    int               // of values in results
	// missing is the size of the answers that groups have held back because of Request.ReplyBytes.
	missing int
}

// read asks all groups for their keys. For stale reads that is all.
func (r *Router) read(now time.Time, t *transaction) {
	q := t.call.Request
	t.reads = reading{results: make([]*flotillav1.Result, len(q.GetOps())), writes: make(map[uint64]uint64), repeats: t.reads.repeats}
	r.sendReads(now, t)
}

func (r *Router) sendReads(now time.Time, t *transaction) {
	attempt, parties := t.attempt, t.parties
	t.reads.left = len(parties)
	for _, p := range parties {
		if q := t.call.Request; t.method == methodEach {
			r.request(now, p, kindRead, &flotillav1.Request{
				Consistency: q.GetConsistency(),
				StalenessMs: q.GetStalenessMs(),
				Follower:    q.GetFollower(),
				Ops:         p.parts[0].wire.Ops,
			})
		} else {
			r.request(now, p, kindRead, &flotillav1.Request{
				Consistency: q.GetConsistency(),
				Txn:         &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: t.reads.ask(p.parts)},
			})
		}
		if t.attempt != attempt {
			return // the step has failed at once
		}
	}
}

// ask makes the parts of a message: reads, or the question whether their keys have changed.
func (s *reading) ask(parts []*part) []*flotillav1.TxnPart {
	if !s.checking {
		return wires(parts)
	}
	checks := make([]*flotillav1.TxnPart, len(parts))
	for i, p := range parts {
		checks[i] = &flotillav1.TxnPart{Shard: p.wire.Shard, Ops: p.wire.Ops, Since: s.writes[p.wire.Shard], Check: true}
	}
	return checks
}

// fetchesValues reports whether the transaction's steps only read values at present, so that they may be local reads.
// All other steps are for leaders, also those that only ask whether a leader answers.
func (t *transaction) fetchesValues() bool { return t.method != methodCommit && !t.reads.checking }

// readAnswered continues a read after an answer.
func (r *Router) readAnswered(now time.Time, c *Call, p *flotillav1.Response) {
	t := c.party.txn
	s := &t.reads
	if need := int(p.GetNeedBytes()); need > 0 {
		s.missing += need
	} else if !s.addAnswer(t.method, c.party.parts, p) {
		r.fault(now, t, incomplete)
		return
	}
	if s.bytes > limits.RequestResultBytesMax {
		r.refuse(now, t.call, ReasonInvalid, overLimit(limits.RequestResultBytesMax))
		return
	}
	s.left--
	if s.left > 0 {
		return
	}
	switch {
	case s.missing > 0 || t.call.lacksRoom(s.bytes):
		r.askForRoom(now, t.call, s.bytes+s.missing)
	case t.method == methodEach, len(t.parties) == 1, s.checking && !s.changed:
		r.finish(now, t.call, &flotillav1.Response{Compared: true, Results: s.results, Group: p.GetGroup()}, nil)
	case !s.checking:
		s.checking = true
		r.sendReads(now, t)
	default:
		s.repeats++
		switch {
		case s.repeats < changedMax:
			r.startAttempt(now, t)
		case s.bytes > limits.EntryResultBytesMax:
			r.again(now, t, Cause(flotillav1.Code_BUSY), changing)
		default:
			t.method = methodCommit
			r.startAttempt(now, t)
		}
	}
}

// addAnswer adds what a group has answered. It returns false if something is missing.
func (s *reading) addAnswer(m method, parts []*part, p *flotillav1.Response) bool {
	if m == methodEach {
		s.bytes += valueBytes(p.GetResults())
		return collect(s.results, parts, true, p.GetResults())
	}
	if len(p.GetParts()) != len(parts) {
		return false
	}
	for i, answer := range p.GetParts() {
		switch part := parts[i]; {
		case answer.GetShard() != part.wire.Shard:
			return false
		case s.checking:
			s.changed = s.changed || answer.GetChanged()
		case !collect(s.results, parts[i:i+1], true, answer.GetResults()):
			return false
		default:
			s.writes[part.wire.Shard] = answer.GetWrites()
			s.bytes += valueBytes(answer.GetResults())
		}
	}
	return true
}

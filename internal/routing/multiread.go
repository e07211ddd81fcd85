package routing

import (
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A read of several shards returns a consistent snapshot without a log entry or a lock. First each group reads its keys.
// When all have responded, each is asked whether any of its keys has changed since. If none has, all values were current
// when the last fetch ended. The first attempt may fetch possibly old values from a replica (a stale fetch), because the
// check catches them. A party is a group that is read, and a part is the request's share of one shard.
//
// Under constant writes this may never succeed, so after readAttemptsMax failed attempts the read locks the keys. If
// the values are too large for a locking transaction, the read is retried until the deadline; see Call.HasFallback.
const readAttemptsMax = 3

// msgKeysChanging is the error message of a large read that keeps conflicting with writes.
const msgKeysChanging = "other clients wrote the keys each time before all had been read"

// readProgress is the progress of a read-only transaction.
type readProgress struct {
	results []*flotillav1.Result
	// writeCounts holds each shard's write count at the time of the read.
	writeCounts map[uint64]uint64
	// pendingGroups counts the groups that have not responded in the current phase.
	pendingGroups int
	// checking is true in the second phase, which checks whether keys have changed.
	checking bool
	// changedShards lists the shards in which a key has changed since it was read.
	changedShards []shardmap.ShardID
	// repeats counts the restarts that changed keys have caused.
	repeats int
	// mayBeStale is true if the attempt may use stale fetches, and staleParties lists those that have answered one.
	mayBeStale   bool
	staleParties []*party
	// bytes is the total size of the values in results.
	bytes int
	// withheldBytes is the size of the answers that groups have held back because of Request.ReplyBytes.
	withheldBytes int
}

// startRead starts the first phase, in which all groups read their keys. If the caller has asked for a stale read
// (methodStale), there is no second phase.
func (r *Router) startRead(now time.Time, t *transaction) {
	q := t.call.Request
	isFirstAttempt := t.reads.results == nil
	t.reads = readProgress{
		results:     make([]*flotillav1.Result, len(q.GetOps())),
		writeCounts: make(map[uint64]uint64),
		repeats:     t.reads.repeats,
		mayBeStale:  isFirstAttempt && t.allowsStaleFetches(),
	}
	r.sendReads(now, t)
}

func (r *Router) sendReads(now time.Time, t *transaction) {
	attempt := t.attempt
	parties := t.parties
	t.reads.pendingGroups = len(parties)
	for _, p := range parties {
		if q := t.call.Request; t.method == methodStale {
			r.sendRequest(now, p, kindRead, &flotillav1.Request{
				Consistency: q.GetConsistency(),
				StalenessMs: q.GetStalenessMs(),
				Follower:    q.GetFollower(),
				Ops:         p.parts[0].wire.Ops,
			})
		} else {
			r.sendRequest(now, p, kindRead, &flotillav1.Request{
				Consistency: q.GetConsistency(),
				Txn:         &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: t.reads.requestParts(p.parts)},
			})
		}
		if t.attempt != attempt {
			// The step failed immediately and ended the attempt.
			return
		}
	}
}

// requestParts builds the parts of a request for the current phase: reads first, and then checks for changes.
func (s *readProgress) requestParts(parts []*part) []*flotillav1.TxnPart {
	if !s.checking {
		return wireParts(parts)
	}
	checks := make([]*flotillav1.TxnPart, len(parts))
	for i, p := range parts {
		checks[i] = &flotillav1.TxnPart{Shard: p.wire.Shard, Ops: p.wire.Ops, Since: s.writeCounts[p.wire.Shard], Check: true}
	}
	return checks
}

// fetchesValues reports whether the transaction's current steps only read values, and so may be local reads. All other
// steps, including the checks for changed keys, must go to leaders.
func (t *transaction) fetchesValues() bool { return t.method != methodCommit && !t.reads.checking }

// handleReadResponse records one group's response. After the last one, it ends the read, starts the check phase, or starts
// again because keys have changed. A bundle is one transaction into which the reads of several callers (its members) are
// merged.
func (r *Router) handleReadResponse(now time.Time, c *Call, p *flotillav1.Response) {
	t := c.party.txn
	s := &t.reads
	if neededBytes := int(p.GetNeedBytes()); neededBytes > 0 {
		s.withheldBytes += neededBytes
	} else if !s.addAnswer(t.method, c.party.parts, p) {
		r.failInternally(now, t, msgIncomplete)
		return
	}
	if c.attempt.isStaleFetch() {
		s.staleParties = append(s.staleParties, c.party)
	}
	if slices.ContainsFunc(p.GetParts(), (*flotillav1.TxnAnswer).GetChanged) && slices.Contains(s.staleParties, c.party) {
		r.routes.pauseStaleFetches(c.party)
	}
	isTooLarge := s.withheldBytes > 0 || t.call.exceedsReplyLimit(s.bytes) || s.bytes > limits.RequestResultBytesMax
	if isTooLarge && len(s.staleParties) > 0 {
		// The current values may be smaller.
		r.routes.pauseStaleFetches(t.parties...)
		r.abortAttempt(now, t)
		r.startAttempt(now, t)
		return
	}
	if s.bytes > limits.RequestResultBytesMax {
		r.refuse(now, t.call, ReasonInvalid, overLimitMessage(limits.RequestResultBytesMax))
		return
	}
	s.pendingGroups--
	if s.pendingGroups > 0 {
		return
	}
	switch {
	case s.withheldBytes > 0 || t.call.exceedsReplyLimit(s.bytes):
		r.endWithNeedBytes(now, t.call, s.bytes+s.withheldBytes)
	case t.method == methodStale, len(t.parties) == 1, s.checking && (len(s.changedShards) == 0 || t.bundle != nil):
		// Of a bundle, only the members that use a changed shard start again.
		r.finish(now, t.call, &flotillav1.Response{Compared: true, Results: s.results, Group: p.GetGroup()}, nil)
	case t.call.Request.GetSkipSnapshot():
		r.finish(now, t.call, &flotillav1.Response{Compared: true, Results: s.results}, nil)
	case !s.checking:
		s.checking = true
		r.sendReads(now, t)
	case len(s.staleParties) > 0:
		// A lagging replica may be the only cause, so this attempt does not bring the read closer to locking.
		r.startAttempt(now, t)
	case t.call.Request.GetDivisible():
		r.finish(now, t.call, s.changesResponse(), nil)
	default:
		s.repeats++
		switch {
		case s.repeats < readAttemptsMax:
			r.startAttempt(now, t)
		case s.bytes > limits.EntryResultBytesMax && t.call.HasFallback:
			t.call.history.detail = detail{message: msgKeysChanging, kind: refusals.Changed}
			r.finish(now, t.call, nil, r.failure(t.call, ReasonInvalid))
		case s.bytes > limits.EntryResultBytesMax:
			r.retryTxn(now, t, Cause(flotillav1.Code_BUSY), detail{message: msgKeysChanging})
		default:
			t.method = methodCommit
			if !r.bundler.addAgain(now, t.call) {
				r.startAttempt(now, t)
			}
		}
	}
}

// changesResponse returns the response to a read with Request.Divisible that has found changes.
func (s *readProgress) changesResponse() *flotillav1.Response {
	p := &flotillav1.Response{Code: flotillav1.Code_BUSY}
	for _, shard := range s.changedShards {
		p.Parts = append(p.Parts, &flotillav1.TxnAnswer{Shard: uint64(shard), Changed: true})
	}
	return p
}

// addAnswer adds what a group has answered. It returns false if something is missing.
func (s *readProgress) addAnswer(m method, parts []*part, p *flotillav1.Response) bool {
	if m == methodStale {
		s.bytes += valueBytes(p.GetResults())
		return collect(s.results, parts, true /* conditionsHold */, p.GetResults())
	}
	if len(p.GetParts()) != len(parts) {
		return false
	}
	for i, answer := range p.GetParts() {
		switch part := parts[i]; {
		case answer.GetShard() != part.wire.Shard:
			return false
		case s.checking:
			if answer.GetChanged() {
				s.changedShards = append(s.changedShards, part.shard())
			}
		case !collect(s.results, parts[i:i+1], true /* conditionsHold */, answer.GetResults()):
			return false
		default:
			s.writeCounts[part.wire.Shard] = answer.GetWrites()
			s.bytes += valueBytes(answer.GetResults())
		}
	}
	return true
}

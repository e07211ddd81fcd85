package reads

import (
	"errors"
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// ops is a read with a query for each of some shards.
type ops struct {
	layout layout
	parts  []requests.PartRead
	// onlyPart backs parts in the layout oneShard.
	onlyPart [1]requests.PartRead
	spread   requests.Spread
	// placeFilter is active if the request scans the queue of a named lock, to find the key just before a waiter's own.
	placeFilter requests.PredecessorFilter
}

// layout is how the request and the response arrange the operations.
type layout byte

const (
	oneShard layout = iota
	// byShard has a part for each shard. It may be one round of a read of several groups; see changes.go.
	byShard
	// spreadOut has one list for all shards. Clients use it at feature level 3, which has no frames. It is refused at any
	// obstacle, and the caller then sends the operations one by one.
	spreadOut
)

func newOpsOfShard(decoded *requests.Request, placeFilter requests.PredecessorFilter) (Read, Effort) {
	r := &ops{placeFilter: placeFilter}
	r.parts = append(r.onlyPart[:0], requests.PartRead{Shard: decoded.Shard, Query: decoded.Read.Clone()})
	// The scan of a named lock's queue is urgent, and usually short.
	isWide := !placeFilter.IsActive() && slices.ContainsFunc(decoded.Read.Ops, func(o machine.Op) bool {
		return o.HasSpan() && (o.Span.Limit == 0 || o.Span.Limit > ShortScanKeys)
	})
	return r, Effort{IsLong: isWide, IsWideScan: isWide}
}

func (r *ops) Prefetch(replica *Replica, p *statestore.Prefetcher) {
	for _, part := range r.parts {
		for i := range part.Query.Ops {
			if o := &part.Query.Ops[i]; !o.HasSpan() {
				replica.prefetch(p, part.Shard, o.Key)
			}
		}
	}
}

// Prepare records the write count of each shard. The view may include more writes, but not fewer.
func (r *ops) Prepare(replica *Replica, _ Effort) {
	for i := range r.parts {
		if p := &r.parts[i]; r.layout == byShard && !p.IsCheck {
			h, _, _ := replica.History.Shard(p.Shard)
			p.WriteCount = h.LastVersion
		}
	}
}

func (r *ops) isSingleKey() bool { return len(r.parts) == 1 && r.parts[0].Query.IsGet() }

func (r *ops) passes(p *requests.PartRead) (passes passing) {
	// Each part of a check stands by itself: its key only has to be unchanged when the request arrives.
	if r.layout != spreadOut && p.Query.IsGet() && (len(r.parts) == 1 || p.IsCheck) {
		passes |= newerLocks
	}
	if r.layout == oneShard {
		passes |= recentLocks
	}
	return passes
}

// uncheckedBytesMax is the size up to which the results of several shards are collected without asking for memory.
const uncheckedBytesMax = 1 << 20

func (r *ops) run(s *Source) Outcome {
	var response *flotillav1.Response
	switch r.layout {
	case byShard:
		response = &flotillav1.Response{Moment: s.state.Moment}
	case spreadOut:
		response = &flotillav1.Response{Compared: true}
	}
	totalBytes, fits := 0, true
	for i := range r.parts {
		p := &r.parts[i]
		c, o := s.open(p.Shard, &p.Query, r.passes(p))
		if o.kind == keyLocked && p.IsCheck {
			addPart(response, p).Changed = true
			continue
		}
		if o.kind != noObstacle {
			return r.stopAt(s, o, p)
		}
		a, err := s.query(p.Query, c, totalBytes, !p.IsCheck)
		if err == nil && a.Refused == machine.CodeOK && p.IsCheck {
			addPart(response, p).Changed, err = s.mayHaveChanged(p, c.Copy, a)
		}
		fits = fits && (totalBytes <= uncheckedBytesMax || s.attempt.ReplyMemory.Fits(totalBytes))
		switch missingBytes, lacksMemory := errors.AsType[machine.NoMemoryError](err); {
		case lacksMemory:
			totalBytes += int(missingBytes)
			fits = false
		case err != nil:
			return failed(err)
		case a.Refused != machine.CodeOK:
			return answered(a)
		case !p.IsCheck:
			encoded := requests.EncodeAnswer(a, 0)
			size := requests.ResultsBytes(encoded.Results)
			s.Load.add(p.Shard, size)
			totalBytes += size
			if fits { // Otherwise the read continues only to learn its size.
				response = r.join(response, p, encoded)
			}
		}
		if r.layout != oneShard && totalBytes > limits.RequestResultBytesMax {
			const text = "the values have more than %d MiB together: read them in smaller parts"
			return answered(machine.Refuse(machine.CodeInvalid, fmt.Sprintf(text, limits.RequestResultBytesMax>>20)))
		}
	}
	if !fits {
		return Outcome{Kind: NeedsResources, Needs: Needs{ReplyBytes: totalBytes + (len(r.parts)+1)*requests.ResponseOverhead}}
	}
	r.spread.RestoreOrder(response)
	r.placeFilter.Apply(response)
	return Outcome{Response: response}
}

// query runs a query. If isLimited is true, its results must fit in memory together with earlierBytes of others.
func (s *Source) query(q machine.Query, c openCopy, earlierBytes int, isLimited bool) (*machine.Answer, error) {
	if isLimited {
		q.MemoryLimiter = s.attempt.ReplyMemory
		q.EarlierBytes = earlierBytes
	}
	a, earliestExpiry, err := q.Run(s.view, c.Shard, c.Incarnation, c.time)
	s.noteExpiry(earliestExpiry)
	return a, err
}

// join adds the response for one part to that for the earlier ones.
func (r *ops) join(response *flotillav1.Response, p *requests.PartRead, ofPart *flotillav1.Response) *flotillav1.Response {
	switch r.layout {
	case oneShard:
		return ofPart
	case byShard:
		addPart(response, p).Results = ofPart.Results
	case spreadOut:
		response.Results = append(response.Results, ofPart.Results...)
	}
	return response
}

func addPart(response *flotillav1.Response, p *requests.PartRead) *flotillav1.TxnAnswer {
	part := &flotillav1.TxnAnswer{Shard: uint64(p.Shard), Writes: p.WriteCount}
	response.Parts = append(response.Parts, part)
	return part
}

func (r *ops) stopAt(s *Source, o obstacle, blocked *requests.PartRead) Outcome {
	if r.layout == spreadOut && o.kind != storeFailed {
		return Outcome{Kind: Locked} // The policy leader.Split refuses it.
	}
	keys := make([]machine.TxnPart, len(r.parts))
	for i, p := range r.parts {
		keys[i] = machine.TxnPart{Shard: p.Shard, Compares: p.Query.Compares, Ops: p.Query.Ops, Otherwise: p.Query.Otherwise}
	}
	outcome := s.stopAt(o, keys, r.isSingleKey())
	if r.layout == byShard && outcome.Response.GetCode() == flotillav1.Code_MOVED {
		addPart(outcome.Response, blocked)
	}
	return outcome
}

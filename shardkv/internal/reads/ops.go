package reads

import (
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// ops is a read that consists of plain operations, such as gets and scans, with one query (a part) for each of its shards.
// It stops at an obstacle, such as a locked key or a shard that is not served here. A part that is a check returns no
// values: it only says whether its keys may have changed since an earlier read.
type ops struct {
	layout layout
	parts  []requests.PartRead
	// onlyPart backs parts in the layout oneShard.
	onlyPart [1]requests.PartRead
	spread   requests.Spread
	// placeFilter is active if the request scans the queue of a named lock, to find the key just before a waiter's own.
	placeFilter requests.PredecessorFilter
	// isPrepared is true after the first call of Prepare.
	isPrepared bool
}

// layout is how the request and the response arrange the operations.
type layout byte

const (
	oneShard layout = iota
	// byShard has a part for each shard. It may be one round of a read of several groups; see changes.go.
	byShard
	// spreadOut has one list for all shards. It is refused at any obstacle, and the caller then sends the
	// operations one by one.
	spreadOut
)

func newOpsOfShard(decoded *requests.Request, placeFilter requests.PredecessorFilter) (Read, Effort) {
	r := &ops{placeFilter: placeFilter}
	r.parts = append(r.onlyPart[:0], requests.PartRead{Shard: decoded.Shard, Query: decoded.Read.Clone()})
	if !slices.ContainsFunc(decoded.Read.Ops, func(o machine.Op) bool { return o.HasSpan() }) {
		return r, Effort{}
	}
	// The scan of a named lock's queue is urgent, and usually short.
	isWide := !placeFilter.IsActive() && slices.ContainsFunc(decoded.Read.Ops, func(o machine.Op) bool {
		return o.HasSpan() && (o.Span.Limit == 0 || o.Span.Limit > ShortScanKeys)
	})
	return r, Effort{IsLong: isWide, IsScan: true, IsWideScan: isWide}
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
			if p.IsAbsent && !r.isPrepared {
				replica.track(p)
			}
			h, _, _ := replica.History.Shard(p.Shard)
			p.WriteCount = h.LastVersion
		}
	}
	r.isPrepared = true
}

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

func (r *ops) run(s *Source) Outcome {
	var response *flotillav1.Response
	if r.layout == byShard {
		response = &flotillav1.Response{Moment: s.state.Moment}
	}
	queries := machine.QueryRun{View: s.view, Memory: s.attempt.ReplyMemory}
	for i := range r.parts {
		p := &r.parts[i]
		c, o := s.open(p.Shard, &p.Query, r.passes(p))
		if p.IsCheck && p.IsAbsent && (o.Kind == noObstacle || o.Kind == Locked) {
			addPart(response, p).Changed = s.mayHaveAppeared(p)
			continue
		}
		if o.Kind == Locked && p.IsCheck {
			addPart(response, p).Changed = true
			continue
		}
		if o.Kind != noObstacle {
			return r.stopAt(s, o, p)
		}
		a, err := queries.Answer(&p.Query, c.Copy, c.time)
		switch {
		case err != nil:
		case a.Refused != machine.CodeOK:
			return answered(a)
		case queries.ResultBytes > limits.RequestResultBytesMax:
			const text = "the values have more than %d MiB together: read them in smaller parts"
			return answered(machine.Refuse(machine.CodeInvalid, fmt.Sprintf(text, limits.RequestResultBytesMax>>20)))
		case p.IsCheck:
			addPart(response, p).Changed, err = s.mayHaveChanged(p, c.Copy, a)
		default:
			encoded := requests.EncodeAnswer(a, 0)
			s.Load.add(p.Shard, requests.ResultsBytes(encoded.Results))
			response = r.join(response, p, encoded)
		}
		if err != nil {
			return failed(err)
		}
	}
	if queries.NeededBytes > 0 {
		return Outcome{Kind: NeedsResources, Needs: Needs{ReplyBytes: queries.NeededBytes}}
	}
	s.noteExpiry(queries.EarliestExpiry)
	r.spread.RestoreOrder(response)
	r.placeFilter.Apply(response)
	return respond(response)
}

// join adds the response for one part to that for the earlier ones.
func (r *ops) join(response *flotillav1.Response, p *requests.PartRead, ofPart *flotillav1.Response) *flotillav1.Response {
	switch {
	case r.layout == byShard:
		addPart(response, p).Results = ofPart.Results
	case p == &r.parts[0]:
		return ofPart
	default:
		response.Results = append(response.Results, ofPart.Results...)
	}
	return response
}

func addPart(response *flotillav1.Response, p *requests.PartRead) *flotillav1.TxnAnswer {
	part := &flotillav1.TxnAnswer{Shard: uint64(p.Shard), Writes: p.WriteCount}
	response.Parts = append(response.Parts, part)
	return part
}

func (r *ops) stopAt(s *Source, o Outcome, blocked *requests.PartRead) Outcome {
	switch {
	case o.Kind == Locked:
		o.LockFound.IsSingleKey = len(r.parts) == 1 && blocked.Query.IsGet()
		for _, p := range r.parts {
			o.LockFound.Keys = append(o.LockFound.Keys, *p.Query.Part(p.Shard))
		}
	case o.Kind == notServed && r.layout == spreadOut:
		o.Kind = Locked // The policy leader.Split refuses both alike.
	case o.Kind == notServed && r.layout == byShard && s.state.Born:
		o = s.refuse(o)
		addPart(o.Response, blocked)
	}
	return o
}

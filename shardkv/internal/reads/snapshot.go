package reads

import (
	"cmp"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// This file has the reads that see one moment together with others; see flotillav1.Snapshot. A checked read runs like any
// other, and is refused if the history has an event that concerns its results. A read of a cut gets its state from package
// views.

// checkable is a read that can be checked.
type checkable interface {
	// dependsOn reports whether an event may have changed the response.
	dependsOn(*flotillav1.Response, *machine.Event) bool
	// readsWholeRange returns true if dependsOn works with a nil response, and the read is costly enough to ask first.
	readsWholeRange() bool
}

// answerChecked is Answer for a checked read.
func (s *Source) answerChecked(r Read) Outcome {
	checked, ok := r.(checkable)
	if !ok {
		return answered(machine.Refuse(machine.CodeInvalid, "only gets and scans can be checked"))
	}
	since := s.attempt.Since
	if since != 0 && checked.readsWholeRange() && s.hasChanged(checked, nil) {
		return s.refuseChanged()
	}
	o := s.answer(r)
	switch gets, _ := r.(*ops); {
	case o.Kind == Locked && gets != nil && gets.layout == spreadOut:
		// Waiting would hold back new locks on many keys, and the transaction is about to change one.
		return s.refuseChanged()
	case o.Kind != Answered || o.Response.Code != flotillav1.Code_OK:
	case since != 0 && s.hasChanged(checked, o.Response):
		return s.refuseChanged()
	default:
		o.Response.Position = uint64(s.applied)
	}
	return o
}

func (s *Source) hasChanged(r checkable, response *flotillav1.Response) bool {
	return s.replica.History.HasEventSince(s.attempt.Since, s.applied, func(e *machine.Event) bool {
		// A refusal because of a key that the user may not read would reveal it.
		isVisible := e.Kind == machine.EventClear || s.attempt.MayRead == nil || s.attempt.MayRead(e.Key)
		return isVisible && r.dependsOn(response, e)
	})
}

func (s *Source) refuseChanged() Outcome { return respond(RefuseChanged(s.applied)) }

// RefuseChanged returns the response to a checked read whose results may have changed.
func RefuseChanged(position raft.Index) *flotillav1.Response {
	return &flotillav1.Response{
		Code: flotillav1.Code_INVALID, Message: "the keys may have changed", Refusal: refusals.Detail(refusals.Changed), Position: uint64(position),
	}
}

// isInPage reports whether an event concerns a span, up to the key at which its next page begins.
func isInPage(e *machine.Event, span *machine.Span, next []byte) bool {
	switch {
	case e.Kind == machine.EventClear:
		return true
	case !span.Contains(e.Key):
		return false
	case len(next) == 0:
		return true
	case span.Reverse:
		return string(e.Key) > string(next)
	}
	return string(e.Key) < string(next)
}

func (r *scan) readsWholeRange() bool { return r.query.Ops[0].Span.CountOnly }

func (r *scan) dependsOn(response *flotillav1.Response, e *machine.Event) bool {
	span := &r.query.Ops[0].Span
	i, isFurther := slices.BinarySearch(r.further.Shards, uint32(e.Shard))
	switch {
	case !isFurther && e.Shard != r.shard:
		return false
	case response == nil:
		return isInPage(e, span, nil)
	case isFurther && i >= int(response.FurtherDone):
		return false
	case !isFurther || response.FurtherMerged:
		return isInPage(e, span, response.Results[0].Next)
	}
	byShard := func(p *flotillav1.TxnAnswer, shard uint64) int { return cmp.Compare(p.Shard, shard) }
	if i, hasPage := slices.BinarySearchFunc(response.Parts, uint64(e.Shard), byShard); hasPage {
		return isInPage(e, span, response.Parts[i].Results[0].Next)
	}
	return isInPage(e, span, nil)
}

func (r *ops) readsWholeRange() bool { return false }

func (r *ops) dependsOn(response *flotillav1.Response, e *machine.Event) bool {
	i, ok := slices.BinarySearchFunc(r.parts, e.Shard, func(p requests.PartRead, shard shardmap.ShardID) int { return cmp.Compare(p.Shard, shard) })
	if !ok {
		return false
	}
	var next []byte
	if len(response.Results) == 1 {
		next = response.Results[0].Next
	}
	return !r.parts[i].Query.Part(e.Shard).EachName(func(key []byte, span *machine.Span) (isUnchanged bool) {
		if span != nil {
			return !isInPage(e, span, next)
		}
		return e.Kind != machine.EventClear && string(e.Key) != string(key)
	})
}

// TakeCut is TakeView for the state of a group at the cut of a view. open returns that state, and the group time at which
// it is read. Its transactions are resolved, and a shard that the group has handed off can still be read.
func (s *Source) TakeCut(r *Replica, open func() (*statestore.View, int64, error)) {
	view, time, err := open()
	s.begin(r, view, err)
	s.isCut = true
	s.state.Time = max(s.state.Time, time)
}

// CutShards is the read that lists the shards of a cut.
type CutShards struct{}

// Prepare implements Read.
func (CutShards) Prepare(*Replica, Effort) {}

// Prefetch implements Read.
func (CutShards) Prefetch(*Replica, *statestore.Prefetcher) {}

func (CutShards) run(s *Source) Outcome { return s.listShards() }

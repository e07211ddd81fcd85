package requests

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// singleResponse is a response with room for one result, which is all that most responses have.
type singleResponse struct {
	flotillav1.Response
	result  flotillav1.Result
	results [1]*flotillav1.Result
}

// EncodeAnswer converts an answer to a response.
func EncodeAnswer(a *machine.Answer, id uint64) *flotillav1.Response {
	var r *flotillav1.Response
	if len(a.Results) == 1 {
		single := new(singleResponse)
		encodeResult(&a.Results[0], &single.result)
		single.results[0] = &single.result
		r = &single.Response
		r.Results = single.results[:]
	} else {
		r = &flotillav1.Response{Results: make([]*flotillav1.Result, len(a.Results))}
		results := make([]flotillav1.Result, len(a.Results))
		for i := range a.Results {
			encodeResult(&a.Results[i], &results[i])
			r.Results[i] = &results[i]
		}
	}
	r.Id = id
	r.Code = flotillav1.Code(a.Refused)
	r.Message = a.Message
	r.Compared = a.Compared
	r.Outcome = flotillav1.OutcomeState(a.Outcome)
	r.Replayed = a.Replayed
	r.Group = uint64(a.MovedTo)
	r.NoSpace = a.NoSpace
	r.ClockMs = a.Birth
	r.Locked = a.Locked
	r.Verdict = flotillav1.Txn_Verdict(a.Verdict)
	r.Moment = a.Moment
	r.ResultBytes = a.ResultBytes
	r.Undone = a.Undone
	r.DecidedAt = a.DecidedAt
	if a.Order != 0 {
		// The participant that asks must wait for the home's Resolve, which has its turn.
		r.Verdict = flotillav1.Txn_UNDECIDED
	}
	for i := range a.Failures {
		f := &a.Failures[i]
		r.Failures = append(r.Failures, &flotillav1.OpFailure{Otherwise: f.InOtherwise, Index: uint32(f.Index), Result: new(flotillav1.Result)})
		encodeResult(&f.Result, r.Failures[i].Result)
	}
	switch {
	case a.ReadOnly:
		r.Refusal = refusals.Detail(refusals.ReadOnly)
	case a.Damaged:
		r.Refusal = &flotillav1.RefusalDetail{Kind: refusals.Damaged, Quarantined: a.Quarantined}
	case a.WrongType:
		r.Refusal = refusals.Detail(refusals.WrongType)
	}
	return r
}

func encodeResult(r *machine.Result, w *flotillav1.Result) {
	w.Status = flotillav1.Result_Status(r.Status)
	w.Value = r.Value
	w.Version = r.Version
	w.Existed = r.Existed
	w.Type = uint32(r.Type)
	w.Number = r.Number
	w.ExpireAtMs = r.Expires
	w.Count = r.Count
	w.Next = r.Next
	w.Pairs = slices.Grow(w.Pairs, len(r.Pairs))
	for _, p := range r.Pairs {
		w.Pairs = append(w.Pairs, &flotillav1.KeyValue{Key: p.Key, Value: p.Value, Version: p.Version, ExpireAtMs: p.Expires, Type: uint32(p.Type)})
	}
}

// responseOverhead is the size that ResponseBytes adds for a response, and for each of its parts, besides the results.
const responseOverhead = 64

// ResponseBytes estimates the size of a response. It measures only the fields that may be
// large.
func ResponseBytes(r *flotillav1.Response) int {
	size := responseOverhead + len(r.GetFrame()) + ResultsBytes(r.GetResults())
	for _, f := range r.GetFailures() {
		size += responseOverhead + len(f.GetResult().GetValue())
	}
	for _, p := range r.GetParts() {
		size += responseOverhead + ResultsBytes(p.GetResults())
	}
	return size
}

// ResultsBytes estimates the size of results.
func ResultsBytes(results []*flotillav1.Result) (size int) {
	for _, result := range results {
		size += 64 + len(result.GetValue())
		for _, p := range result.GetPairs() {
			size += 32 + len(p.GetKey()) + len(p.GetValue())
		}
	}
	return size
}

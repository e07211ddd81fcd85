package machine

import (
	"bytes"
	"errors"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Query is a read of one shard. If all Compares hold, Ops run. If not, Otherwise runs.
type Query struct {
	Compares  []Compare
	Ops       []Op
	Otherwise []Op
}

// MemoryLimiter decides how large the results of a query may be.
type MemoryLimiter interface {
	// Fits reports whether results of this size may be kept.
	Fits(bytes int) bool
	// MayAssemble reports whether a large string may be read from its pages now. The size includes earlier results.
	MayAssemble(bytes int) bool
}

// noMemoryError is the error for a large string that must not be assembled now. Its value is the string's length.
type noMemoryError int

func (noMemoryError) Error() string { return "there is no memory for the results" }

// QueryRun answers the queries of one request from a view.
type QueryRun struct {
	View *statestore.View
	// Memory limits the results. Nil means no limit.
	Memory MemoryLimiter

	// EarliestExpiry is the earliest expiry among the keys that the answers depend on, 0 if none expires.
	EarliestExpiry int64
	// ResultBytes is the size of all results.
	ResultBytes int
	// NeededBytes is set if they do not fit in memory. Later results are then dropped, and only add to the sizes.
	NeededBytes                int
	approvedBytes, resultCount int
}

const (
	// memoryStepBytes is by how much results may grow before a query asks for memory again.
	memoryStepBytes = 1 << 20
	// resultHeadBytes is an upper bound on the size of a result in a response, excluding its value.
	resultHeadBytes = 128
)

// Clone replaces the query's keys and values by copies, so that a waiting query does not retain the message that it
// came in. It does so in place: the result shares the slices Compares, Ops and Otherwise with q.
func (q Query) Clone() Query {
	for i := range q.Compares {
		c := &q.Compares[i]
		c.Key = bytes.Clone(c.Key)
		c.Value = bytes.Clone(c.Value)
	}
	for _, ops := range [][]Op{q.Ops, q.Otherwise} {
		for i := range ops {
			o := &ops[i]
			o.Key = bytes.Clone(o.Key)
			if o.HasSpan() {
				o.Span.Start = bytes.Clone(o.Span.Start)
				o.Span.End = bytes.Clone(o.Span.End)
				o.Span.Prefix = bytes.Clone(o.Span.Prefix)
			}
		}
	}
	return q
}

// Part returns the keys and ranges of the query, in the form in which locks name them.
func (q *Query) Part(shard shardmap.ShardID) *TxnPart {
	return &TxnPart{Shard: shard, Compares: q.Compares, Ops: q.Ops, Otherwise: q.Otherwise}
}

// IsGet reports whether the query consists of a single get.
func (q *Query) IsGet() bool {
	return len(q.Ops) == 1 && q.Ops[0].Kind == OpGet && len(q.Compares) == 0
}

// Copy is a group's copy of a shard.
type Copy struct {
	Shard       shardmap.ShardID
	Incarnation Incarnation
}

// Answer answers a query from a shard's copy at a group time.
func (r *QueryRun) Answer(q *Query, c Copy, time int64) (*Answer, error) {
	v := newReadView(r.View, c, time)
	answerMemory := &singleAnswer{Answer: Answer{Compared: true}}
	a := &answerMemory.Answer
	for _, c := range q.Compares {
		holds, until, err := v.holdsForRead(c)
		if err != nil {
			return nil, err
		}
		if overLimit := exceededLimit(v.bytesRead, 0, limits.RequestResultBytesMax); overLimit != "" {
			return Refuse(CodeInvalid, overLimit), nil
		}
		r.EarliestExpiry = EarlierExpiry(r.EarliestExpiry, until)
		a.Compared = a.Compared && holds
	}
	ops := q.Ops
	if !a.Compared {
		ops = q.Otherwise
	}
	a.Results = answerMemory.result[:]
	if len(ops) != len(a.Results) {
		a.Results = make([]Result, len(ops))
	}
	earlierBytes := r.ResultBytes
	r.resultCount += len(ops) + 1
	for i := range ops {
		v.memoryLimiter = nil
		v.resultBytes = r.ResultBytes
		if ops[i].Kind == OpGet {
			v.memoryLimiter = r.Memory
		}
		result, expires, err := v.read(&ops[i], readPageLimits())
		length, lacksMemory := errors.AsType[noMemoryError](err)
		if err != nil && !lacksMemory {
			return nil, err
		}
		r.EarliestExpiry = EarlierExpiry(r.EarliestExpiry, expires)
		r.ResultBytes += int(length) + result.size()
		if overLimit := exceededLimit(v.bytesRead, r.ResultBytes-earlierBytes, limits.RequestResultBytesMax); overLimit != "" {
			return Refuse(CodeInvalid, overLimit), nil
		}
		if r.NeededBytes > 0 || lacksMemory || !r.fits() {
			r.NeededBytes = r.ResultBytes + (r.resultCount+1)*resultHeadBytes
		} else {
			a.Results[i] = result
		}
	}
	return a, nil
}

func (r *QueryRun) fits() bool {
	if r.Memory == nil || r.ResultBytes-r.approvedBytes <= memoryStepBytes {
		return true
	}
	r.approvedBytes = r.ResultBytes
	return r.Memory.Fits(r.ResultBytes)
}

// holdsForRead evaluates a compare on a key as a get would find it. until is when that key ends, or 0.
func (v *shardView) holdsForRead(c Compare) (holds bool, until int64, err error) {
	if c.Span != nil {
		return v.holdsCount(c)
	}
	r, exists, err := v.get(c.Key)
	if err != nil {
		return false, 0, err
	}
	found, until := v.getResult(&Op{NoValue: true}, r, exists)
	// A batch that changes nothing compares the stored versions of its keys, even of a lapsed hash.
	isOfStoredKey := c.Target == compareContent || (c.Target == compareVersion && c.Version != 0)
	holds, err = v.holdsFor(c, r, found.Existed || (exists && isOfStoredKey))
	return holds, until, err
}

package machine

import (
	"bytes"
	"errors"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Query is a read of one shard. If all Compares hold, Ops run. If not, Otherwise runs.
type Query struct {
	Compares  []Compare
	Ops       []Op
	Otherwise []Op
	// MemoryLimiter limits the memory for large results. Nil means no limit.
	MemoryLimiter MemoryLimiter
	// EarlierBytes is the size of other results that count against that limit.
	EarlierBytes int
}

// MemoryLimiter decides how large the results of a query may be.
type MemoryLimiter interface {
	// Fits reports whether results of this size may be kept.
	Fits(bytes int) bool
	// MayAssemble reports whether a large string may be read from its pages now. The size includes earlier results.
	MayAssemble(bytes int) bool
}

// NoMemoryError is the error of a query whose results do not fit. Its value is the number of bytes that they need.
type NoMemoryError int

func (NoMemoryError) Error() string { return "there is no memory for the results" }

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

// IsGet reports whether the query consists of a single get.
func (q *Query) IsGet() bool {
	return len(q.Ops) == 1 && q.Ops[0].Kind == OpGet && len(q.Compares) == 0
}

// Copy is a group's copy of a shard.
type Copy struct {
	Shard       shardmap.ShardID
	Incarnation Incarnation
}

// Run answers the query from a view of the shard's copy at a group time. earliestExpiry is the
// earliest expiry among the keys that the answer depends on, 0 if none expires.
func (q *Query) Run(view *statestore.View, shard shardmap.ShardID, inc Incarnation, time int64) (a *Answer, earliestExpiry int64, err error) {
	v := newReadView(view, Copy{shard, inc}, time)
	answerMemory := &singleAnswer{Answer: Answer{Compared: true}}
	a = &answerMemory.Answer
	for _, c := range q.Compares {
		holds, until, err := v.holdsForRead(c)
		if err != nil {
			return nil, 0, err
		}
		if overLimit := exceededLimit(v.bytesRead, 0, limits.RequestResultBytesMax); overLimit != "" {
			return Refuse(CodeInvalid, overLimit), 0, nil
		}
		earliestExpiry = EarlierExpiry(earliestExpiry, until)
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
	size := 0
	approvedSize := 0
	fits := true
	for i := range ops {
		v.memoryLimiter = nil
		v.resultBytes = q.EarlierBytes + size
		if ops[i].Kind == OpGet {
			v.memoryLimiter = q.MemoryLimiter
		}
		var expires int64
		a.Results[i], expires, err = v.read(&ops[i])
		if length, isTooLarge := errors.AsType[NoMemoryError](err); isTooLarge {
			size += int(length)
			fits = false
		} else if err != nil {
			return nil, 0, err
		}
		earliestExpiry = EarlierExpiry(earliestExpiry, expires)
		size += a.Results[i].size()
		if overLimit := exceededLimit(v.bytesRead, size, limits.RequestResultBytesMax); overLimit != "" {
			return Refuse(CodeInvalid, overLimit), 0, nil
		}
		if fits && q.MemoryLimiter != nil && size-approvedSize > memoryStepBytes {
			approvedSize = size
			fits = q.MemoryLimiter.Fits(q.EarlierBytes + size)
		}
		if !fits {
			// Drop the result. The query continues only to compute the total size.
			a.Results[i] = Result{}
		}
	}
	if !fits {
		return nil, 0, NoMemoryError(size + (len(ops)+1)*resultHeadBytes)
	}
	return a, earliestExpiry, nil
}

// holdsForRead evaluates a compare on a key as a get would find it. until is when that key ends, or 0.
func (v *shardView) holdsForRead(c Compare) (holds bool, until int64, err error) {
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

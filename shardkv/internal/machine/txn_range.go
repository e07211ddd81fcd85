package machine

import (
	"bytes"
	"math"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// A transaction that has scanned a range compares the number of its keys in each shard, and the version of each key. If
// both are the same, so is the range. A participant locks the span until Resolve. That stops writes in it and the hand-off
// of its shard, but no read, so such a lock has no marker in the store. It needs feature level 9.

// CountIs returns a compare that holds if a span has n keys.
func CountIs(span Span, n uint64) Compare {
	return Compare{Target: compareCount, Span: &span, Version: n}
}

// LevelOfCompares is the feature level that compares need for their spans.
func LevelOfCompares(compares []Compare) uint32 {
	if slices.ContainsFunc(compares, func(c Compare) bool { return c.Span != nil }) {
		return protocol.Level9
	}
	return 0
}

// holdsCount evaluates a compare with a span. It stops at the first key that is too many. The caller checks bytesRead.
func (v *shardView) holdsCount(c Compare) (holds bool, earliestExpiry int64, err error) {
	span := Span{Start: c.Span.Start, End: c.Span.End, Prefix: c.Span.Prefix, CountOnly: true}
	page, earliestExpiry, err := v.scan(span, pageLimits{countMax: c.Version + 1, examinedBytesMax: math.MaxInt})
	return page.Count == c.Version, earliestExpiry, err
}

// spanLock is the lock of an intent on a span.
type spanLock struct {
	intent TxnNumber
	span   *Span
}

func (sh *Shard) lockSpans(intent TxnNumber, p *TxnPart) {
	for _, c := range p.Compares {
		if c.Span != nil {
			sh.spanLocks = append(sh.spanLocks, spanLock{intent, c.Span})
		}
	}
}

func (sh *Shard) unlockSpans(intent TxnNumber) {
	sh.spanLocks = slices.DeleteFunc(sh.spanLocks, func(l spanLock) bool { return l.intent == intent })
}

func (sh *Shard) isInLockedSpan(key []byte) bool {
	return slices.ContainsFunc(sh.spanLocks, func(l spanLock) bool { return l.span.Contains(key) })
}

// writesInLockedSpan reports whether an operation may change a key in a locked span.
func (sh *Shard) writesInLockedSpan(ops []Op) bool {
	for i := 0; i < len(ops) && len(sh.spanLocks) > 0; i++ {
		switch o := &ops[i]; {
		case o.IsReadOnly():
		case o.HasSpan():
			if slices.ContainsFunc(sh.spanLocks, func(l spanLock) bool { return l.span.Overlaps(&o.Span) }) {
				return true
			}
		case sh.isInLockedSpan(o.Key):
			return true
		}
	}
	return false
}

// Overlaps reports whether two spans can have a key in common.
func (s *Span) Overlaps(other *Span) bool {
	first := slices.MaxFunc([][]byte{s.Start, s.Prefix, other.Start, other.Prefix}, bytes.Compare)
	return s.Contains(first) && other.Contains(first)
}

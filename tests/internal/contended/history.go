package contended

import (
	"fmt"
	"math"
	"time"
)

// op is a read or a write of a record.
type op struct {
	caller  string
	record  int
	isWrite bool
	// value is unique among the writes. It is 0 for an absent record.
	value      int64
	begin, end time.Duration
	// behind is the operation on the same record that was before this one in a pipeline, or nil.
	behind *op
}

// never is the end of a write with an unknown outcome.
const never = time.Duration(math.MaxInt64)

func (o *op) String() string {
	verb := "read"
	if o.isWrite {
		verb = "write"
	}
	return fmt.Sprintf("the %s of %d by %s (%v to %v)", verb, o.value, o.caller, o.begin, o.end)
}

// span describes the write of a value and all its reads. The value was written before firstToEnd ended, and was not
// replaced before lastToBegin began.
type span struct{ write, firstToEnd, lastToBegin *op }

// mustPrecede reports whether the times show that one value was written before another.
func (s *span) mustPrecede(other *span) bool { return s.firstToEnd.end < other.lastToBegin.begin }

// checkHistory checks that the history of one record is linearizable. Values are unique, so it is enough that no two
// must each precede the other. The search of package history does not end with so many overlapping writes.
func checkHistory(ops []*op) error {
	absent := &op{caller: "nobody", isWrite: true, begin: -1, end: -1}
	spans := map[int64]*span{0: {absent, absent, absent}}
	for _, o := range ops {
		if o.isWrite {
			spans[o.value] = &span{o, o, o}
		}
	}
	for _, o := range ops {
		s := spans[o.value]
		if s == nil || o.end < s.write.begin {
			return fmt.Errorf("%v has no write", o)
		}
		if o.end < s.firstToEnd.end {
			s.firstToEnd = o
		}
		if o.begin > s.lastToBegin.begin {
			s.lastToBegin = o
		}
	}
	for _, a := range spans {
		for _, b := range spans {
			if a != b && a.mustPrecede(b) && b.mustPrecede(a) {
				return fmt.Errorf("%v precedes %v, but %v precedes %v", a.firstToEnd, b.lastToBegin, b.firstToEnd, a.lastToBegin)
			}
		}
	}
	for _, o := range ops {
		if o.behind == nil {
			continue
		}
		first, second := spans[o.behind.value], spans[o.value]
		if (first == second && o.isWrite) || (first != second && second.mustPrecede(first)) {
			return fmt.Errorf("%v has overtaken %v in a pipeline", o, o.behind)
		}
	}
	return nil
}

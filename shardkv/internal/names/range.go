package names

import (
	"strings"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// End is above all names. It is the upper bound of a range that has no end.
var End = strings.Repeat("\xff", limits.KeyBytesMax+2)

// Range is the names from Lo up to but not including Hi, in the order of a scan.
type Range struct {
	Lo, Hi string
	// Reverse is true if the range begins at Hi.
	Reverse bool
}

// IsEmpty reports whether the range can have no name.
func (r Range) IsEmpty() bool { return r.Lo >= r.Hi }

// Contains reports whether a name is in the range.
func (r Range) Contains(name string) bool { return r.Lo <= name && name < r.Hi }

// Within returns the part of r that is also in other.
func (r Range) Within(other Range) Range {
	r.Lo = max(r.Lo, other.Lo)
	r.Hi = min(r.Hi, other.Hi)
	return r
}

// Before returns the part of r that a scan visits before a name.
func (r Range) Before(name string) Range {
	if r.Reverse {
		return r.Within(Range{Lo: name + "\x00", Hi: End})
	}
	return r.Within(Range{Hi: name})
}

// After returns the part of r that a scan visits after a name.
func (r Range) After(name string) Range { return r.Beyond(Range{Lo: name, Hi: name + "\x00"}) }

// Beyond returns the part of r that a scan visits after all of other.
func (r Range) Beyond(other Range) Range {
	if r.Reverse {
		return r.Within(Range{Hi: other.Lo})
	}
	return r.Within(Range{Lo: other.Hi, Hi: End})
}

// Onward returns the range that begins like r, and has no end.
func (r Range) Onward() Range {
	if r.Reverse {
		r.Lo = ""
	} else {
		r.Hi = End
	}
	return r
}

package commands

import (
	"bytes"
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// trimming holds the trim options of XADD and XTRIM.
type trimming struct {
	kind trimKind
	// keep is the number of entries to keep (MAXLEN).
	keep int64
	// minID is the lowest ID to keep (MINID).
	minID keyspace.EntryID
	// whole is true for approximate trimming (~), which removes only whole blocks.
	whole bool
	// limit is the maximum number of entries to remove. 0 means unlimited.
	limit int64
	refs  references
}

type trimKind uint8

const (
	noTrim trimKind = iota
	trimLength
	trimID
)

// trimLimit is the default LIMIT of approximate trimming.
const trimLimit = 10_000

// run trims a stream and returns how many entries it has removed.
func (t *trimming) run(s *keyspace.Stream) int {
	excess := 0
	switch t.kind {
	case trimLength:
		excess = s.Len() - int(min(t.keep, math.MaxInt32))
	case trimID:
		excess = s.Before(t.minID)
	}
	limit := int(min(t.limit, math.MaxInt32))
	if t.refs == keepReferences || t.refs == unspecified || len(s.Groups()) == 0 {
		return s.Trim(excess, t.whole, limit)
	}
	if limit > 0 {
		excess = min(excess, limit)
	}
	ids := t.oldest(s, excess)
	if t.refs == deleteReferences {
		removePending(s, ids)
		return s.Trim(len(ids), false, 0)
	}
	counters := s.StreamCounters
	for _, id := range ids {
		s.Delete(id)
	}
	if len(ids) > 0 {
		// Delete has advanced DeletedID, which trimming must not do.
		s.SetCounters(counters)
	}
	return len(ids)
}

// oldest returns the IDs of up to n of the oldest entries that may be trimmed.
func (t *trimming) oldest(s *keyspace.Stream, n int) (ids []keyspace.EntryID) {
	if n <= 0 {
		return nil
	}
	last := keyspace.MaxEntryID
	if t.refs == onlyAcknowledged {
		last = deliveredToAll(s)
	}
	s.Each(keyspace.EntryID{}, last, false, func(e keyspace.Entry) bool {
		if t.kind == trimID && e.ID.Compare(t.minID) >= 0 {
			return false
		}
		if t.refs != onlyAcknowledged || !isNeeded(s, e.ID) {
			ids = append(ids, e.ID)
		}
		return len(ids) < n
	})
	return ids
}

// addOptions are the options of XADD.
type addOptions struct {
	trimming
	mustExist bool
	id        keyspace.EntryID
	// newTime is true if the ID is *, so that all of it is generated.
	newTime bool
	// newNumber is true for an ID such as 5-*, whose sequence number is generated.
	newNumber bool
	// next is the index of the argument with the first field.
	next int
}

func (c *Call) addOptions() (o addOptions) {
	var limited bool
	i := 2
	for ; i < len(c.args); i++ {
		if string(c.arg(i)) == "*" {
			o.newTime = true
			break
		}
		if c.is(i, "nomkstream") {
			o.mustExist = true
			continue
		}
		used := c.trimOption(i, &o.trimming, &limited)
		if used == 0 {
			c.newEntryID(i, &o)
			break
		}
		i += used - 1
	}
	o.next = i + 1
	c.checkLimit(&o.trimming, limited)
	return o
}

// newEntryID parses the ID of a new entry, which may end with "-*".
func (c *Call) newEntryID(i int, o *addOptions) {
	time, newNumber := bytes.CutSuffix(c.arg(i), []byte("-*"))
	if !newNumber {
		o.id = c.entryID(i)
		return
	}
	var ok bool
	o.newNumber = true
	o.id.Time, ok = parseUint(time)
	if !ok {
		c.fail(errStreamID)
	}
}

// trimOptions parses the arguments of XTRIM.
func (c *Call) trimOptions() (t trimming) {
	var limited bool
	for i := 2; i < len(c.args); {
		used := c.trimOption(i, &t, &limited)
		if used == 0 {
			c.fail(errSyntax)
			break
		}
		i += used
	}
	c.checkLimit(&t, limited)
	return t
}

// trimOption parses the option at argument i. It returns the number of arguments that it consumed, or 0 if this is not
// a trim option.
func (c *Call) trimOption(i int, t *trimming, limited *bool) (used int) {
	last := len(c.args) - 1
	switch refs := c.references(i); {
	case refs != unspecified && t.refs == unspecified:
		t.refs = refs
		return 1
	case i == last:
		return 0
	case c.is(i, "limit"):
		*limited = true
		t.limit = c.int(i + 1)
		if t.limit < 0 {
			c.fail("ERR The LIMIT argument must be >= 0.")
		}
		return 2
	case !c.is(i, "maxlen") && !c.is(i, "minid"):
		return 0
	case t.kind != noTrim:
		c.fail("ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
	}
	value := i + 1
	t.whole = string(c.arg(value)) == "~" && value < last
	if t.whole || string(c.arg(value)) == "=" && value < last {
		value++
	}
	t.kind = trimID
	if c.is(i, "minid") {
		t.minID = c.entryID(value)
	} else {
		t.kind = trimLength
		t.keep = c.int(value)
		if t.keep < 0 {
			c.fail("ERR The MAXLEN argument must be >= 0.")
		}
	}
	return value + 1 - i
}

// checkLimit validates LIMIT against the other options, and applies its default. limited is true if LIMIT was given.
func (c *Call) checkLimit(t *trimming, limited bool) {
	switch {
	case t.limit > 0 && t.kind == noTrim:
		c.fail("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
	case t.kind == noTrim && c.command.Name == "xtrim":
		c.fail("ERR syntax error, XTRIM must be called with a trimming strategy")
	case limited && !t.whole:
		c.fail("ERR syntax error, LIMIT cannot be used without the special ~ option")
	case !limited && t.whole:
		t.limit = trimLimit
	}
}

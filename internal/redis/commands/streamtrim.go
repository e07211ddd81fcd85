package commands

import (
	"bytes"
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// trimOptions holds the trim options of XADD and XTRIM.
type trimOptions struct {
	kind trimKind
	// maxLen is the number of entries to keep (MAXLEN).
	maxLen int64
	// minID is the lowest ID to keep (MINID).
	minID keyspace.EntryID
	// isApproximate is true for approximate trimming (~), which removes only whole blocks.
	isApproximate bool
	// limit is the maximum number of entries to remove. 0 means unlimited.
	limit  int64
	policy referencePolicy
}

type trimKind uint8

const (
	noTrim trimKind = iota
	trimLength
	trimID
)

// trimLimitDefault is the default LIMIT of approximate trimming.
const trimLimitDefault = 10_000

// trim trims a stream and returns how many entries it has removed.
func (t *trimOptions) trim(s *keyspace.Stream) int {
	excess := 0
	switch t.kind {
	case trimLength:
		excess = s.Len() - int(min(t.maxLen, math.MaxInt32))
	case trimID:
		excess = s.Before(t.minID)
	}
	limit := int(min(t.limit, math.MaxInt32))
	if t.policy == keepReferences || t.policy == noPolicy || len(s.Groups()) == 0 {
		return s.Trim(excess, t.isApproximate, limit)
	}
	if limit > 0 {
		excess = min(excess, limit)
	}
	ids := t.oldest(s, excess)
	if t.policy == deleteReferences {
		removePending(s, ids)
		return s.Trim(len(ids), false /* wholeBlocks */, 0 /* limit */)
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
func (t *trimOptions) oldest(s *keyspace.Stream, n int) (ids []keyspace.EntryID) {
	if n <= 0 {
		return nil
	}
	last := keyspace.MaxEntryID
	if t.policy == onlyAcknowledged {
		last = deliveredToAll(s)
	}
	s.Each(keyspace.EntryID{}, last, false /* backwards */, func(e keyspace.Entry) bool {
		if t.kind == trimID && e.ID.Compare(t.minID) >= 0 {
			return false
		}
		if t.policy != onlyAcknowledged || !isNeeded(s, e.ID) {
			ids = append(ids, e.ID)
		}
		return len(ids) < n
	})
	return ids
}

// addOptions are the options of XADD.
type addOptions struct {
	trimOptions
	mustExist bool
	id        keyspace.EntryID
	// generateID is true if the ID is *, so that all of it is generated.
	generateID bool
	// generateSeq is true for an ID such as 5-*, whose sequence number is generated.
	generateSeq bool
	// firstFieldArg is the index of the argument with the first field.
	firstFieldArg int
}

func (c *Call) addOptions() (o addOptions) {
	var hasLimit bool
	i := 2
	for ; i < len(c.args); i++ {
		if string(c.arg(i)) == "*" {
			o.generateID = true
			break
		}
		if c.argIs(i, "nomkstream") {
			o.mustExist = true
			continue
		}
		argCount := c.trimOption(i, &o.trimOptions, &hasLimit)
		if argCount == 0 {
			c.newEntryID(i, &o)
			break
		}
		i += argCount - 1
	}
	o.firstFieldArg = i + 1
	c.checkLimit(&o.trimOptions, hasLimit)
	return o
}

// newEntryID parses the ID of a new entry, which may end with "-*".
func (c *Call) newEntryID(i int, o *addOptions) {
	timePart, generateSeq := bytes.CutSuffix(c.arg(i), []byte("-*"))
	if !generateSeq {
		o.id = c.entryID(i)
		return
	}
	var ok bool
	o.generateSeq = true
	o.id.Time, ok = parseUint(timePart)
	if !ok {
		c.fail(errStreamID)
	}
}

// trimOptions parses the arguments of XTRIM.
func (c *Call) trimOptions() (t trimOptions) {
	var hasLimit bool
	for i := 2; i < len(c.args); {
		argCount := c.trimOption(i, &t, &hasLimit)
		if argCount == 0 {
			c.fail(errSyntax)
			break
		}
		i += argCount
	}
	c.checkLimit(&t, hasLimit)
	return t
}

// trimOption parses the option at argument i. It returns the number of arguments that it consumed, or 0 if this is not
// a trim option.
func (c *Call) trimOption(i int, t *trimOptions, hasLimit *bool) (argCount int) {
	lastArg := len(c.args) - 1
	switch policy := c.referencePolicyArg(i); {
	case policy != noPolicy && t.policy == noPolicy:
		t.policy = policy
		return 1
	case i == lastArg:
		return 0
	case c.argIs(i, "limit"):
		*hasLimit = true
		t.limit = c.intArg(i + 1)
		if t.limit < 0 {
			c.fail("ERR The LIMIT argument must be >= 0.")
		}
		return 2
	case !c.argIs(i, "maxlen") && !c.argIs(i, "minid"):
		return 0
	case t.kind != noTrim:
		c.fail("ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
	}
	valueArg := i + 1
	t.isApproximate = string(c.arg(valueArg)) == "~" && valueArg < lastArg
	isExact := !t.isApproximate && string(c.arg(valueArg)) == "=" && valueArg < lastArg
	if t.isApproximate || isExact {
		valueArg++
	}
	t.kind = trimID
	if c.argIs(i, "minid") {
		t.minID = c.entryID(valueArg)
	} else {
		t.kind = trimLength
		t.maxLen = c.intArg(valueArg)
		if t.maxLen < 0 {
			c.fail("ERR The MAXLEN argument must be >= 0.")
		}
	}
	return valueArg + 1 - i
}

// checkLimit validates LIMIT against the other options, and applies its default. hasLimit is true if LIMIT was given.
func (c *Call) checkLimit(t *trimOptions, hasLimit bool) {
	switch {
	case t.limit > 0 && t.kind == noTrim:
		c.fail("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
	case t.kind == noTrim && c.entry.Name == "xtrim":
		c.fail("ERR syntax error, XTRIM must be called with a trimming strategy")
	case hasLimit && !t.isApproximate:
		c.fail("ERR syntax error, LIMIT cannot be used without the special ~ option")
	case !hasLimit && t.isApproximate:
		t.limit = trimLimitDefault
	}
}

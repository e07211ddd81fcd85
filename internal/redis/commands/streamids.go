package commands

import (
	"bytes"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

const errStreamID = "ERR Invalid stream ID specified as stream command argument"

// parseID parses an entry ID such as 1700000000000-1. defaultSeq is the default for a missing sequence number.
func parseID(arg []byte, defaultSeq uint64) (id keyspace.EntryID, ok bool) {
	timePart, seqPart, hasSeq := bytes.Cut(arg, []byte("-"))
	id.Number = defaultSeq
	if hasSeq {
		id.Number, ok = parseUint(seqPart)
		if !ok {
			return id, false
		}
	}
	id.Time, ok = parseUint(timePart)
	return id, ok
}

func parseUint(b []byte) (uint64, bool) {
	if len(b) > 127 {
		return 0, false
	}
	n, err := strconv.ParseUint(string(b), 10, 64)
	return n, err == nil
}

// toID is like parseID, but fails the call if arg is invalid.
func (c *Call) toID(arg []byte, defaultSeq uint64) keyspace.EntryID {
	id, ok := parseID(arg, defaultSeq)
	if !ok {
		c.fail(errStreamID)
	}
	return id
}

// entryID parses argument i, which must be the ID of one entry.
func (c *Call) entryID(i int) keyspace.EntryID { return c.toID(c.arg(i), 0 /* defaultSeq */) }

// entryIDs parses all arguments from i on.
func (c *Call) entryIDs(i int) []keyspace.EntryID {
	ids := make([]keyspace.EntryID, 0, len(c.args)-i)
	for ; i < len(c.args); i++ {
		ids = append(ids, c.entryID(i))
	}
	return ids
}

// rangeStartID parses argument i as the lowest ID of a range. A leading "(" makes the bound exclusive.
func (c *Call) rangeStartID(i int) keyspace.EntryID {
	return c.rangeBoundID(i, 0 /* defaultSeq */, keyspace.EntryID.Next, "ERR invalid start ID for the interval")
}

// rangeEndID parses argument i as the highest ID of a range.
func (c *Call) rangeEndID(i int) keyspace.EntryID {
	return c.rangeBoundID(i, keyspace.MaxEntryID.Number, keyspace.EntryID.Previous, "ERR invalid end ID for the interval")
}

// rangeBoundID parses argument i as one end of a range. If the bound is exclusive, it calls stepInward to get the
// adjacent ID within the range, and fails the call with errorReply if there is none.
func (c *Call) rangeBoundID(i int, defaultSeq uint64, stepInward func(keyspace.EntryID) (keyspace.EntryID, bool), errorReply string) keyspace.EntryID {
	arg := c.arg(i)
	if len(arg) < 2 || arg[0] != '(' {
		return c.idOrExtremeArg(i, defaultSeq)
	}
	id, ok := stepInward(c.toID(arg[1:], defaultSeq))
	if !ok {
		c.fail(errorReply)
	}
	return id
}

// idOrExtremeArg parses argument i as an ID, which may also be - for the lowest one and + for the highest one.
func (c *Call) idOrExtremeArg(i int, defaultSeq uint64) keyspace.EntryID {
	switch string(c.arg(i)) {
	case "-":
		return keyspace.EntryID{}
	case "+":
		return keyspace.MaxEntryID
	}
	return c.toID(c.arg(i), defaultSeq)
}

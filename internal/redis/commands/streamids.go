package commands

import (
	"bytes"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

const errStreamID = "ERR Invalid stream ID specified as stream command argument"

// parseID parses an entry ID such as 1700000000000-1. number is the default for a missing sequence number.
func parseID(arg []byte, number uint64) (id keyspace.EntryID, ok bool) {
	time, rest, both := bytes.Cut(arg, []byte("-"))
	id.Number = number
	if both {
		id.Number, ok = parseUint(rest)
		if !ok {
			return id, false
		}
	}
	id.Time, ok = parseUint(time)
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
func (c *Call) toID(arg []byte, number uint64) keyspace.EntryID {
	id, ok := parseID(arg, number)
	if !ok {
		c.fail(errStreamID)
	}
	return id
}

// entryID parses argument i, which must be the ID of one entry.
func (c *Call) entryID(i int) keyspace.EntryID { return c.toID(c.arg(i), 0) }

// entryIDs parses all arguments from i on.
func (c *Call) entryIDs(i int) []keyspace.EntryID {
	ids := make([]keyspace.EntryID, 0, len(c.args)-i)
	for ; i < len(c.args); i++ {
		ids = append(ids, c.entryID(i))
	}
	return ids
}

// firstID parses argument i as the lowest ID of a range. A leading "(" makes the bound exclusive.
func (c *Call) firstID(i int) keyspace.EntryID {
	return c.edgeID(i, 0, keyspace.EntryID.Next, "ERR invalid start ID for the interval")
}

// finalID parses argument i as the highest ID of a range.
func (c *Call) finalID(i int) keyspace.EntryID {
	return c.edgeID(i, keyspace.MaxEntryID.Number, keyspace.EntryID.Previous, "ERR invalid end ID for the interval")
}

// edgeID parses argument i as one end of a range. If the bound is exclusive, it calls inside to get the adjacent ID
// within the range, and fails the call with err if there is none.
func (c *Call) edgeID(i int, number uint64, inside func(keyspace.EntryID) (keyspace.EntryID, bool), err string) keyspace.EntryID {
	arg := c.arg(i)
	if len(arg) < 2 || arg[0] != '(' {
		return c.anyID(i, number)
	}
	id, ok := inside(c.toID(arg[1:], number))
	if !ok {
		c.fail(err)
	}
	return id
}

// anyID parses argument i as an ID, which may also be - for the lowest one and + for the highest one.
func (c *Call) anyID(i int, number uint64) keyspace.EntryID {
	switch string(c.arg(i)) {
	case "-":
		return keyspace.EntryID{}
	case "+":
		return keyspace.MaxEntryID
	}
	return c.toID(c.arg(i), number)
}

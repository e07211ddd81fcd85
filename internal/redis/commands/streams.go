package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func streamFamily() family {
	return family{
		"xread":      runXRead,
		"xreadgroup": runXReadGroup,
		"xadd":       runXAdd,
		"xlen":       runXLen,
		"xrange":     runXRange,
		"xrevrange":  runXRevRange,
		"xdel":       runXDel,
		"xdelex":     runXDelEx,
		"xackdel":    runXAckDel,
		"xtrim":      runXTrim,
		"xsetid":     runXSetID,
		"xack":       runXAck,
		"xpending":   runXPending,
		"xclaim":     runXClaim,
		"xautoclaim": runXAutoClaim,
	}
}

// replyEntry formats a stream entry as a reply.
func replyEntry(e keyspace.Entry) reply.Reply {
	return reply.Array(reply.Text(e.ID.String()), reply.Bulks(e.Fields()))
}

func runXAdd(c *Call) {
	o := c.addOptions()
	switch fields := len(c.args) - o.firstFieldArg; {
	case c.failed():
		return
	case fields < 2 || fields%2 != 0:
		c.failArity()
		return
	case !o.generateID && !o.generateSeq && o.id == keyspace.EntryID{}:
		c.fail("ERR The ID specified in XADD must be greater than 0-0")
		return
	}
	s := c.stream(1)
	if o.mustExist && !c.key(1).Exists() {
		c.answer(reply.Null())
		return
	}
	id, fault := o.newID(s.LastID, uint64(c.Space.Now()))
	if fault != "" {
		c.fail(fault)
		return
	}
	s.Add(id, c.args[o.firstFieldArg:])
	o.trim(s)
	c.answer(reply.Text(id.String()))
}

// newID returns the ID for a new entry, given the stream's last ID and the current time.
func (o *addOptions) newID(last keyspace.EntryID, now uint64) (id keyspace.EntryID, fault string) {
	id = o.id
	switch {
	case last == keyspace.MaxEntryID:
		return id, "ERR The stream has exhausted the last possible ID, unable to add more items"
	case o.generateID && now > last.Time:
		id.Time = now
	case o.generateID:
		id, _ = last.Next()
	case o.generateSeq && id.Time == last.Time && last.Number == math.MaxUint64:
		// The message is misleading, but matches Redis.
		return id, "ERR Elements are too large to be stored"
	case o.generateSeq && id.Time == last.Time:
		id.Number = last.Number + 1
	}
	if id.Compare(last) <= 0 {
		return id, "ERR The ID specified in XADD is equal or smaller than the target stream top item"
	}
	return id, ""
}

func runXLen(c *Call) { c.answerInt(c.stream(1).Len()) }

func runXDel(c *Call) {
	s := c.stream(1)
	n := 0
	// Redis does not validate the IDs if the key is absent.
	if !c.key(1).Exists() {
		c.answerInt(0)
		return
	}
	ids := c.entryIDs(2)
	if c.failed() {
		return
	}
	for _, id := range ids {
		if s.Delete(id) {
			n++
		}
	}
	c.answerInt(n)
}

func runXTrim(c *Call) {
	t := c.trimOptions()
	c.answerInt(t.trim(c.stream(1)))
}

func runXSetID(c *Call) {
	id := c.entryID(2)
	entriesAdded := int64(-1)
	maxDeletedID := keyspace.EntryID{}
	for i := 3; i < len(c.args); i += 2 {
		hasValue := i+1 < len(c.args)
		switch {
		case hasValue && c.argIs(i, "entriesadded"):
			entriesAdded = c.intArg(i + 1)
			if entriesAdded < 0 {
				c.fail("ERR entries_added must be positive")
			}
		case hasValue && c.argIs(i, "maxdeletedid"):
			maxDeletedID = c.entryID(i + 1)
			if id.Compare(maxDeletedID) < 0 {
				c.fail("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
			}
		default:
			c.fail(errSyntax)
		}
	}
	c.setLastID(id, entriesAdded, maxDeletedID)
}

// setLastID sets a stream's last ID, its count of added entries, and its highest deleted ID. A negative entriesAdded or
// a zero maxDeletedID leaves that value unchanged.
func (c *Call) setLastID(id keyspace.EntryID, entriesAdded int64, maxDeletedID keyspace.EntryID) {
	s := c.stream(1)
	switch {
	case !c.key(1).Exists():
		c.fail(errNoSuchKey)
		return
	case s.Len() > 0 && id.Compare(s.TopID()) < 0:
		c.fail("ERR The ID specified in XSETID is smaller than the target stream top item")
		return
	case entriesAdded >= 0 && int64(s.Len()) > entriesAdded:
		c.fail("ERR The entries_added specified in XSETID is smaller than the target stream length")
		return
	}
	counters := s.StreamCounters
	counters.LastID = id
	if entriesAdded >= 0 {
		counters.Added = uint64(entriesAdded)
	}
	if maxDeletedID != (keyspace.EntryID{}) {
		counters.DeletedID = maxDeletedID
	}
	s.SetCounters(counters)
	c.answer(reply.OK())
}

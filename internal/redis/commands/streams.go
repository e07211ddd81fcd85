package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func streamRows() []*Command {
	row := family("stream").row
	read := row("xread", -4, "readonly blocking movablekeys", noKeys, "5.0.0", "Read entries of streams behind given IDs", runXRead)
	readGroup := row("xreadgroup", -7, "write blocking movablekeys", noKeys, "5.0.0", "Read entries of streams as a consumer of a group", runXReadGroup)
	read.FindKeys, readGroup.FindKeys = streamKeys, streamKeys
	read.Blocks, readGroup.Blocks = streamsToWaitFor, streamsToWaitFor
	return []*Command{
		row("xadd", -5, "write denyoom fast", oneKey, "5.0.0", "Add an entry to a stream", runXAdd),
		row("xlen", 2, "readonly fast", oneKey, "5.0.0", "Count the entries of a stream", runXLen),
		row("xrange", -4, "readonly", oneKey, "5.0.0", "Read entries of a stream between two IDs", runXRange),
		row("xrevrange", -4, "readonly", oneKey, "5.0.0", "Read entries of a stream between two IDs, backwards", runXRevRange),
		row("xdel", -3, "write fast", oneKey, "5.0.0", "Delete entries of a stream", runXDel),
		row("xtrim", -4, "write", oneKey, "5.0.0", "Delete the oldest entries of a stream", runXTrim),
		row("xsetid", -3, "write denyoom fast", oneKey, "5.0.0", "Set the last ID of a stream", runXSetID),
		read, readGroup,
		groupRow(), infoRow(),
		row("xack", -4, "write fast", oneKey, "5.0.0", "Acknowledge entries that a group has got", runXAck),
		row("xpending", -3, "readonly", oneKey, "5.0.0", "Show entries that a group has got and not acknowledged", runXPending),
		row("xclaim", -6, "write fast", oneKey, "5.0.0", "Give pending entries to another consumer", runXClaim),
		row("xautoclaim", -6, "write fast", oneKey, "6.2.0", "Give entries that are pending for long to another consumer", runXAutoClaim),
	}
}

// replyEntry is an entry as clients get it.
func replyEntry(e keyspace.Entry) reply.Reply {
	return reply.Array(reply.Text(e.ID.String()), reply.Bulks(e.Fields()))
}

func runXAdd(c *Call) {
	o := c.addOptions()
	switch fields := len(c.args) - o.next; {
	case c.failed():
		return
	case fields < 2 || fields%2 != 0:
		c.failArity()
		return
	case !o.newTime && !o.newNumber && o.id == keyspace.EntryID{}:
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
	s.Add(id, c.args[o.next:])
	o.run(s)
	c.answer(reply.Text(id.String()))
}

// newID is the ID of the new entry of a stream, or the error.
func (o *addOptions) newID(last keyspace.EntryID, now uint64) (id keyspace.EntryID, fault string) {
	id = o.id
	switch {
	case last == keyspace.MaxEntryID:
		return id, "ERR The stream has exhausted the last possible ID, unable to add more items"
	case o.newTime && now > last.Time:
		id.Time = now
	case o.newTime:
		id, _ = last.Next()
	case o.newNumber && id.Time == last.Time && last.Number == math.MaxUint64:
		return id, "ERR Elements are too large to be stored" // so says Redis
	case o.newNumber && id.Time == last.Time:
		id.Number = last.Number + 1
	}
	if id.Compare(last) <= 0 {
		return id, "ERR The ID specified in XADD is equal or smaller than the target stream top item"
	}
	return id, ""
}

func runXLen(c *Call) { c.answerInt(c.stream(1).Len()) }

func runXDel(c *Call) {
	s, n := c.stream(1), 0
	if !c.key(1).Exists() { // the IDs do not matter then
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
	c.answerInt(t.run(c.stream(1)))
}

func runXSetID(c *Call) {
	id, added, deleted := c.entryID(2), int64(-1), keyspace.EntryID{}
	for i := 3; i < len(c.args); i += 2 {
		more := i+1 < len(c.args)
		switch {
		case more && c.is(i, "entriesadded"):
			added = c.int(i + 1)
			if added < 0 {
				c.fail("ERR entries_added must be positive")
			}
		case more && c.is(i, "maxdeletedid"):
			deleted = c.entryID(i + 1)
			if id.Compare(deleted) < 0 {
				c.fail("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
			}
		default:
			c.fail(errSyntax)
		}
	}
	c.setLastID(id, added, deleted)
}

// setLastID sets the last ID of a stream, and the other counters if they are given.
func (c *Call) setLastID(id keyspace.EntryID, added int64, deleted keyspace.EntryID) {
	s := c.stream(1)
	switch {
	case !c.key(1).Exists():
		c.fail(errNoSuchKey)
		return
	case s.Len() > 0 && id.Compare(s.TopID()) < 0:
		c.fail("ERR The ID specified in XSETID is smaller than the target stream top item")
		return
	case added >= 0 && int64(s.Len()) > added:
		c.fail("ERR The entries_added specified in XSETID is smaller than the target stream length")
		return
	}
	counters := s.StreamCounters
	counters.LastID = id
	if added >= 0 {
		counters.Added = uint64(added)
	}
	if deleted != (keyspace.EntryID{}) {
		counters.DeletedID = deleted
	}
	s.SetCounters(counters)
	c.answer(reply.OK())
}

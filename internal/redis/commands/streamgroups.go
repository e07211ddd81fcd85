package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

// groupRead describes the part of an XREADGROUP that reads one stream.
type groupRead struct {
	keyArg int
	stream *keyspace.Stream
	group  *keyspace.Group
	// onlyNew is true if the ID is ">", which asks for entries that were never delivered.
	onlyNew bool
	// afterID applies if onlyNew is false. The call then reads the pending entries with IDs greater than it.
	afterID keyspace.EntryID
}

func runXReadGroup(c *Call) {
	o, fault := syntax.ParseStreamRead(c.args)
	if fault != "" {
		c.fail(fault)
		return
	}
	reads := make([]groupRead, o.StreamCount)
	for i, key := range o.Keys() {
		c.parseGroupRead(&reads[i], key, &o)
	}
	if c.failed() {
		return
	}
	var streams []reply.Reply
	for _, r := range reads {
		if r.onlyNew && r.stream.TopID().Compare(r.group.LastID) <= 0 {
			// Leave the stream unchanged, so that polling and blocked clients cause no writes.
			continue
		}
		consumer := r.group.AddConsumer(o.Consumer)
		read := c.readPending
		if r.onlyNew {
			read = c.deliver
		}
		streams = append(streams, reply.Bulk(c.arg(r.keyArg)), read(&r, consumer, &o))
	}
	c.answerStreams(streams)
}

func (c *Call) parseGroupRead(r *groupRead, keyArg int, o *syntax.StreamRead) {
	r.keyArg = keyArg
	r.stream = c.stream(keyArg)
	r.group = r.stream.Group(o.Group)
	if r.group == nil {
		c.fail("NOGROUP No such key '" + string(c.arg(keyArg)) + "' or consumer group '" + string(o.Group) +
			"' in XREADGROUP with GROUP option")
	}
	switch idArg := keyArg + o.StreamCount; string(c.arg(idArg)) {
	case "$":
		c.fail("ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of " +
			"this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would " +
			"just return an empty result set.")
	case ">":
		r.onlyNew = true
	default:
		r.afterID = c.entryID(idArg)
		// Redis treats the maximum ID like ">".
		r.onlyNew = r.afterID == keyspace.MaxEntryID
	}
}

// deliver gives the next entries of the stream to a consumer.
func (c *Call) deliver(r *groupRead, consumer *keyspace.Consumer, o *syntax.StreamRead) reply.Reply {
	s, g := r.stream, r.group
	entries := c.newReplyList()
	var ids []keyspace.EntryID
	lastID, entriesRead := g.LastID, g.Read
	from, _ := lastID.Next()
	s.Each(from, keyspace.MaxEntryID, false /* backwards */, func(e keyspace.Entry) bool {
		ids = append(ids, e.ID)
		if isCounted(s, lastID, entriesRead) {
			entriesRead++
		} else {
			entriesRead = entriesReadUpTo(s, e.ID)
		}
		lastID = e.ID
		return entries.add(replyEntry(e)) && entries.wantsMore(o.Count)
	})
	g.Move(lastID, entriesRead)
	if !o.NoAck {
		for _, id := range ids {
			g.Claim(id, consumer, c.Space.Now(), 1 /* deliveryCount */)
		}
	}
	return entries.array()
}

// readPending redelivers the entries that are pending for a consumer.
func (c *Call) readPending(r *groupRead, consumer *keyspace.Consumer, o *syntax.StreamRead) reply.Reply {
	r.group.See(consumer)
	var pending []keyspace.Pending
	from, _ := r.afterID.Next()
	r.group.Each(consumer, from, func(p keyspace.Pending) bool {
		pending = append(pending, p)
		return int64(len(pending)) != o.Count
	})
	entries := c.newReplyList()
	for _, p := range pending {
		e, exists := r.stream.Get(p.ID)
		if !exists {
			entries.add(reply.Array(reply.Text(p.ID.String()), reply.NullArray()))
			continue
		}
		r.group.Claim(p.ID, consumer, c.Space.Now(), p.Deliveries+1)
		entries.add(replyEntry(e))
	}
	return entries.array()
}

// unknownEntriesRead is the value of a group's entries-read counter if the count is unknown.
const unknownEntriesRead = -1

// isCounted reports whether a group's entries-read counter tells its position. It does not if the group may have missed
// entries after lastID, because they were trimmed or deleted.
func isCounted(s *keyspace.Stream, lastID keyspace.EntryID, entriesRead int64) bool {
	return entriesRead != unknownEntriesRead && lastID.Compare(s.FirstID()) >= 0 && !deletedSince(s, lastID)
}

// deletedSince reports whether an entry at or after id may have been deleted. If so, the stream's count of added
// entries does not tell how many entries follow id.
func deletedSince(s *keyspace.Stream, id keyspace.EntryID) bool {
	return hasGaps(s) && id.Compare(s.DeletedID) <= 0
}

// hasGaps reports whether entries may have been deleted from the middle of the stream.
func hasGaps(s *keyspace.Stream) bool { return s.Len() > 0 && s.DeletedID.Compare(s.FirstID()) >= 0 }

func entriesAdded(s *keyspace.Stream) int64 { return int64(min(s.Added, math.MaxInt64)) }

// entriesReadUpTo returns how many entries were ever added up to and including id, or unknownEntriesRead.
func entriesReadUpTo(s *keyspace.Stream, id keyspace.EntryID) int64 {
	added := entriesAdded(s)
	first := s.FirstID()
	switch cmpLast := id.Compare(s.LastID); {
	case added == 0, cmpLast == 0, cmpLast < 0 && s.Len() == 0:
		return added
	case cmpLast > 0, hasGaps(s):
		return unknownEntriesRead
	case id.Compare(first) < 0:
		return added - int64(s.Len())
	case id == first:
		return added - int64(s.Len()) + 1
	}
	return unknownEntriesRead
}

func groupFamily() family {
	return family{
		"xgroup|help":           runXGroupHelp,
		"xgroup|create":         runXGroupCreate,
		"xgroup|createconsumer": runXGroupCreateConsumer,
		"xgroup|delconsumer":    runXGroupDelConsumer,
		"xgroup|destroy":        runXGroupDestroy,
		"xgroup|setid":          runXGroupSetID,
	}
}

func runXGroupHelp(c *Call) {
	c.answerHelp(`CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]
    Add a group that reads the entries after an ID. MKSTREAM creates the stream if it is missing.
CREATECONSUMER <key> <group> <consumer>
    Add a consumer to a group.
DELCONSUMER <key> <group> <consumer>
    Delete a consumer. Its entries are no longer pending.
DESTROY <key> <group>
    Delete a group.
SETID <key> <group> <id|$> [ENTRIESREAD <count>]
    Make a group continue after an ID. <count> is the number of entries that it has read.`)
}

// groupOptions are the options of XGROUP CREATE and SETID.
type groupOptions struct {
	mayCreateStream bool
	entriesRead     int64
}

func (c *Call) groupOptions(isCreate bool) (o groupOptions) {
	o.entriesRead = unknownEntriesRead
	for i := 5; i < len(c.args); i++ {
		switch {
		case isCreate && c.argIs(i, "mkstream"):
			o.mayCreateStream = true
		case c.argIs(i, "entriesread") && i+1 < len(c.args):
			i++
			o.entriesRead = c.intArg(i)
			if o.entriesRead < unknownEntriesRead {
				c.fail("ERR value for ENTRIESREAD must be positive or -1")
			}
		default:
			c.failArguments()
		}
	}
	return o
}

// groupStream returns the stream that argument 2 names and, if it exists, the group that argument 3 names.
func (c *Call) groupStream(mayCreateStream bool) (*keyspace.Stream, *keyspace.Group) {
	s := c.stream(2)
	if !mayCreateStream && !c.key(2).Exists() {
		c.fail("ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to " +
			"use the MKSTREAM option to create an empty stream automatically.")
	}
	return s, s.Group(c.arg(3))
}

// existingGroup is like groupStream, but fails the call if the group does not exist.
func (c *Call) existingGroup() (*keyspace.Stream, *keyspace.Group) {
	s, g := c.groupStream(false /* mayCreateStream */)
	if g == nil {
		c.failNoGroup()
	}
	return s, g
}

// failNoGroup fails the call with NOGROUP. Argument 2 is the stream, and argument 3 is the missing group.
func (c *Call) failNoGroup() {
	c.fail("NOGROUP No such consumer group '" + string(c.arg(3)) + "' for key name '" + string(c.arg(2)) + "'")
}

func runXGroupCreate(c *Call) {
	o := c.groupOptions(true /* isCreate */)
	s, _ := c.groupStream(o.mayCreateStream)
	start := s.LastID
	if string(c.arg(4)) != "$" {
		start = c.entryID(4)
	}
	switch {
	case c.failed():
	case s.AddGroup(c.arg(3), start, min(o.entriesRead, entriesAdded(s))):
		c.answer(reply.OK())
	default:
		c.fail("BUSYGROUP Consumer Group name already exists")
	}
}

func runXGroupSetID(c *Call) {
	o := c.groupOptions(false /* isCreate */)
	s, g := c.existingGroup()
	start := s.LastID
	if string(c.arg(4)) != "$" {
		start = c.idOrExtremeArg(4, 0 /* defaultSeq */)
	}
	if !c.failed() {
		g.Move(start, min(o.entriesRead, entriesAdded(s)))
		c.answer(reply.OK())
	}
}

func runXGroupDestroy(c *Call) {
	s, _ := c.groupStream(false /* mayCreateStream */)
	c.answerBool(s.RemoveGroup(c.arg(3)))
}

func runXGroupCreateConsumer(c *Call) {
	if _, g := c.existingGroup(); g != nil {
		countBefore := len(g.Consumers)
		g.AddConsumer(c.arg(4))
		c.answerInt(len(g.Consumers) - countBefore)
	}
}

func runXGroupDelConsumer(c *Call) {
	if _, g := c.existingGroup(); g != nil {
		c.answerInt(g.RemoveConsumer(c.arg(4)))
	}
}

func runXAck(c *Call) {
	g := c.stream(1).Group(c.arg(2))
	// Redis does not validate the IDs if the group does not exist.
	if g == nil {
		c.answerInt(0)
		return
	}
	if ids := c.entryIDs(3); !c.failed() {
		c.answerInt(g.Remove(ids))
	}
}

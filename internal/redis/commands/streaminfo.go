package commands

import (
	"math"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func infoFamily() family {
	return family{
		"xinfo|consumers": runXInfoConsumers,
		"xinfo|groups":    runXInfoGroups,
		"xinfo|stream":    runXInfoStream,
		"xinfo|help":      runXInfoHelp,
	}
}

func runXInfoHelp(c *Call) {
	c.answerHelp(`CONSUMERS <key> <group>
    List a group's consumers, each with its pending entries and idle time.
GROUPS <key>
    List the groups, each with its position in the stream.
STREAM <key> [FULL [COUNT <count>]]
    Describe a stream. FULL adds entries and groups, up to <count> of each list.`)
}

// existingStream returns the stream that argument 2 names, which must exist.
func (c *Call) existingStream() *keyspace.Stream {
	s := c.stream(2)
	if !c.key(2).Exists() {
		c.fail(errNoSuchKey)
	}
	return s
}

func runXInfoStream(c *Call) {
	if len(c.args) > 3 {
		runXInfoFull(c)
		return
	}
	s := c.existingStream()
	c.answer(reply.Map(append(describeStream(s),
		reply.Text("groups"), reply.Int(int64(len(s.Groups()))),
		reply.Text("first-entry"), entryOrNull(s, s.FirstID()),
		reply.Text("last-entry"), entryOrNull(s, s.TopID()),
	)...))
}

// describeStream returns the fields that both forms of XINFO STREAM begin with. The radix tree figures imitate Redis,
// whose tree has one key for each block.
func describeStream(s *keyspace.Stream) []reply.Reply {
	return []reply.Reply{
		reply.Text("length"), reply.Int(int64(s.Len())),
		reply.Text("radix-tree-keys"), reply.Int(int64(s.Blocks())),
		reply.Text("radix-tree-nodes"), reply.Int(int64(s.Blocks() + 1)),
		reply.Text("last-generated-id"), reply.Text(s.LastID.String()),
		reply.Text("max-deleted-entry-id"), reply.Text(s.DeletedID.String()),
		reply.Text("entries-added"), reply.Int(int64(min(s.Added, math.MaxInt64))),
		reply.Text("recorded-first-entry-id"), reply.Text(s.FirstID().String()),
	}
}

func entryOrNull(s *keyspace.Stream, id keyspace.EntryID) reply.Reply {
	if e, exists := s.Get(id); exists {
		return replyEntry(e)
	}
	return reply.Null()
}

// fullCountDefault is the default COUNT of XINFO STREAM FULL.
const fullCountDefault = 10

func runXInfoFull(c *Call) {
	count := int64(fullCountDefault)
	switch n := len(c.args); {
	case !c.argIs(3, "full"), n > 4 && (n != 6 || !c.argIs(4, "count")):
		c.failArguments()
		return
	case n == 6:
		count = c.intArg(5)
		if count < 0 {
			count = fullCountDefault
		}
	}
	s := c.existingStream()
	var groups []reply.Reply
	for _, g := range s.Groups() {
		groups = append(groups, c.describeGroup(s, g, count))
	}
	c.answer(reply.Map(append(describeStream(s),
		reply.Text("entries"), c.entriesBetween(s, keyspace.EntryID{}, keyspace.MaxEntryID, false /* backwards */, count),
		reply.Text("groups"), reply.Array(groups...),
	)...))
}

// describeGroup describes a group for XINFO STREAM FULL. It lists at most count pending entries for the group and for
// each consumer, or all of them if count is 0.
func (c *Call) describeGroup(s *keyspace.Stream, g *keyspace.Group, count int64) reply.Reply {
	pending := c.newReplyList()
	pendingOf := make(map[*keyspace.Consumer]*replyList)
	if count == 0 {
		count = math.MaxInt64
	}
	// remaining is how many entries the consumers' lists still need. Once those lists are complete, the group's list is
	// complete too.
	remaining := int64(0)
	for _, consumer := range g.Consumers {
		remaining += min(int64(consumer.Pending), count)
		pendingOf[consumer] = c.newReplyList()
	}
	g.Each(nil, keyspace.EntryID{}, func(p keyspace.Pending) bool {
		consumerPending := pendingOf[p.Consumer]
		if consumerPending == nil || !consumerPending.wantsMore(count) {
			return true
		}
		id := reply.Text(p.ID.String())
		delivered := reply.Int(p.Delivered)
		deliveries := reply.Int(int64(p.Deliveries))
		consumerPending.add(reply.Array(id, delivered, deliveries))
		if pending.wantsMore(count) {
			pending.add(reply.Array(id, reply.Bulk(p.Consumer.Name), delivered, deliveries))
		}
		remaining--
		return remaining > 0
	})
	var consumers []reply.Reply
	for _, consumer := range g.Consumers {
		consumers = append(consumers, reply.Map(
			reply.Text("name"), reply.Bulk(consumer.Name),
			reply.Text("seen-time"), reply.Int(consumer.Seen),
			reply.Text("pel-count"), reply.Int(int64(consumer.Pending)),
			reply.Text("pending"), pendingOf[consumer].array(),
		))
	}
	return reply.Map(
		reply.Text("name"), reply.Bulk(g.Name),
		reply.Text("last-delivered-id"), reply.Text(g.LastID.String()),
		reply.Text("entries-read"), replyEntriesRead(g.Read),
		reply.Text("lag"), replyLag(s, g),
		reply.Text("pel-count"), reply.Int(int64(g.Pending())),
		reply.Text("pending"), pending.array(),
		reply.Text("consumers"), reply.Array(consumers...),
	)
}

func replyEntriesRead(n int64) reply.Reply {
	if n == unknownEntriesRead {
		return reply.Null()
	}
	return reply.Int(n)
}

// replyLag returns the number of entries that have not been delivered to a group, or null if that is unknown.
func replyLag(s *keyspace.Stream, g *keyspace.Group) reply.Reply {
	entriesRead := g.Read
	switch {
	case s.Added == 0, s.Len() == 0:
		return reply.Int(0)
	case !isCounted(s, g.LastID, entriesRead):
		entriesRead = entriesReadUpTo(s, g.LastID)
	}
	if entriesRead == unknownEntriesRead {
		return reply.Null()
	}
	return reply.Int(int64(s.Added) - entriesRead)
}

func runXInfoGroups(c *Call) {
	s := c.existingStream()
	var groups []reply.Reply
	for _, g := range s.Groups() {
		groups = append(groups, reply.Map(
			reply.Text("name"), reply.Bulk(g.Name),
			reply.Text("consumers"), reply.Int(int64(len(g.Consumers))),
			reply.Text("pending"), reply.Int(int64(g.Pending())),
			reply.Text("last-delivered-id"), reply.Text(g.LastID.String()),
			reply.Text("entries-read"), replyEntriesRead(g.Read),
			reply.Text("lag"), replyLag(s, g),
		))
	}
	c.answer(reply.Array(groups...))
}

func runXInfoConsumers(c *Call) {
	g := c.existingStream().Group(c.arg(3))
	if g == nil {
		c.failNoGroup()
		return
	}
	var consumers []reply.Reply
	for _, consumer := range g.Consumers {
		consumers = append(consumers, reply.Map(
			reply.Text("name"), reply.Bulk(consumer.Name),
			reply.Text("pending"), reply.Int(int64(consumer.Pending)),
			reply.Text("idle"), reply.Int(max(c.Space.Now()-consumer.Seen, 0)),
		))
	}
	c.answer(reply.Array(consumers...))
}

package commands

import (
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/keys/syntax"
)

func runXRange(c *Call)    { c.streamRange(2, 3, false /* backwards */) }
func runXRevRange(c *Call) { c.streamRange(3, 2, true /* backwards */) }

// streamRange replies with the entries between the IDs in the arguments at the indexes startArg and endArg.
func (c *Call) streamRange(startArg, endArg int, backwards bool) {
	from := c.rangeStartID(startArg)
	to := c.rangeEndID(endArg)
	count := int64(-1)
	for i := 4; i < len(c.args); i += 2 {
		if !c.argIs(i, "count") || i+1 == len(c.args) {
			c.fail(errSyntax)
			return
		}
		count = max(c.intArg(i+1), 0)
	}
	if s := c.stream(1); count == 0 && c.key(1).Exists() {
		c.answer(reply.NullArray())
	} else {
		c.answer(c.entriesBetween(s, from, to, backwards, count))
	}
}

// entriesBetween returns up to count entries in the ID range [from, to]. A count of 0 or less means unlimited.
func (c *Call) entriesBetween(s *keyspace.Stream, from, to keyspace.EntryID, backwards bool, count int64) reply.Reply {
	entries := c.newReplyList()
	s.Each(from, to, backwards, func(e keyspace.Entry) bool {
		return entries.add(replyEntry(e)) && entries.wantsMore(count)
	})
	return entries.array()
}

// CheckNoBlockOption returns the error for a script that calls XREAD or XREADGROUP with BLOCK, and "" for any other call.
func CheckNoBlockOption(args [][]byte) (fault string) {
	if !syntax.IsWord(args[0], "xread") && !syntax.IsWord(args[0], "xreadgroup") {
		return ""
	}
	if o, _ := syntax.ParseStreamRead(args); !o.Block {
		return ""
	}
	return string(args[0]) + " command is not allowed with BLOCK option from scripts"
}

func lastID(k *keyspace.Key) keyspace.EntryID {
	if !k.Exists() || k.Kind() != keyspace.KindStream {
		return keyspace.EntryID{}
	}
	return k.Stream().LastID
}

func runXRead(c *Call) {
	o, fault := syntax.ParseStreamRead(c.args)
	if fault != "" {
		c.fail(fault)
		return
	}
	afterIDs := make([]keyspace.EntryID, o.StreamCount)
	for i, key := range o.Keys() {
		c.keyOfKind(key, keyspace.KindStream)
		switch idArg := key + o.StreamCount; string(c.arg(idArg)) {
		case "$":
			afterIDs[i] = lastID(c.key(key))
		case ">":
			c.fail("ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.")
		default:
			afterIDs[i] = c.entryID(idArg)
		}
	}
	var streams []reply.Reply
	for i, key := range o.Keys() {
		if s := c.stream(key); s.TopID().Compare(afterIDs[i]) > 0 {
			from, _ := afterIDs[i].Next()
			entries := c.entriesBetween(s, from, keyspace.MaxEntryID, false /* backwards */, o.Count)
			streams = append(streams, reply.Bulk(c.arg(key)), entries)
		}
	}
	c.answerStreams(streams)
}

// answerStreams replies with the given streams, or with null if there are none. The slice alternates between the name
// of a stream and its list of entries.
func (c *Call) answerStreams(streams []reply.Reply) {
	c.answer(reply.NullArray())
	if len(streams) > 0 {
		c.answer(reply.PairMap(streams...))
	}
}
